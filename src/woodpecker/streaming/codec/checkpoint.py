"""Encodes a fold as the bytes of a checkpoint object, and decodes it again.

A checkpoint has four bytes of magic, one byte for the format, and the XXH3-128 digest of the rest.
The rest is a msgpack array of the fields of ``_Fold``, in which each row of a table is an array.
The format is the feature level of the log, up to 5, so that every release that knows the level can read it.
Format 1 ends before ``counted_from``, format 2 ends with ``kept``, format 3 with
``consumer_groups``, format 4 with ``share_groups``, and format 5 with ``ceded``. Format 6 is
written only if ``promoted_copies`` has a row, format 7 only if ``growths`` has one, and format 8
from the first term record at level 11 on. Format 9 is written only if a table of level 12 has a row.

A full table has a million rows, which takes seconds. ``encoding`` and ``decoding`` therefore work
in steps of a few milliseconds, and the event loop can do other things in between.
"""

from collections.abc import Callable, Generator, Sequence
from itertools import batched
from typing import Any

import msgspec
from xxhash import xxh3_128

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.streaming.codec import rows
from woodpecker.streaming.codec.rows import SLICES_AT, from_wire, to_wire
from woodpecker.streaming.codec.shared_numbers import SharedNumbers
from woodpecker.streaming.core.archive.kept import Marks
from woodpecker.streaming.core.archive.records import ArchiveObject, Policy, Slice
from woodpecker.streaming.core.batch_meta import TableLimits
from woodpecker.streaming.core.features import LINKED_FILES
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.members import ConsumerGroup
from woodpecker.streaming.core.groups.share import ShareGroup
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.queues.records import QueueRow
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.steps import SLICES_A_STEP, Steps, at_once, in_chunks
from woodpecker.streaming.core.subscriptions.records import SubscriptionRow
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.core.tables.holds import Hold, Holder
from woodpecker.streaming.core.tables.key_guards import KeyGuard
from woodpecker.streaming.core.tables.mirrors import LastCopy
from woodpecker.streaming.core.tables.participants import AbortedTxn, ClosedTxn, OpenTxn
from woodpecker.streaming.core.tables.queues import needs_level_12
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn.records import PendingOffset, Target

MAGIC = b"WPSC"
FORMAT = 9
ROWS_A_STEP = 200
LARGE_ROW_BYTES = 512 << 10  # the slices of a larger archive take several steps
_SLICE_BYTES = 100
_SLICES_A_ROW = SLICES_A_STEP // ROWS_A_STEP
_DIGEST_AT = 5
_BODY_AT = 21


class _Fold(msgspec.Struct, array_like=True):
    """The stored fields in their order, under the names that ``Fold.checkpoint`` gives them."""

    next_seq: int
    last_tick: int
    limit: int
    term: int
    incarnation: str
    features: int
    is_closed: bool
    limits: TableLimits
    vchannels: list[msgspec.Raw]
    deleted: set[int]
    sessions: list[msgspec.Raw]
    forgotten_tick: int
    open: list[msgspec.Raw]
    broadcasts: list[msgspec.Raw]
    broadcast_floor: int
    ignored: int
    counted_from: int = -1
    offsets: list[msgspec.Raw] = []
    kafka_sessions: list[msgspec.Raw] = []
    groups: list[msgspec.Raw] = []
    kept: list[msgspec.Raw] = []
    policies: list[msgspec.Raw] = []
    archives: list[msgspec.Raw] = []
    archive_objects: list[msgspec.Raw] = []
    uncopied: list[msgspec.Raw] = []
    transactional_ids: list[msgspec.Raw] = []
    open_txns: list[msgspec.Raw] = []
    closed_txns: list[msgspec.Raw] = []
    aborted_txns: list[msgspec.Raw] = []
    pending_offsets: list[msgspec.Raw] = []
    consumer_groups: list[msgspec.Raw] = []
    queues: list[msgspec.Raw] = []
    share_groups: list[msgspec.Raw] = []
    starts: list[msgspec.Raw] = []
    subscriptions: list[msgspec.Raw] = []
    subscriptions_from: int = -1
    deleted_generation: int = 0
    mirrors: list[msgspec.Raw] = []
    promotions: list[msgspec.Raw] = []
    mirrored_groups: list[msgspec.Raw] = []
    parent: str = ""
    ceded: tuple[Cession, ...] = ()
    promoted_copies: list[msgspec.Raw] = []
    growths: list[msgspec.Raw] = []
    holds: list[msgspec.Raw] = []
    releases: list[msgspec.Raw] = []
    writes_from: int = -1
    write_ends: list[msgspec.Raw] = []
    owners: list[msgspec.Raw] = []
    group_owners: list[msgspec.Raw] = []
    key_guards: list[msgspec.Raw] = []
    finished: list[msgspec.Raw] = []
    last_writes: list[msgspec.Raw] = []
    time_marks: tuple[tuple[int, int, int], ...] = ()


