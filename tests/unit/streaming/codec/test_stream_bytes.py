"""Stream columns and checkpoints as bytes: torn and flipped anywhere, they are refused or are others."""

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.compatibility.golden import (
    condition_samples,
    group_samples,
    growth_samples,
    hold_samples,
    idleness_samples,
    mirror_samples,
    owner_samples,
    queue_samples,
    redrive_samples,
    share_samples,
    split_samples,
    subscription_samples,
)
from tests.unit.streaming.core.stories import acts, played

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.streaming.codec.checkpoint import (
    ROWS_A_STEP,
    decode_checkpoint,
    decoding,
    digest_of,
    encode_checkpoint,
    encoding,
)
from woodpecker.streaming.codec.column import (
    FORMAT,
    MAX_NUMBER,
    REQUIRED,
    decode_column,
    encode_column,
    entry_headers,
    split_headers,
)
from woodpecker.streaming.core.archive.records import ChangeArchives, Extension, Policy, SetPolicy
from woodpecker.streaming.core.batch_meta import (
    AbortTxn,
    Body,
    Broadcast,
    Close,
    Commit,
    Create,
    CreateMirror,
    Cut,
    Data,
    Delete,
    Forget,
    Grant,
    Keep,
    Limit,
    MirroredCommit,
    MirroredRecords,
    Null,
    Rebalance,
    Records,
    StreamColumn,
    TableLimits,
    Term,
    Trim,
    TxnRecords,
)
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.groups.records import Committed, Generation, Member
from woodpecker.streaming.core.txn import records as txn

BODIES: list[Body] = [
    Data(producer="p", epoch=3, sequence=9, size_bytes=100, type="t"),
    Data(producer="", epoch=0, sequence=0, txn=7, number=1, begin=True, commit=True, join=True,
         hollow=True, entries=3, keep_alive_ms=1000),
    Data(producer="é", epoch=MAX_NUMBER, sequence=1, txn=0, number=0, abort=True),
    Term(incarnation="i", features=2, limits=TableLimits(sessions=5)),
    Close(),
    Limit(),
    Create(name="a", retention_age_s=5),
    Create(name="a", retention_bytes=0),
    Delete(),
    Trim(before=9),
    Grant(producer="p"),
    AbortTxn(txn=5, reason="late"),
    Broadcast(id=5, floor=3, type="x"),
    Null(),
    Cut(before=9, offset=4),
    Keep(retention_age_s=None),
    Keep(retention_age_s=5),
    Commit(group="g", offsets=((7, Committed(offset=3, metadata="m", leader_epoch=-1)),)),
    Rebalance(group="g", generation=Generation(number=1, members=(Member(id="m", client="c"),))),
    Forget(group="g"),
    Forget(group="g", vcids=(7, 8)),
    SetPolicy(policy=Policy(compact=True, retention_bytes=9)),
    ChangeArchives(extensions=(Extension(1, 2, 3, 4, 3),)),
    group_samples.SET_MEMBER.body,
    group_samples.REMOVE_MEMBER.body,
    *queue_samples.BODIES,
    *share_samples.BODIES,
    *subscription_samples.BODIES,
    txn.TxnEpoch(transactional_id="t", producer=7, epoch=1, timeout_ms=9, log_id="l"),
    txn.TxnAdd(transactional_id="t", participants=(txn.Participant("p0", "a", 1),)),
    txn.TxnDecision(transactional_id="t", is_commit=True),
    txn.TxnComplete(transactional_id="t"),
    txn.TxnForget(transactional_id="t"),
    txn.TxnOffsets(group="g", transactional_id="t", producer=7, epoch=1, number=5,
                   offsets=(txn.PendingOffset(7, 1, 3),)),
    txn.GroupMarker(group="g", producer=7, number=5, is_commit=False),
]  # fmt: skip
COUNTED: list[Body] = [
    BODIES[0],
    Broadcast(id=5, floor=3),
    Broadcast(id=5, floor=3, size_bytes=60_000),
    Records(count=5, size_bytes=100, newest_ms=99, producer=1 << 62, epoch=0, sequence=7),
    TxnRecords(count=5, size_bytes=9, newest_ms=9, producer=7, number=5, transactional_id="t"),
    txn.Marker(producer=7, number=5, is_commit=True),
]
COLUMNS = [
    *(StreamColumn(term=4, limit=99, low=2, vcid=1, body=body) for body in BODIES),
    *(StreamColumn(term=4, limit=99, low=2, vcid=1, body=body, offset=5) for body in COUNTED),
    *mirror_samples.COLUMNS,
    *mirror_samples.REVERT_COLUMNS,
    *split_samples.COLUMNS,
    *growth_samples.COLUMNS,
    *hold_samples.COLUMNS,
    *redrive_samples.COLUMNS,
    *owner_samples.COLUMNS,
    *condition_samples.GUARD_COLUMNS,
    *condition_samples.FINISH_COLUMNS,
    *idleness_samples.COLUMNS,
]


