"""A part of the index of offsets as the bytes of an object.

Four bytes of magic, one of format, 16 of digest (XXH3-128 of all that follows), u32 bytes of the body before compression,
then the body by zstd: msgpack of begin, end and the columns of ``Part`` and its marks, i64 little-endian.
"""

import sys
from array import array

import msgspec
from xxhash import xxh3_128

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import ZSTD, compress, decompress
from woodpecker.streaming.core.read.marks import Marks, Part

MAGIC = b"WPSO"
FORMAT = 1
_DIGEST_AT = 5
_SIZE_AT = 21
_BODY_AT = 25


class _Part(msgspec.Struct, array_like=True):
    begin: int
    end: int
    columns: list[bytes]


_decode = msgspec.msgpack.Decoder(_Part).decode


def encode_part(part: Part) -> bytes:
    """The part as bytes."""
    marks = part.marks
    columns = (
        part.vcids,
        part.nexts,
        part.newest_ms,
        part.marked,
        part.ends,
        marks.seqs,
        marks.offsets,
        marks.times_ms,
    )
    wire = _Part(begin=part.begin, end=part.end, columns=[_to_bytes(column) for column in columns])
    body = msgspec.msgpack.encode(wire)
    rest = len(body).to_bytes(4, "little") + compress(ZSTD, body)
    return MAGIC + bytes((FORMAT,)) + xxh3_128(rest).digest() + rest


def decode_part(data: bytes | bytearray | memoryview, *, where: str) -> Part:
    """Bytes as a part. Raises: Corrupt; InvalidRequest: written by a newer version."""
    view = memoryview(data)
    if len(view) < _BODY_AT or view[:4] != MAGIC:
        raise Corrupt(f"{where}: no index of offsets", where=where)
    if view[4] != FORMAT:
        raise InvalidRequest(f"{where}: format {view[4]}; this version reads {FORMAT}")
    if xxh3_128(view[_SIZE_AT:]).digest() != view[_DIGEST_AT:_SIZE_AT]:
        raise Corrupt(f"{where}: the index of offsets fails its checksum", where=where)
    size = int.from_bytes(view[_SIZE_AT:_BODY_AT], "little")
    try:
        wire = _decode(decompress(ZSTD, view[_BODY_AT:], size, where=where))
        vcids, nexts, newest_ms, marked, ends, *marks = map(_from_bytes, wire.columns)
        return Part(
            begin=wire.begin,
            end=wire.end,
            vcids=vcids,
            nexts=nexts,
            newest_ms=newest_ms,
            marked=marked,
            ends=ends,
            marks=Marks(*marks),
        )
    except (msgspec.MsgspecError, ValueError, TypeError) as error:
        raise Corrupt(f"{where}: index of offsets: {error}", where=where) from error


def _to_bytes(column: array[int]) -> bytes:
    if sys.byteorder == "big":
        column = column[:]
        column.byteswap()
    return column.tobytes()


def _from_bytes(data: bytes) -> array[int]:
    column = array("q")
    column.frombytes(data)
    if sys.byteorder == "big":
        column.byteswap()
    return column
