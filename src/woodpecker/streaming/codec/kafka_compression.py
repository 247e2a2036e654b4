"""CRC-32C and the compression codecs of Kafka's record batches.

A codec is selected by its number in a batch's attributes. The library crc32c comes with the
``kafka`` extra. Decompression never allocates much more than its size limit.
"""

import struct
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import suppress
from itertools import accumulate, islice

from cramjam import snappy

from woodpecker.errors import Corrupt
from woodpecker.log.formats import lz4

HOW_TO_GET = (
    "serving Kafka clients needs the kafka extra: pip install 'woodpecker-wal[kafka]', or in a clone pip install "
    "'.[kafka]'"
)
# The framing of snappy-java is this magic, two versions, and then blocks with their lengths.
_XERIAL = b"\x82SNAPPY\x00"
_XERIAL_HEAD = 16
_WRONG_END = "the compressed data of a record batch does not end where the batch does"
_STEP_BYTES = 32 << 10  # this is also the size of a block of snappy-java
_PIECE_BYTES = 256 << 10
_STEP_BLOCKS = 100
_ZSTD_IS_SINGLE_SEGMENT = 0x20
_BLOCKS_MAX_COUNT = 4_096  # the size of data with more blocks is not judged by their headers


try:
    import crc32c as checksums
except ImportError:
    checksums = None  # type: ignore[assignment]  # mypy knows only the module's type


def is_installed() -> bool:
    """Return whether the ``kafka`` extra is installed, which checksums need."""
    return checksums is not None


def _missing_crc32c(_: object) -> int:
    raise Corrupt(HOW_TO_GET)


crc32c: Callable[[bytes | bytearray | memoryview], int] = (
    checksums.crc32c if is_installed() else _missing_crc32c
)
"""Returns the CRC-32C of some data, or raises Corrupt if the ``kafka`` extra is not installed."""


class TooLarge(Corrupt):
    """Reports data that may be intact but decompresses to more than the caller accepts."""


class WrongEnd(Corrupt):
    """Reports compressed data that lacks its end, or goes on after it. What came before is valid."""


def decompressing(codec: int, data: bytes, max_bytes: int) -> Iterator[bytes]:
    """Decompress the records of a batch, one piece at a time. A piece may be empty.

    A piece has at most ``_PIECE_BYTES``, except that an LZ4 frame and a block of snappy come whole.
    Those two codecs are several times as fast as gzip.

    Raises:
        Corrupt: The data is damaged, unpacks to more than ``max_bytes``, or has an unknown codec.
    """
    if codec >= len(CODECS):
        raise Corrupt(f"a record batch with codec {codec}, which is not known")
    size_bytes = 0
    try:
        for piece in CODECS[codec](data, max_bytes):
            size_bytes += len(piece)
            if size_bytes > max_bytes:
                break
            yield piece
    except Corrupt:
        raise
    except Exception as error:  # each library has errors of its own
        raise Corrupt(f"a record batch cannot be decompressed: {error}") from error
    if size_bytes > max_bytes:
        raise _too_large(max_bytes)


def _too_large(max_bytes: int) -> Corrupt:
    return TooLarge(f"a record batch of more than {max_bytes} bytes when unpacked")


def _gzip(data: bytes, _: int) -> Iterator[bytes]:
    stream = zlib.decompressobj(31)
    for at in range(0, len(data), _STEP_BYTES):
        yield (piece := stream.decompress(data[at : at + _STEP_BYTES], _PIECE_BYTES))
        while len(piece) == _PIECE_BYTES and not stream.eof:
            yield (piece := stream.decompress(stream.unconsumed_tail, _PIECE_BYTES))
        if stream.eof:
            break
    if not stream.eof or stream.unused_data or at + _STEP_BYTES < len(data):
        raise WrongEnd(_WRONG_END)


def _lz4(data: bytes, max_bytes: int) -> Iterator[bytes]:
    plain = lz4.decompress_frame(data, max_bytes)
    if plain is None:
        raise _too_large(max_bytes)
    yield plain
    # The library does not say whether it reached the frame's end, so walk there in steps.
    end = -1
    with suppress(IndexError, struct.error):
        for number, (block_bytes, at) in enumerate(lz4.frame_blocks(data), 1):
            if not block_bytes:
                end = at
            if number % _STEP_BLOCKS == 0:
                yield b""
    if end != len(data):
        raise WrongEnd(_WRONG_END)


