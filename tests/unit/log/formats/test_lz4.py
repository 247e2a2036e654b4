"""LZ4 reads what the releases wrote, and exceeds no size limit."""

import random
import tracemalloc
from pathlib import Path

import pytest

from woodpecker.errors import Corrupt
from woodpecker.log.formats import lz4
from woodpecker.log.formats.block import Block
from woodpecker.streaming.codec import kafka_compression

GOLDEN = Path(__file__).resolve().parents[3] / "compatibility/golden"
CONTENTS = [b"", b"x", bytes(200_000), random.Random(1).randbytes(100_000), b"order 17;" * 30_000]
LZ4 = 3  # in the attributes of a Kafka batch
# The library lz4 wrote these, as in the releases and with every option of the frame format.
FRAMES = [
    "04224d18604082100000005f7065636b730500ff74507065636b7300000000",
    "04224d187c409001000000000000b8100000005f7065636b730500ff74507065636b7388fe34240000000021334709",
]


def decompress(frame, max_bytes):
    return b"".join(kafka_compression.decompressing(LZ4, frame, max_bytes))


def frame_of(content):
    return b"".join(kafka_compression.compressing(LZ4, content))


@pytest.mark.parametrize("content", CONTENTS, ids=len)
def test_blocks_and_frames_come_back(content):
    block, frame = lz4.compress_block(memoryview(content)), frame_of(content)
    assert frame[4] & 0x20, "Java's consumer reads only independent blocks"
    assert lz4.decompress_block(memoryview(block), len(content)) == content
    assert lz4.decompress_block(block, len(content) + 9) == content
    assert lz4.decompress_frame(frame, len(content)) == content
    assert lz4.decompress_frame(frame + frame + b"?", 1 << 30) == content


def test_what_the_releases_stored_is_read():
    plain, packed = ((GOLDEN / f"block-{name}.v1").read_bytes() for name in ("none", "lz4"))
    assert Block.parse(packed).payloads == Block.parse(plain).payloads
    for frame in FRAMES:
        assert decompress(bytes.fromhex(frame), 400) == b"pecks" * 80


def test_a_block_that_is_damaged_or_too_large_is_refused():
    block = lz4.compress_block(bytes(4096))
    for data, max_bytes in ((block, 4095), (block[:-1], 4096), (b"", 10), (b"\xff" * 50, 100)):
        with pytest.raises(ValueError):
            lz4.decompress_block(data, max_bytes)


def test_a_frame_is_too_large_by_one_byte_and_damage_is_not_taken_for_that():
    frame = frame_of(bytes(100_000))
    assert kafka_compression.may_exceed(LZ4, memoryview(frame), 99_999)
    with pytest.raises(kafka_compression.TooLarge):
        decompress(frame, 99_999)
    assert len(decompress(frame, 100_000)) == 100_000
    with pytest.raises(Corrupt, match="cannot be decompressed"):
        decompress(b"?" + frame[1:], 100_000)


@pytest.mark.parametrize("cut_bytes", [0, 20])
def test_a_huge_frame_is_refused_without_being_unpacked(cut_bytes):
    frame = frame_of(bytes(32 << 20))
    frame = frame[: len(frame) - cut_bytes]
    tracemalloc.start()
    try:
        with pytest.raises(Corrupt, match="more than 100000 bytes"):
            decompress(frame, 100_000)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()
