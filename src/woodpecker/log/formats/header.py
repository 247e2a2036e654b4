"""The fixed header of a block: 128 bytes, two checksums, one link (docs/reference/formats.md).

The header's own CRC lets a scan tell a block's beginning from other bytes and know its length before
its body is there. The digest (XXH3-128 of bytes 24 to the end as stored) is checksum and chain link at
once: the digest of the block before lies inside the range. Neither protects against a forger.
"""

import struct
from zlib import crc32

from msgspec import Struct
from xxhash import xxh3_128_digest

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import MASK, Buffer
from woodpecker.log.rules.ids import NO_ENTRY

MAGIC = b"WPBLOCK\n"
VERSION = 1
HEADER_BYTES = 128
DIGEST_BYTES = 16
MAX_BODY_BYTES = 128 << 20  # of payloads, before compression
MAX_COLUMN_BYTES = 128 << 20  # of lengths and optional columns, before compression
MAX_ENTRIES = 4 << 20
MAX_BLOCK_BYTES = HEADER_BYTES + MAX_BODY_BYTES + MAX_COLUMN_BYTES

# flags; the two lowest bits are the code of the compression
HAS_TIMESTAMPS = 1 << 2
HAS_HEADERS = 1 << 3
HAS_BATCHES = 1 << 4
HAS_PRODUCERS = 1 << 5  # some batch has a producer: the register must see this block
HAS_CONTROLS = 1 << 6
# An earlier block of the segment changes the register, so recovery must read earlier blocks.
FACTS_BEFORE = 1 << 7
KNOWN_FLAGS = (1 << 8) - 1
_FACTS = HAS_PRODUCERS | HAS_CONTROLS

_CRC_AT = 124
_DIGEST, _UNDER_CRC, _UNDER_DIGEST = slice(8, 24), slice(24, _CRC_AT), slice(24, None)
_HEADER = struct.Struct("<8s16s16sHHI16sQQQQIIQqII")
_CRC = struct.Struct("<I")
_MAGIC_CRC = crc32(MAGIC)
_LIMIT = 1 << 63  # seqs, numbers and times stay below, so that they fit signed fields everywhere


class BlockHeader(Struct, frozen=True, gc=False):
    """Header of one block. ``lac`` is inclusive, -1 for none; ``body_bytes`` is as stored.

    The last three fields follow from the others. They are kept because every block is asked for them many times.
    """

    log_id: str
    segment_id: int
    epoch: int
    number: int
    base_seq: int
    count: int
    base_timestamp_us: int
    lac: int
    flags: int
    column_bytes: int
    body_bytes: int
    raw_body_bytes: int
    digest: bytes
    prev_digest: bytes
    size_bytes: int  # of the whole block as stored, without alignment padding
    end_seq: int  # the seq after the block's last entry; ``base_seq`` if it has none
    has_facts: bool  # whether the register changes by this block

    @property
    def facts_before(self) -> bool:
        """Whether an earlier block of the segment changes the register."""
        return bool(self.flags & FACTS_BEFORE)

    @property
    def payloads_at(self) -> int:
        """Where in the decompressed body the payloads begin."""
        return 4 * self.count + self.column_bytes


