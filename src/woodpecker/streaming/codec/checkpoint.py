"""A fold as the bytes of a checkpoint object.

Four bytes of magic, one of format, 16 of digest (XXH3-128 of all that follows), then msgpack: the fold's
fields in their order, each row of a table an array. Format 1 ends before ``counted_from``: it is written as long as
no offsets are counted, so that the version before can still read it.

A full table has a million rows, seconds of work; ``encoding`` and ``decoding`` do it in steps of some
milliseconds, so that an event loop can do other things in between.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import fields
from typing import Any, TypeVar

import msgspec
from xxhash import xxh3_128

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.streaming.codec import rows
from woodpecker.streaming.codec.rows import from_wire, to_wire
from woodpecker.streaming.core.batch_meta import TableLimits
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.kept import Marks

MAGIC = b"WPSC"
FORMAT = 2  # with offsets
UNCOUNTED = 1
ROWS_A_STEP = 200
_DIGEST_AT = 5
_BODY_AT = 21


class _Fold(msgspec.Struct, array_like=True):
    next_seq: int
    last_tick: int
    limit: int
    term: int
    incarnation: str
    features: int
    is_closed: bool
    limits: TableLimits
    vchannels: list[msgspec.Raw]  # of _TABLES
    deleted: list[int]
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


_TABLES: dict[str, Callable[[Any], Any]] = {  # a row of each: its key, and what it says
    "vchannels": msgspec.msgpack.Decoder(tuple[int, rows.Vchannel]).decode,
    "sessions": msgspec.msgpack.Decoder(tuple[str, rows.Session]).decode,
    "open": msgspec.msgpack.Decoder(tuple[int, rows.Txn]).decode,
    "broadcasts": msgspec.msgpack.Decoder(tuple[tuple[int, int], rows.Place]).decode,
    "offsets": msgspec.msgpack.Decoder(tuple[int, rows.Offsets]).decode,
    "kafka_sessions": msgspec.msgpack.Decoder(tuple[tuple[int, int], rows.KafkaSession]).decode,
    "groups": msgspec.msgpack.Decoder(tuple[str, rows.Group]).decode,
    "kept": msgspec.msgpack.Decoder(tuple[int, Marks]).decode,
}
_NAMES = {
    FORMAT: tuple(one.name for one in fields(Fold)),
    UNCOUNTED: tuple(one.name for one in fields(Fold))[:16],
}
_decode = msgspec.msgpack.Decoder(_Fold).decode
_encode = msgspec.msgpack.Encoder().encode

Done = TypeVar("Done")


def encode_checkpoint(fold: Fold) -> bytes:
    """The fold as bytes, with a digest; equal folds give equal bytes."""
    return _at_once(encoding(fold))


def decode_checkpoint(data: bytes | memoryview, *, where: str = "checkpoint") -> Fold:
    """Bytes as a fold.

    Raises: Corrupt: not the bytes that were written. InvalidRequest: written by a newer version.
    """
    return _at_once(decoding(data, where=where))


def encoding(fold: Fold) -> Generator[None, None, bytes]:
    """``encode_checkpoint`` in steps; the fold must not change meanwhile."""
    digest, parts = xxh3_128(), [b""]  # the first one is known last

    def add(part: bytes) -> None:
        digest.update(part)
        parts.append(part)

    version = UNCOUNTED if fold.counted_from < 0 else FORMAT
    add(_array_head(len(_NAMES[version])))
    for name in _NAMES[version]:
        value = getattr(fold, name)
        if name not in _TABLES:
            add(_encode(to_wire(value)))
            continue
        add(_array_head(len(value)))
        for number, row in enumerate(value.items(), 1):
            add(_encode(to_wire(row)))
            if number % ROWS_A_STEP == 0:
                yield
    parts[0] = MAGIC + bytes((version,)) + digest.digest()
    return b"".join(parts)


def decoding(data: bytes | memoryview, *, where: str = "checkpoint") -> Generator[None, None, Fold]:
    """``decode_checkpoint`` in steps. Raises: as it does."""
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
        values = {name: from_wire(getattr(wire, name)) for name in wire.__struct_fields__}
        values["deleted"] = set(values["deleted"])
        for name, decode_row in _TABLES.items():
            table = values[name] = {}
            for number, raw in enumerate(getattr(wire, name), 1):
                key, row = decode_row(raw)
                table[key] = from_wire(row)
                if number % ROWS_A_STEP == 0:
                    yield
    except msgspec.MsgspecError as error:
        raise Corrupt(f"{where}: checkpoint: {error}", where=where) from error
    return Fold(**values)


def digest_of(data: bytes | memoryview) -> str:
    """Digest for CheckpointRef: 32 hex digits."""
    return xxh3_128(data).hexdigest()


def _at_once(work: Generator[None, None, Done]) -> Done:
    while True:
        try:
            next(work)
        except StopIteration as end:
            done: Done = end.value
            return done


def _array_head(count: int) -> bytes:
    """How msgpack begins an array, as msgspec writes it."""
    if count < 16:
        return bytes((0x90 | count,))
    if count < 1 << 16:
        return b"\xdc" + count.to_bytes(2)
    return b"\xdd" + count.to_bytes(4)