def _zstd(data: bytes, _: int) -> Iterator[bytes]:
    stream = zstd.ZstdDecompressor()
    for at in range(0, len(data), _STEP_BYTES):
        yield stream.decompress(data[at : at + _STEP_BYTES], _PIECE_BYTES)
        while not (stream.needs_input or stream.eof):
            yield stream.decompress(b"", _PIECE_BYTES)
        if stream.eof:
            break
    if not stream.eof or stream.unused_data or at + _STEP_BYTES < len(data):
        raise WrongEnd(_WRONG_END)


def _snappy(data: bytes, max_bytes: int) -> Iterator[bytes]:
    left = max_bytes
    for block in _snappy_blocks(memoryview(data)):
        if (left := left - snappy.decompress_raw_len(block)) < 0:
            raise _too_large(max_bytes)
        yield bytes(snappy.decompress_raw(block))


def _snappy_blocks(data: memoryview) -> Iterator[memoryview]:
    if data[: len(_XERIAL)] != _XERIAL:
        yield data
        return
    at = _XERIAL_HEAD
    while at < len(data):
        (size,) = struct.unpack_from(">i", data, at)
        if not 0 < size <= len(data) - at - 4:
            raise ValueError(f"a block of {size} bytes")
        yield data[at + 4 : at + 4 + size]
        at += 4 + size


CODECS: tuple[Callable[[bytes, int], Iterator[bytes]], ...] = (
    lambda data, _: iter((data,)),
    _gzip,
    _snappy,
    _lz4,
    _zstd,
)


def compressing(codec: int, plain: bytes | bytearray) -> Iterator[bytes]:
    """Compress the records of a batch in the form that Java's producer uses, one part at a time.

    A part takes a few milliseconds at most, and may be empty.
    """
    pieces = (bytes(plain[at : at + _STEP_BYTES]) for at in range(0, len(plain), _STEP_BYTES))
    return _COMPRESSORS[codec](pieces, len(plain))


def _to_gzip(pieces: Iterator[bytes], _: int) -> Iterator[bytes]:
    compressor = zlib.compressobj(wbits=31)
    yield from map(compressor.compress, pieces)
    yield compressor.flush()


def _to_snappy(pieces: Iterator[bytes], _: int) -> Iterator[bytes]:
    yield _XERIAL + struct.pack(">ii", 1, 1)
    for piece in pieces:
        block = bytes(snappy.compress_raw(piece))
        yield struct.pack(">i", len(block)) + block


def _to_lz4(pieces: Iterator[bytes], _: int) -> Iterator[bytes]:
    return lz4.compress_frame(pieces)


def _to_zstd(pieces: Iterator[bytes], size_bytes: int) -> Iterator[bytes]:
    compressor = zstd.ZstdCompressor()
    compressor.set_pledged_input_size(size_bytes)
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


def may_exceed(codec: int, data: memoryview, max_bytes: int) -> bool:
    """Return False if the data is known to decompress to at most ``max_bytes``.

    This runs for every produced batch. The headers of the codec give an upper bound, so only data
    that comes close to the limit, or looks damaged, has to be decompressed.
    """
    if len(data) * _RATIOS[codec] <= max_bytes:
        return False
    with suppress(IndexError, ValueError, struct.error):
        sizes = accumulate(_BOUNDS[codec](data))
        is_within = all(size <= max_bytes for size in islice(sizes, _BLOCKS_MAX_COUNT))
        return not is_within or next(sizes, None) is not None
    return True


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
    """A block holds at most 128 KiB, and the size of the frame's header varies (RFC 8878)."""
    flags = data[4]
    is_single = bool(flags & _ZSTD_IS_SINGLE_SEGMENT)
    at = 5 + (not is_single) + (0, 1, 2, 4)[flags & 3] + (is_single, 2, 4, 8)[flags >> 6]
    is_last = False
    while not is_last:
        header = data[at] | data[at + 1] << 8 | data[at + 2] << 16
        is_last, is_run = bool(header & 1), header >> 1 & 3 == 1
        at += 3 + (1 if is_run else header >> 3)
        yield 128 << 10


_BOUNDS = (_plain_bounds, _gzip_bounds, _snappy_bounds, _lz4_bounds, _zstd_bounds)
_RATIOS = (1, 1032, 22, lz4.MAX_RATIO, 32_768)  # the most that each format can compress by
