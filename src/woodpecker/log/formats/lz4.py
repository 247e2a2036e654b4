"""LZ4's raw blocks and frames. cramjam has no size limits, so it only ever gets a buffer to fill."""

import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from cramjam import DecompressionError, lz4

Buffer = bytes | bytearray | memoryview

MAX_RATIO = 255  # the most that the format can compress by
_BLOCKS_MAX_COUNT = 10_000  # walking through more would take longer than decompressing them
_HAS_BLOCK_CHECKSUMS, _HAS_SIZE, _HAS_CHECKSUM, _HAS_DICTIONARY = 0x10, 0x08, 0x04, 0x01


def frame_blocks(frame: Buffer) -> Iterator[tuple[int, int]]:
    """Yield for each block of a frame the most bytes that it can hold, and where it ends.

    The last item stands for the frame's trailer, which holds nothing.

    Raises: IndexError, struct.error: The frame is cut short.
    """
    flags, block_bytes = frame[4], 1 << 8 + 2 * (frame[5] >> 4 & 7)
    at = 7 + (8 if flags & _HAS_SIZE else 0) + (4 if flags & _HAS_DICTIONARY else 0)
    while size := struct.unpack_from("<I", frame, at)[0] & 0x7FFFFFFF:
        at += 4 + size + (4 if flags & _HAS_BLOCK_CHECKSUMS else 0)
        yield block_bytes, at
    yield 0, at + (8 if flags & _HAS_CHECKSUM else 4)


def compress_block(raw: Buffer) -> bytes:
    """Return one raw block, without a size."""
    return bytes(lz4.compress_block(raw, store_size=False))


def decompress_block(block: Buffer, max_bytes: int) -> bytes:
    """Raises: ValueError: The block is damaged, or holds more than ``max_bytes``."""
    raw = bytearray(min(max_bytes, len(block) * MAX_RATIO))
    try:
        size = lz4.decompress_block_into(block, raw, output_len=len(raw))
    except DecompressionError as error:
        raise ValueError(str(error)) from error
    return bytes(memoryview(raw)[:size])


def compress_frame(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the parts of one frame. Its blocks are independent, as Java's consumer requires."""
    compressor = lz4.Compressor(level=0, content_checksum=False, block_linked=False)
    for piece in pieces:
        compressor.compress(piece)
        yield bytes(compressor.flush())
    yield bytes(compressor.finish())


def decompress_frame(frame: bytes, max_bytes: int) -> bytes | None:
    """Return the content of the first frame, or None if it is more than ``max_bytes``."""
    room = min(max_bytes, len(frame) * MAX_RATIO)
    with suppress(IndexError, struct.error):
        held = 0
        for block_bytes, end in islice(frame_blocks(frame), _BLOCKS_MAX_COUNT):
            held += block_bytes
            if not block_bytes:
                frame, room = frame[:end], min(room, held)
    plain = bytearray(room)
    try:
        size = lz4.decompress_into(frame, plain)
    except DecompressionError as error:
        # Only its text tells a full buffer from damage.
        if "failed to write whole buffer" in str(error):
            return None
        raise
    return bytes(memoryview(plain)[:size])