# Each of these decodes one row of a table, as a key and a value.
_TABLES: dict[str, Callable[[Any], Any]] = {
    "vchannels": msgspec.msgpack.Decoder(tuple[int, rows.Vchannel]).decode,
    "sessions": msgspec.msgpack.Decoder(tuple[str, rows.Session]).decode,
    "open": msgspec.msgpack.Decoder(tuple[int, rows.Txn]).decode,
    "broadcasts": msgspec.msgpack.Decoder(tuple[tuple[int, int], rows.RecordPosition]).decode,
    "offsets": msgspec.msgpack.Decoder(tuple[int, Offsets]).decode,
    "groups": msgspec.msgpack.Decoder(tuple[str, rows.Group]).decode,
    "kept": msgspec.msgpack.Decoder(tuple[int, Marks]).decode,
    "policies": msgspec.msgpack.Decoder(tuple[int, Policy]).decode,
    "uncopied": msgspec.msgpack.Decoder(tuple[int, int]).decode,
    "transactional_ids": msgspec.msgpack.Decoder(tuple[str, TransactionalId]).decode,
    "open_txns": msgspec.msgpack.Decoder(tuple[Target, tuple[OpenTxn, ...]]).decode,
    "closed_txns": msgspec.msgpack.Decoder(tuple[tuple[Target, int], ClosedTxn]).decode,
    "aborted_txns": msgspec.msgpack.Decoder(tuple[tuple[int, int, int], AbortedTxn]).decode,
    "pending_offsets": msgspec.msgpack.Decoder(tuple[str, tuple[PendingOffset, ...]]).decode,
    "consumer_groups": msgspec.msgpack.Decoder(tuple[str, ConsumerGroup]).decode,
    "queues": msgspec.msgpack.Decoder(tuple[tuple[int, str], QueueRow]).decode,
    "share_groups": msgspec.msgpack.Decoder(tuple[str, ShareGroup]).decode,
    "write_ends": msgspec.msgpack.Decoder(tuple[int, tuple[int, int]]).decode,
    "starts": msgspec.msgpack.Decoder(tuple[int, tuple[int, int]]).decode,
    "subscriptions": msgspec.msgpack.Decoder(tuple[tuple[int, str], SubscriptionRow]).decode,
    "mirrors": msgspec.msgpack.Decoder(tuple[int, LastCopy]).decode,
    "promotions": msgspec.msgpack.Decoder(tuple[int, int]).decode,
    "mirrored_groups": msgspec.msgpack.Decoder(tuple[str, int]).decode,
    "promoted_copies": msgspec.msgpack.Decoder(tuple[int, LastCopy]).decode,
    "growths": msgspec.msgpack.Decoder(tuple[int, tuple[rows.GrowthCut, ...]]).decode,
    "holds": msgspec.msgpack.Decoder(tuple[tuple[int, Holder], Hold]).decode,
    "releases": msgspec.msgpack.Decoder(tuple[int, int]).decode,
    "owners": msgspec.msgpack.Decoder(tuple[tuple[int, str], str]).decode,
    "key_guards": msgspec.msgpack.Decoder(tuple[int, KeyGuard]).decode,
    "finished": msgspec.msgpack.Decoder(tuple[int, int]).decode,
    "last_writes": msgspec.msgpack.Decoder(tuple[int, int]).decode,
    "group_owners": msgspec.msgpack.Decoder(tuple[str, str]).decode,
}
# Most channels have a row in these tables, which consists only of numbers.
_PLAIN_TABLES = frozenset(
    ("offsets", "kept", "uncopied", "write_ends", "last_writes", "starts", "finished")
)
_FIELDS = _Fold.__struct_fields__
# The fields that each format stores.
_NAMES = {
    1: _FIELDS[:16],
    2: _FIELDS[:21],
    3: _FIELDS[:31],
    4: _FIELDS[:33],
    5: _FIELDS[:42],
    6: _FIELDS[:43],
    7: _FIELDS[:44],
    8: _FIELDS[:48],
    9: _FIELDS,
}
_decode = msgspec.msgpack.Decoder(_Fold).decode
_encode = msgspec.msgpack.Encoder().encode
_decode_archive = msgspec.msgpack.Decoder(tuple[int, Archive]).decode
_decode_fields = msgspec.msgpack.Decoder(tuple[int, list[msgspec.Raw]]).decode
_decode_elements = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_slice = msgspec.msgpack.Decoder(Slice).decode
_decode_object = msgspec.msgpack.Decoder(tuple[int, ArchiveObject]).decode


