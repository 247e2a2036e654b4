"""Writes and checks the index of a segment that keeps its blocks (see ``log/rules/indexing.py``).

An index object has the bytes that would follow the blocks in the segment's sealed object.
"""

from collections.abc import AsyncIterator

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, OutcomeUnknown
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.formats.block import HEADER_BYTES, BlockHeader, parse_header
from woodpecker.log.formats.records import digest_of
from woodpecker.log.formats.sealed import IndexBuilder, encode_tail
from woodpecker.log.integrity.chain import ChainScan
from woodpecker.log.rules.manifest import Manifest, Sealed, Segment
from woodpecker.log.rules.register import Register
from woodpecker.log.rules.window import MOST_READING_SLOTS
from woodpecker.log.storage.base import ObjectStore, WideStream
from woodpecker.log.write.checkpoints import (
    last_closed,
    register_after,
    register_before,
    scan_blocks,
)

WRITE_TRIES = 5


async def write_index(env: Environment, manifest: Manifest, segment: Segment) -> Sealed:
    """Index a CLOSED segment, after checking that its blocks have their full size and form a chain.

    Raises: NotFound: read the manifest again. Corrupt, Unavailable, OutcomeUnknown.
    """
    assert segment.end is not None
    scan = await _scan_headers(env, manifest, segment)
    data = encode_index(scan, await _register_at_end(env, manifest, scan))
    key = keys.index(manifest.log_id, segment.id, segment.end.seq, segment.end.digest)
    await store_index(env, env.objects_of(manifest, segment), key, data)
    return describe_index(key, data)


def encode_index(scan: ChainScan, register: Register) -> bytes:
    """Return the index object of a scanned segment, given the register at its end."""
    builder = IndexBuilder()
    for header in scan.headers:
        builder.add(header, builder.end_offset)
    return encode_tail(builder, register, last_timestamp_us=scan.segment.last_timestamp_us)


def describe_index(key: str, data: bytes) -> Sealed:
    """Return what the manifest records about an index object."""
    return Sealed(key=key, size=len(data), checksum=digest_of(data), is_index=True)


async def store_index(env: Environment, objects: ObjectStore, key: str, data: bytes) -> None:
    """Write an index object, replacing a damaged one, and read it back."""

    async def parts() -> AsyncIterator[bytes]:
        yield data

    # The key determines the content, so writing it again is harmless.
    await with_retries(
        env.runtime,
        lambda: objects.write_stream(
            key, WideStream(parts(), 0, long_lived=False, is_read_back=True)
        ),
        OutcomeUnknown,
        tries=WRITE_TRIES,
    )
    await check_index(objects, key, data)


async def check_index(objects: ObjectStore, key: str, expected: bytes) -> None:
    """Check every byte of a stored index object. Raises: Corrupt, NotFound, Unavailable."""
    data, _ = await objects.get(key)
    if bytes(data) != expected:
        where = f"{objects.url}/{key}"
        raise Corrupt(f"{where}: the index does not match the segment's blocks", where=where)


async def _scan_headers(env: Environment, manifest: Manifest, segment: Segment) -> ChainScan:
    assert segment.end is not None
    objects = env.objects_of(manifest, segment)

    async def read(number: int) -> tuple[BlockHeader, str]:
        key = keys.block(manifest.log_id, segment.id, number)
        where = f"{objects.url}/{key}"
        data, info = await objects.get(key, start=0, length=HEADER_BYTES)
        header = parse_header(data, where=where)
        if info.size != header.size_bytes:
            raise Corrupt(f"{where} has {info.size} bytes, not {header.size_bytes}", where=where)
        return header, where

    scan = ChainScan(manifest.log_id, segment, f"log {manifest.name!r} segment {segment.id}")
    for header, where in await in_pool(read, range(segment.end.block + 1), MOST_READING_SLOTS):
        scan.add_header(header, where)
    scan.finish()
    return scan


async def _register_at_end(env: Environment, manifest: Manifest, scan: ChainScan) -> Register:
    """Read whole blocks only if they change the register and the manifest no longer has the result."""
    segment = scan.segment
    if segment == last_closed(manifest):
        return await register_after(env, manifest, segment)
    before = await register_before(env, manifest, segment)
    if not any(header.has_facts for header in scan.headers):
        return before
    return (await scan_blocks(env, manifest, segment)).register(before)
