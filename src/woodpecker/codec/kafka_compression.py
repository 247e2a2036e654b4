"""CRC-32C and the compression codecs of Kafka's record batches.

A codec is selected by its number in a batch's attributes. The libraries crc32c and cramjam (for
snappy) come with the ``kafka`` extra. Decompression never allocates much more than its size limit.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import accumulate

import zstandard

from woodpecker.codec import lz4
from woodpecker.errors import Corrupt

HOW_TO_GET = (
    "serving Kafka clients needs the kafka extra: pip install 'woodpecker-wal[kafka]', or in a clone pip install "
    "'.[kafka]'"
)
# The framing of snappy-java is this magic, two versions, and then blocks with their lengths.
_XERIAL = b"\x82SNAPPY\x00"
_XERIAL_HEAD = 16
_STEP_BYTES = 32 << 10  # this is also the size of a block of snappy-java


try:
    import crc32c as checksums
    from cramjam import snappy
except ImportError:
    checksums = snappy = None  # type: ignore[assignment]


def is_installed() -> bool:
    """Return whether the ``kafka`` extra is installed, which checksums and snappy need."""
    return checksums is not None


def crc32c(data: bytes | bytearray | memoryview) -> int:
    """Return the CRC-32C of ``data``, or raise Corrupt if the ``kafka`` extra is not installed."""
    if checksums is None:
        raise Corrupt(HOW_TO_GET)
    return checksums.crc32c(data)


def decompress(codec: int, data: bytes, max_bytes: int) -> bytes:
    """Decompress the records of a batch.

    Raises:
        Corrupt: The data is damaged, unpacks to more than ``max_bytes``, or needs a codec that is
            unknown or not installed.
    """
    if codec == 0:
        return data
    if codec >= len(CODECS):
        raise Corrupt(f"a record batch with codec {codec}, which is not known")
    try:
        plain = CODECS[codec](data, max_bytes)
    except Corrupt:
        raise
    except Exception as error:  # each library has errors of its own
        raise Corrupt(f"a record batch cannot be decompressed: {error}") from error
    if len(plain) > max_bytes:
        raise _too_large(max_bytes)
    return plain


class _TooLarge(Corrupt):
    """Reports data that may be intact but decompresses to more than the caller accepts."""


def _too_large(max_bytes: int) -> Corrupt:
    return _TooLarge(f"a record batch of more than {max_bytes} bytes when unpacked")


def _gzip(data: bytes, max_bytes: int) -> bytes:
    return zlib.decompressobj(31).decompress(data, max_bytes + 1)


def _lz4(data: bytes, max_bytes: int) -> bytes:
    plain = lz4.LIBRARY.decompress_frame(data, max_bytes)
    if plain is None:
        raise _too_large(max_bytes)
    return plain


def _zstd(data: bytes, max_bytes: int) -> bytes:
    with zstandard.ZstdDecompressor().stream_reader(data) as stream:
        return stream.read(max_bytes + 1)


def _snappy(data: bytes, max_bytes: int) -> bytes:
    if snappy is None:
        raise Corrupt(HOW_TO_GET)
    blocks, left = [], max_bytes
    for block in _snappy_blocks(memoryview(data)):
        blocks.append(_snappy_block(block, left))
        left -= len(blocks[-1])
    return b"".join(blocks)


def _snappy_blocks(data: memoryview) -> Iterator[memoryview]:
    if data[: len(_XERIAL)] != _XERIAL:
        yield data
        return
    at = _XERIAL_HEAD
    while at < len(data):
        (size,) = struct.unpack_from(">i", data, at)
        if size < 1:
            raise ValueError(f"a block of {size} bytes")
        yield data[at + 4 : at + 4 + size]
        at += 4 + size


def _snappy_block(data: memoryview, max_bytes: int) -> bytes:
    if snappy.decompress_raw_len(data) > max_bytes:
        raise _too_large(max_bytes)
    return bytes(snappy.decompress_raw(data))


CODECS: tuple[Callable[[bytes, int], bytes], ...] = (
    lambda data, _: data,
    _gzip,
    _snappy,
    _lz4,
    _zstd,
)


def compressing(codec: int, plain: bytes | bytearray) -> Iterator[bytes]:
    """Compress the records of a batch in the form that Java's producer uses, one part at a time.

    A part takes a few milliseconds at most, and may be empty.

    Raises:
        Corrupt: The codec is snappy and the ``kafka`` extra is not installed.
    """
    pieces = (bytes(plain[at : at + _STEP_BYTES]) for at in range(0, len(plain), _STEP_BYTES))
    return _COMPRESSORS[codec](pieces, len(plain))


def _to_gzip(pieces: Iterator[bytes], _: int) -> Iterator[bytes]:
    compressor = zlib.compressobj(wbits=31)
    yield from map(compressor.compress, pieces)
    yield compressor.flush()


def _to_snappy(pieces: Iterator[bytes], _: int) -> Iterator[bytes]:
    if snappy is None:
        raise Corrupt(HOW_TO_GET)
    yield _XERIAL + struct.pack(">ii", 1, 1)
    for piece in pieces:
        block = bytes(snappy.compress_raw(piece))
        yield struct.pack(">i", len(block)) + block


def _to_lz4(pieces: Iterator[bytes], _: int) -> Iterator[bytes]:
    return lz4.LIBRARY.compress_frame(pieces)


def _to_zstd(pieces: Iterator[bytes], size_bytes: int) -> Iterator[bytes]:
    compressor = zstandard.ZstdCompressor().compressobj(size=size_bytes)
    yield from map(compressor.compress, pieces)
    yield compressor.flush()


_COMPRESSORS: tuple[Callable[[Iterator[bytes], int], Iterator[bytes]], ...] = (
    lambda pieces, _: pieces,
    _to_gzip,
    _to_snappy,
    _to_lz4,
    _to_zstd,
)


# ------------------------------------------------------------------- sizes without decompressing


def exceeds(codec: int, data: memoryview, max_bytes: int) -> bool:
    """Return whether the data decompresses to more than ``max_bytes``.

    This runs for every produced batch. The headers of the codec give an upper bound, so only data
    that comes close to the limit, or looks damaged, is decompressed.
    """
    if len(data) * _RATIOS[codec] <= max_bytes:
        return False
    with suppress(IndexError, ValueError, struct.error, zstandard.ZstdError):
        if all(size <= max_bytes for size in accumulate(_BOUNDS[codec](data))):
            return False
    try:
        decompress(codec, bytes(data), max_bytes)
    except Corrupt as error:
        return isinstance(error, _TooLarge)
    return codec == 0


def _plain_bounds(data: memoryview) -> Iterator[int]:
    yield len(data)


def _gzip_bounds(data: memoryview) -> Iterator[int]:
    """The trailer states the size (RFC 1952). If it lies, no consumer can read the batch."""
    yield int.from_bytes(data[-4:], "little")


def _snappy_bounds(data: memoryview) -> Iterator[int]:
    """Each block begins with its size as a varint."""
    for block in _snappy_blocks(data):
        size = 0
        for index in range(5):
            size |= (block[index] & 0x7F) << 7 * index
            if block[index] < 0x80:
                break
        yield size


def _lz4_bounds(data: memoryview) -> Iterator[int]:
    """The header of the frame states the largest size of a block."""
    return (block_bytes for block_bytes, _ in lz4.frame_blocks(data))


def _zstd_bounds(data: memoryview) -> Iterator[int]:
    """A block holds at most 128 KiB (RFC 8878)."""
    at, is_last = zstandard.frame_header_size(data), False
    while not is_last:
        header = data[at] | data[at + 1] << 8 | data[at + 2] << 16
        is_last, is_run = bool(header & 1), header >> 1 & 3 == 1
        yield 128 << 10
        at += 3 + (1 if is_run else header >> 3)


_BOUNDS = (_plain_bounds, _gzip_bounds, _snappy_bounds, _lz4_bounds, _zstd_bounds)
_RATIOS = (1, 1032, 22, lz4.MAX_RATIO, 32_768)  # the most that each format can compress by
