"""Compression of whole block bodies: none, zstd, lz4. Bounded by the raw length the header states."""

from compression import zstd

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats import lz4

Buffer = bytes | bytearray | memoryview

NONE, ZSTD, LZ4 = 0, 1, 2  # codes in block flags
MASK = 0b11  # the bits of the flags that hold the code
CODES = {"none": NONE, "zstd": ZSTD, "lz4": LZ4}
ZSTD_LEVEL = 1  # measured on log lines: about as fast as lz4 at twice its ratio


def code_of(name: str) -> int:
    """Code of a compression by its name. Raises: InvalidRequest."""
    code = CODES.get(name)
    if code is None:
        raise InvalidRequest(f"unknown compression {name!r}: use one of {', '.join(CODES)}")
    return code


def compress(code: int, raw: Buffer) -> bytes:
    """Compress with ZSTD or LZ4."""
    if code == ZSTD:
        return zstd.compress(raw, ZSTD_LEVEL)
    return lz4.compress_block(raw)


def decompress(code: int, stored: Buffer, raw_bytes: int, *, where: str) -> bytes:
    """Undo ``compress``; never allocates more than ``raw_bytes`` for the result.

    Raises:
        Corrupt: ``stored`` is not one whole frame of exactly ``raw_bytes``.
    """
    try:
        raw = (_unzstd if code == ZSTD else lz4.decompress_block)(stored, raw_bytes)
    except (zstd.ZstdError, ValueError, MemoryError) as error:
        raise Corrupt(
            f"{where}: the compressed body cannot be read: {error}", where=where
        ) from error
    if len(raw) != raw_bytes:
        raise Corrupt(
            f"{where}: the body decompresses to {len(raw)} bytes, not {raw_bytes}", where=where
        )
    return raw


def _unzstd(stored: Buffer, raw_bytes: int) -> bytes:
    # The decompressor sizes its window by what the frame claims, so check that first.
    claimed = zstd.get_frame_info(stored).decompressed_size
    if claimed != raw_bytes:
        raise ValueError(f"the frame claims {claimed} bytes, the header {raw_bytes}")
    stream = zstd.ZstdDecompressor()
    raw = stream.decompress(stored, raw_bytes + 1)
    if not stream.eof or stream.unused_data:
        raise ValueError("the frame does not end where the body does")
    return raw