def encode_checkpoint(fold: Fold) -> bytes:
    """Encode a fold. Equal folds give equal bytes."""
    return at_once(encoding(fold))


def decode_checkpoint(data: bytes | memoryview, *, where: str = "checkpoint") -> Fold:
    """Decode a checkpoint.

    Raises:
        Corrupt: these are not the bytes that were written.
        InvalidRequest: a newer version wrote the checkpoint.
    """
    return at_once(decoding(data, where=where))


def encoding(fold: Fold) -> Generator[None, None, bytes]:
    """Do the work of ``encode_checkpoint`` in steps. The fold must not change meanwhile."""
    # The header holds the digest, so its place is filled last.
    digest, parts = xxh3_128(), [b""]

    def add(part: bytes) -> None:
        digest.update(part)
        parts.append(part)

    stored = fold.checkpoint()
    version = _format_of(fold)
    add(_array_head(len(_NAMES[version])))
    for name in _NAMES[version]:
        value = stored[name]
        if name in _LARGE_TABLES:
            add(_array_head(len(value)))
            yield from _LARGE_TABLES[name](fold, add)
            continue
        if name not in _TABLES:
            add(_encode(to_wire(value)))
            continue
        add(_array_head(len(value)))
        for some in batched(value.items(), ROWS_A_STEP, strict=False):
            add(_elements(some if name in _PLAIN_TABLES else rows.rows_to_wire(some)))
            if len(some) == ROWS_A_STEP:
                yield
    parts[0] = MAGIC + bytes((version,)) + digest.digest()
    return b"".join(parts)


def decoding(data: bytes | memoryview, *, where: str = "checkpoint") -> Generator[None, None, Fold]:
    """Do the work of ``decode_checkpoint`` in steps, with the same errors."""
    view = memoryview(data)
    if len(view) < _BODY_AT or view[:4] != MAGIC:
        raise Corrupt(f"{where}: no checkpoint", where=where)
    if view[4] not in _NAMES:
        raise InvalidRequest(
            f"{where}: checkpoint of format {view[4]}; this version reads up to {FORMAT}"
        )
    body = view[_BODY_AT:]
    if xxh3_128(body).digest() != view[_DIGEST_AT:_BODY_AT]:
        raise Corrupt(f"{where}: the checkpoint fails its checksum", where=where)
    try:
        wire = _decode(body)
        fold = Fold()
        fold.restore(msgspec.structs.asdict(wire))
        numbers = SharedNumbers()
        for name, decode_row in _TABLES.items():
            table, share = getattr(fold, name), numbers.for_table(name)
            for some in batched(getattr(wire, name), ROWS_A_STEP, strict=False):
                if share is not None:
                    table.update(share(map(decode_row, some)))
                elif name in _PLAIN_TABLES:
                    table.update(map(decode_row, some))
                else:
                    for key, row in map(decode_row, some):
                        table[key] = from_wire(row)
                if len(some) == ROWS_A_STEP:
                    yield
            # The next table can reuse the memory of these rows.
            setattr(wire, name, [])
        yield from _decoding_sessions(wire.kafka_sessions, fold)
        wire.kafka_sessions = []
        yield from _decoding_objects(wire.archive_objects, fold)
        # The slices can now reuse the memory of these rows.
        wire.archive_objects = []
        yield from _decoding_archives(wire.archives, fold, numbers)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{where}: checkpoint: {error}", where=where) from error
    # The checksum does not cover the byte that names the format.
    if view[4] != _format_of(fold) and not _is_from_older_restore(view, fold):
        raise Corrupt(f"{where}: the checkpoint's format contradicts its contents", where=where)
    return fold


def _format_of(fold: Fold) -> int:
    if fold.owners or fold.group_owners or fold.key_guards or fold.finished:
        return 9
    if fold.last_writes or fold.time_marks:
        return 9
    if any(map(needs_level_12, fold.queues.values())):
        return 9
    if fold.features >= LINKED_FILES and any(
        obj.is_linked for obj in fold.archive_objects.values()
    ):
        return 9
    if fold.writes_from >= 0 or fold.holds or fold.releases:
        return 8
    if fold.growths:
        return 7
    if fold.promoted_copies:
        return 6
    return 1 if fold.counted_from < 0 else min(max(fold.features, 2), 5)


