"""The tail buffer, against a list that keeps everything."""

import weakref
from itertools import takewhile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs
from tests.unit.streaming.core.kit import Pchannel

from woodpecker.streaming.core.batch_meta import BatchMeta, Grant, Null
from woodpecker.streaming.core.read.tail_buffer import SWEEP, TailBuffer


def batch(seq: int, count: int = 1) -> BatchMeta:
    column = Pchannel().control(Null()).column
    return BatchMeta(seq=seq, count=count, tick=seq, column=column)


def append(buffer, meta, content, size_bytes):
    buffer.extend([meta], [content], [size_bytes])


def test_an_idle_buffer_attaches_at_its_end_only() -> None:
    buffer = TailBuffer[str](10)
    assert buffer.attach(9) is None
    assert buffer.attach(11) is None
    number = buffer.attach(10)
    assert number is not None
    assert buffer.read(number) is None
    append(buffer, batch(10, 3), "a", 5)
    slot = buffer.read(number)
    assert slot is not None
    assert (slot.content, slot.end, buffer.next) == ("a", 13, 13)


def test_attaching_inside_a_batch_finds_the_batch() -> None:
    buffer = TailBuffer[str](0)
    append(buffer, batch(0, 3), "a", 5)
    append(buffer, batch(3, 3), "b", 5)
    for seq in range(6):
        number = buffer.attach(seq)
        assert number is not None
        slot = buffer.read(number)
        assert slot is not None
        assert slot.content == ("a" if seq < 3 else "b")


def test_only_what_everybody_can_read_from_the_log_is_evicted() -> None:
    buffer = TailBuffer[str](0)
    for seq in range(3):
        append(buffer, batch(seq), "x", 10)
    assert buffer.evict(visible=2, excess_bytes=100) == 20
    assert (buffer.first, buffer.size_bytes) == (2, 10)
    assert buffer.attach(1) is None
    with pytest.raises(KeyError):
        buffer.read(0)
    assert buffer.evict(visible=3, excess_bytes=1) == 10
    assert buffer.first == buffer.next == 3
    assert buffer.attach(3) is not None


def test_ephemerals_have_their_own_share_and_the_oldest_go() -> None:
    buffer = TailBuffer[str](0)
    number = buffer.attach(0)
    assert number is not None
    assert buffer.append_ephemeral(1, "e1", 10, most_bytes=20) == 0
    append(buffer, batch(0), "a", 10)
    assert buffer.append_ephemeral(1, "e2", 10, most_bytes=20) == 0
    assert buffer.append_ephemeral(1, "e3", 15, most_bytes=20) == 2
    seen = []
    while (slot := buffer.read(number)) is not None:
        seen.append(slot.content)
        number = slot.number + 1
    assert seen == ["a", "e3"]
    assert (buffer.size_bytes, buffer.ephemeral_bytes) == (25, 15)
    assert buffer.evict(visible=1, excess_bytes=100) == 25
    assert (buffer.size_bytes, buffer.ephemeral_bytes) == (0, 0)


def test_long_lives_do_not_keep_what_was_evicted() -> None:
    buffer = TailBuffer[int](0)
    for seq in range(5 * SWEEP):
        append(buffer, batch(seq), seq, 1)
        buffer.evict(visible=seq, excess_bytes=buffer.size_bytes - 10)
    assert buffer.size_bytes == 10
    assert len(buffer._contents) <= 2 * SWEEP + 20
    number = buffer.attach(5 * SWEEP - 3)
    assert number is not None
    slot = buffer.read(number)
    assert slot is not None
    assert slot.content == 5 * SWEEP - 3


acts = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.integers(1, 3)),
        st.tuples(st.just("ephemeral"), st.integers(0, 3)),
        st.tuples(st.just("evict"), st.integers(0, 4)),
        st.tuples(st.just("attach"), st.integers(0, 5)),
        st.tuples(st.just("read"), st.integers(0, 5)),
    ),
    max_size=40,
)