def seal_header(
    buffer: memoryview,
    log_id: str,
    segment_id: int,
    epoch: int,
    number: int,
    base_seq: int,
    count: int,
    base_timestamp_us: int,
    lac: int,
    flags: int,
    column_bytes: int,
    raw_body_bytes: int,
    prev_digest: bytes,
) -> BlockHeader:
    """Complete a block by writing its header in front of the body that ``buffer`` already holds.

    Raises:
        InvalidRequest: a length or a number is out of range, or an id is not what it should be.
    """
    size_bytes, end_seq = len(buffer), base_seq + count
    body_bytes = size_bytes - HEADER_BYTES
    try:
        raw_id = bytes.fromhex(log_id)
        if not len(raw_id) == len(prev_digest) == DIGEST_BYTES:
            raise ValueError(
                f"its log's id and the digest before it must have {DIGEST_BYTES} bytes"
            )
        _HEADER.pack_into(
            buffer, 0, MAGIC, b"", prev_digest, VERSION, flags, column_bytes, raw_id, segment_id,
            epoch, number, base_seq, count, body_bytes, base_timestamp_us, lac, raw_body_bytes, 0,
        )  # fmt: skip
    except (struct.error, ValueError, TypeError) as error:
        raise InvalidRequest(f"block {number} of segment {segment_id}: {error}") from error
    _CRC.pack_into(buffer, _CRC_AT, crc32(buffer[_UNDER_CRC], _MAGIC_CRC))
    digest = buffer[_DIGEST] = xxh3_128_digest(buffer[_UNDER_DIGEST])
    header = BlockHeader(
        log_id, segment_id, epoch, number, base_seq, count, base_timestamp_us, lac, flags,
        column_bytes, body_bytes, raw_body_bytes, digest, prev_digest, size_bytes, end_seq,
        flags & _FACTS != 0,
    )  # fmt: skip
    if not _is_sound(header):
        text = f"block {number} of segment {segment_id}: a length or a number is out of range"
        raise InvalidRequest(text)
    return header


def parse_header(buf: Buffer, *, where: str = "block header") -> BlockHeader:
    """Check and decode the header at the beginning of ``buf``; the body is not looked at.

    Raises:
        Corrupt: too short, wrong magic or CRC, impossible lengths.
        InvalidRequest: sound, but written by a newer version of Woodpecker.
    """
    if len(buf) < HEADER_BYTES:
        raise Corrupt(f"{where}: {len(buf)} bytes are too few for a block header", where=where)
    (
        magic, digest, prev_digest, version, flags, column_bytes, log_id, segment_id, epoch, number,
        base_seq, count, body_bytes, base_us, lac, raw_bytes, crc,
    ) = _HEADER.unpack_from(buf)  # fmt: skip
    if magic != MAGIC:
        raise Corrupt(f"{where}: no block begins here (wrong magic)", where=where)
    if crc32(buf[_UNDER_CRC], _MAGIC_CRC) != crc:
        raise Corrupt(f"{where}: the block header fails its checksum", where=where)
    if version != VERSION or flags & ~KNOWN_FLAGS or flags & MASK == MASK:
        raise InvalidRequest(
            f"{where}: block format {version} with flags {flags:#x} was written by a newer version "
            "of Woodpecker; upgrade this one to read it"
        )
    header = BlockHeader(
        log_id.hex(), segment_id, epoch, number, base_seq, count, base_us, lac, flags,
        column_bytes, body_bytes, raw_bytes, digest, prev_digest,
        HEADER_BYTES + body_bytes, base_seq + count, flags & _FACTS != 0,
    )  # fmt: skip
    if not _is_sound(header):
        raise Corrupt(f"{where}: the block header has impossible lengths or numbers", where=where)
    return header


def verify_digest(buf: Buffer) -> bool:
    """Whether the block that fills ``buf`` exactly has the digest its header states."""
    view = memoryview(buf)
    return bool(xxh3_128_digest(view[_UNDER_DIGEST]) == view[_DIGEST])


def _is_sound(header: BlockHeader) -> bool:
    """Whether lengths fit one another and the limits, and numbers stay in range."""
    raw_bytes, payloads_at = header.raw_body_bytes, 4 * header.count + header.column_bytes
    return (
        (header.body_bytes < raw_bytes if header.flags & MASK else header.body_bytes == raw_bytes)
        and header.count <= MAX_ENTRIES
        and payloads_at <= MAX_COLUMN_BYTES
        and 0 <= raw_bytes - payloads_at <= MAX_BODY_BYTES
        # None of them is negative, and the limit is a power of two.
        and header.segment_id
        | header.epoch
        | header.number
        | header.end_seq
        | header.base_timestamp_us
        < _LIMIT
        and header.lac >= NO_ENTRY
    )
