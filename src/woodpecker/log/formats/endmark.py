"""End marks are the small objects that end every segment of kind ``object``.

[L8] Each segment ends with a mark at block number E + 1, which is created if absent before the
closing CAS. A mark is never deleted while its log exists. Otherwise a writer that was suspended for
a week could find its next key free, and acknowledge an entry that no reader ever sees.

[L9] A mark decides nothing, because a slow opener may have put it before the real end. A client
that finds one reads the manifest.

A mark has a fixed size, smaller than any block, so a listing can tell the two apart by size.
"""

import struct
from zlib import crc32

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import Buffer

END_MARK_BYTES = 96
MAGIC = b"WPENDMK\n"
VERSION = 1

_MARK = struct.Struct("<8sH6x16sQQ16s28xI")
_CRC_AT = END_MARK_BYTES - 4


@dataclass(frozen=True, slots=True, kw_only=True)
class EndMark:
    """The segment that a mark ends. ``token`` (32 hex digits) identifies who wrote the mark."""

    log_id: str
    segment_id: int
    epoch: int
    token: str


def encode(*, log_id: str, segment_id: int, epoch: int, token: str) -> bytes:
    """Bytes of a mark. Raises: InvalidRequest."""
    try:
        ids = bytes.fromhex(log_id), bytes.fromhex(token)
        if any(len(value) != 16 for value in ids):
            raise ValueError("log id and token must have 32 hex digits")
        data = _MARK.pack(MAGIC, VERSION, ids[0], segment_id, epoch, ids[1], 0)
    except (struct.error, ValueError) as error:
        raise InvalidRequest(f"end mark of segment {segment_id}: {error}") from error
    return data[:_CRC_AT] + struct.pack("<I", crc32(data[:_CRC_AT]))


def parse(data: Buffer, *, where: str = "end mark") -> EndMark:
    """Check and decode a mark.

    Raises:
        Corrupt: not the bytes of a mark. InvalidRequest: written by a newer version of Woodpecker.
    """
    view = memoryview(data)
    if len(view) != END_MARK_BYTES or view[:8] != MAGIC:
        raise Corrupt(f"{where}: this is not an end mark", where=where)
    _, version, log_id, segment_id, epoch, token, crc = _MARK.unpack(view)
    if crc != crc32(view[:_CRC_AT]):
        raise Corrupt(f"{where}: the end mark fails its checksum", where=where)
    if version != VERSION:
        raise InvalidRequest(
            f"{where}: end mark format {version} was written by a newer version of Woodpecker; "
            "upgrade this one to read it"
        )
    return EndMark(log_id=log_id.hex(), segment_id=segment_id, epoch=epoch, token=token.hex())


def is_mark_size(size_bytes: int) -> bool:
    """Whether an object of this size is an end mark: no block is this small."""
    return size_bytes == END_MARK_BYTES