@settings(deadline=None)
@given(story=acts)
def test_readers_see_every_batch_once_in_order_or_are_told(story: list[tuple[str, int]]) -> None:
    buffer, next_seq = TailBuffer[int](0), 0
    readers: list[list[int]] = []  # (next seq, slot number)
    for act, number in story:
        if act == "add":
            append(buffer, batch(next_seq, number), next_seq, number)
            next_seq += number
        elif act == "ephemeral":
            buffer.append_ephemeral(1, -1, number, most_bytes=5)
        elif act == "evict":
            buffer.evict(visible=max(0, next_seq - number), excess_bytes=number)
            assert buffer.first >= 0
        elif act == "attach":
            seq = max(0, next_seq - number)
            slot_number = buffer.attach(seq)
            assert (slot_number is not None) == (buffer.first <= seq <= buffer.next)
            if slot_number is not None:
                readers.append([seq, slot_number])
        for reader in readers if act == "read" else []:
            try:
                slot = buffer.read(reader[1])
            except KeyError:
                assert reader[0] < buffer.first
                reader[1] = buffer.attach(max(reader[0], buffer.first)) or 0
                reader[0] = max(reader[0], buffer.first)
                continue
            if slot is None:
                assert reader[0] == next_seq
            else:
                if slot.meta is not None:
                    assert slot.meta.seq <= reader[0] < slot.meta.end
                    reader[0] = slot.meta.end
                reader[1] = slot.number + 1


def test_what_is_evicted_is_let_go_at_once() -> None:
    """Batches may be of some MiB: their list is cut now and then, but they themselves must not wait for that."""

    class Content:
        pass

    buffer = TailBuffer[Content](0)
    watched = []
    for seq in range(10):
        append(buffer, batch(seq), Content(), 1)
        slot = buffer.read(seq)
        assert slot is not None
        assert slot.content is not None
        watched.append(weakref.ref(slot.content))
    slot = None
    assert buffer.evict(visible=10, excess_bytes=8) == 8
    assert [one() is None for one in watched] == [True] * 8 + [False] * 2


@given(st.lists(st.sampled_from([1, 1, 2, 3, "grant", "ephemeral"]), max_size=30))
def test_skipping_passes_only_batches_of_other_channels_and_stops_at_the_last(kinds) -> None:
    buffer = TailBuffer[str](0)
    for kind in kinds:
        meta = batch(buffer.next)
        if kind == "ephemeral":
            buffer.append_ephemeral(1, "e", 1, most_bytes=1)
            continue
        changes = {"body": Grant(producer="p")} if kind == "grant" else {"vcid": kind}
        append(
            buffer, structs.replace(meta, column=structs.replace(meta.column, **changes)), "b", 1
        )
    for number in range(len(kinds) + 1):
        others = len(list(takewhile(lambda kind: kind in (1, 3), kinds[number:])))
        assert buffer.skip(number, 2) == number + max(0, others - 1)


@given(
    story=st.lists(st.tuples(st.sampled_from([1, 2]), st.integers(0, 3)), max_size=20),
    evicted=st.integers(0, 20),
)
def test_a_channel_is_found_by_offset_unless_that_batch_is_evicted(story, evicted) -> None:
    buffer, ends, rows = TailBuffer[int](0), {1: 0, 2: 0}, []
    for seq, (vcid, count) in enumerate(story):
        meta, first = batch(seq), ends[vcid]
        column = structs.replace(meta.column, vcid=vcid, offset=first if count else -1)
        ends[vcid] += count
        buffer.extend(
            [structs.replace(meta, column=column)], [seq], [1], [ends[vcid]] * bool(count)
        )
        if vcid == 1 and count:
            rows.append((seq, seq, first, ends[vcid], seq))
    buffer.evict(visible=evicted, excess_bytes=evicted)
    for offset in range(ends[1] + 2):
        wanted = [row for row in rows if row[3] > offset]
        is_held = bool(wanted) and wanted[0][0] >= evicted
        assert list(buffer.from_offset(1, offset)) == (wanted if is_held else [])
        assert buffer.tick_at(1, offset) == (wanted[0][0] if is_held else -1)