@pytest.mark.parametrize("column", COLUMNS, ids=lambda column: type(column.body).__name__)
def test_a_column_comes_back_and_torn_or_flipped_ones_do_no_harm(column: StreamColumn) -> None:
    data = encode_column(column)
    assert len(data) < 130
    assert decode_column(data) == column
    for end in range(len(data)):
        with pytest.raises(Corrupt):
            decode_column(data[:end])
    for at in range(len(data)):
        for bit in range(8):
            flipped = bytearray(data)
            flipped[at] ^= 1 << bit
            try:
                other = decode_column(bytes(flipped))
            except Corrupt, InvalidRequest:
                continue
            assert other.term >= 0
            assert encode_column(other)


def test_every_kind_of_body_is_tried() -> None:
    assert {type(column.body) for column in COLUMNS} == {
        *Body.__args__,
        TxnRecords,
        CreateMirror,
        MirroredRecords,
        MirroredCommit,
    }


@given(
    data=st.binary(max_size=60), front=st.sampled_from([b"", b"\x01\x80", b"\x01\x81", b"\x01\x0a"])
)
@settings(deadline=None)
def test_any_bytes(data: bytes, front: bytes) -> None:
    try:
        decode_column(front + data)
    except Corrupt, InvalidRequest:
        return


def test_deep_nonsense_is_refused() -> None:
    with pytest.raises(Corrupt):
        decode_column(b"\x01\x0a" + b"\x91" * 100_000)


def test_kinds_of_later_versions() -> None:
    row = msgspec.msgpack.encode([4, 99, 2, 1, "more", {"a": 1}])
    passed = decode_column(bytes((FORMAT, 0x7F)) + row)
    assert passed == StreamColumn(term=4, limit=99, low=2, vcid=1, body=Null())
    with pytest.raises(InvalidRequest, match="kind 127"):
        decode_column(bytes((FORMAT, 0x7F | REQUIRED)) + row)
    with pytest.raises(InvalidRequest, match="format 2"):
        decode_column(b"\x02\x80" + row)


def test_numbers_that_do_not_fit_are_not_written() -> None:
    with pytest.raises(InvalidRequest):
        encode_column(StreamColumn(term=1 << 70, limit=1, low=0, body=Null()))
    with pytest.raises(InvalidRequest):
        encode_column(StreamColumn(term=1, limit=1, low=0, body=Grant(producer="\ud800")))


def test_keys_and_types_travel_in_headers() -> None:
    own = ((b"a", b"1"), (b"", b"2"))
    for key in (b"", b"k"):
        for type_ in ("", "é"):
            headers = entry_headers(own, key, type_)
            assert split_headers(headers) == (own, key, type_ or None)
    assert entry_headers(()) == ()
    assert split_headers(((b"\x00new", b"x"), *own)) == (own, b"", None)
    with pytest.raises(InvalidRequest):
        entry_headers(((b"\x00k", b"forged"),))
    with pytest.raises(Corrupt):
        split_headers(((b"\x00t", b"\xff"),))


@given(story=acts, at=st.integers(0, 10_000), bit=st.integers(0, 7))
@example(story=[], at=4, bit=1)
@settings(max_examples=100, deadline=None)
def test_a_checkpoint_torn_or_flipped_is_refused(
    story: list[tuple[str, int, int]], at: int, bit: int
) -> None:
    data = encode_checkpoint(played(story).fold)
    assert digest_of(data) == digest_of(memoryview(data))
    at %= len(data)
    flipped = bytearray(data)
    flipped[at] ^= 1 << bit
    for wrong in (bytes(flipped), data[:at], data + b"x"):
        with pytest.raises((Corrupt, InvalidRequest)):
            decode_checkpoint(wrong)


@pytest.mark.deep
@pytest.mark.parametrize("count", [0, 15, 16, 17, 1000, 65_535, 65_536])
def test_a_large_checkpoint_is_made_and_read_in_steps(count: int) -> None:
    fold = Fold(next_seq=count)
    for n in range(count):
        fold.vchannels[n] = Vchannel(name=f"c{n}", seq=n, tick=n)
    assert sum(1 for _ in encoding(fold)) == count // ROWS_A_STEP
    data = encode_checkpoint(fold)
    assert sum(1 for _ in decoding(data)) == count // ROWS_A_STEP
    assert decode_checkpoint(data) == fold
    body = msgspec.msgpack.decode(data[21:])  # the same bytes as in one go
    assert msgspec.msgpack.encode(body) == data[21:]