def _is_from_older_restore(view: memoryview, fold: Fold) -> bool:
    """Return whether a version that knows only level 4 has restored this log of a higher level [C49].

    It does so only if the log has none of the new kinds of records, so the tables that its format
    lacks are empty.
    """
    head = _array_head(len(_NAMES[4]))
    return view[4] == 4 < fold.features and view[_BODY_AT : _BODY_AT + len(head)] == head


def digest_of(data: bytes | memoryview) -> str:
    """Return the digest that a ``CheckpointRef`` stores, as 32 hex digits."""
    return xxh3_128(data).hexdigest()


def _encoding_archives(fold: Fold, add: Callable[[bytes], None]) -> Steps[None]:
    work, small = 0, list[Any]()
    for vcid, archive in fold.archives.items():
        if len(archive.slices) * _SLICE_BYTES <= LARGE_ROW_BYTES:
            small.append((vcid, to_wire(archive)))
        else:
            add(_elements(small))
            small.clear()
            yield from _encoding_archive(vcid, archive, add)
        work += _SLICES_A_ROW + len(archive.slices)
        if work >= SLICES_A_STEP:
            add(_elements(small))
            work, small = 0, []
            yield
    add(_elements(small))


def _encoding_archive(vcid: int, archive: Archive, add: Callable[[bytes], None]) -> Steps[None]:
    fields = to_wire(msgspec.structs.replace(archive, slices=()))
    add(_array_head(2) + _encode(vcid) + _array_head(len(fields)))
    add(_elements(fields[:SLICES_AT]) + _array_head(len(archive.slices)))
    yield from in_chunks(archive.slices, lambda some: add(_elements(rows.slices_to_wire(some))))
    add(_elements(fields[SLICES_AT + 1 :]))


def _encoding_objects(fold: Fold, add: Callable[[bytes], None]) -> Steps[None]:
    objects = fold.archive_objects.values()
    return in_chunks(objects, lambda some: add(_elements(rows.objects_to_wire(some))))


def _encoding_sessions(fold: Fold, add: Callable[[bytes], None]) -> Steps[None]:
    return in_chunks(fold.kafka_sessions.values(), lambda some: add(b"".join(some)))


def _decoding_sessions(stored: list[msgspec.Raw], fold: Fold) -> Steps[None]:
    return in_chunks(stored, lambda some: fold.kafka_sessions.load(map(bytes, some)))


def _decoding_archives(
    stored: list[msgspec.Raw], fold: Fold, numbers: SharedNumbers
) -> Steps[None]:
    work = 0
    for raw in stored:
        is_small = len(raw) <= LARGE_ROW_BYTES
        vcid, archive = _decode_archive(raw) if is_small else (yield from _decoding_archive(raw))
        if len(archive.slices) == 1:
            vcid, archive = numbers.archive(vcid, archive)
        fold.archives[vcid] = archive
        work += _SLICES_A_ROW + len(archive.slices)
        if work >= SLICES_A_STEP:
            work = 0
            yield


def _decoding_archive(raw: msgspec.Raw) -> Steps[tuple[int, Archive]]:
    vcid, fields = _decode_fields(raw)
    slices: list[Slice] = []
    yield from in_chunks(
        _decode_elements(fields[SLICES_AT]), lambda some: slices.extend(map(_decode_slice, some))
    )
    fields[SLICES_AT] = msgspec.Raw(_array_head(0))
    _, archive = _decode_archive(_encode((vcid, fields)))
    return vcid, msgspec.structs.replace(archive, slices=tuple(slices))


def _decoding_objects(stored: list[msgspec.Raw], fold: Fold) -> Steps[None]:
    def put(some: list[msgspec.Raw]) -> None:
        for _, row in map(_decode_object, some):
            fold.archive_objects.put(row)

    return in_chunks(stored, put)


# These tables grow with the stored data or with the producers, and are encoded many rows at a time.
_LARGE_TABLES = {
    "archives": _encoding_archives,
    "archive_objects": _encoding_objects,
    "kafka_sessions": _encoding_sessions,
}


def _elements(values: Sequence[Any]) -> bytes:
    """Encode values as consecutive elements of an array."""
    return _encode(values)[len(_array_head(len(values))) :]


def _array_head(count: int) -> bytes:
    """Return the header of a msgpack array, in the form that msgspec writes."""
    if count < 16:
        return bytes((0x90 | count,))
    if count < 1 << 16:
        return b"\xdc" + count.to_bytes(2)
    return b"\xdd" + count.to_bytes(4)
