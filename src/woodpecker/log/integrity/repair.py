"""Repairs a damaged or missing sealed object without losing what is left of it.

The object is rewritten with exactly the bytes that the manifest describes. If only its index,
register, footer or padding is damaged, its own blocks are used. Otherwise the segment's original
blocks are used, unless they have been deleted. The object is either replaced by a complete, valid
one or left unchanged.
"""

from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import with_retries
from woodpecker.errors import Corrupt, NotFound, OutcomeUnknown
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import HEADER_BYTES, Block, parse_header
from woodpecker.log.integrity.sealed_objects import check_sealed
from woodpecker.log.rules.file_rules import padded
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.segments.sealed import is_padded
from woodpecker.log.storage.base import ObjectStore, WideStream
from woodpecker.log.upkeep.indexing import WRITE_TRIES
from woodpecker.log.upkeep.sealing import Blocks, Parts
from woodpecker.log.write.checkpoints import register_before


async def repair_segment(
    env: Environment, manifest: Manifest, segment: Segment, damage: Corrupt | NotFound
) -> None:
    """Rewrite the sealed object of ``segment``.

    Raises:
        Corrupt: it cannot be repaired, and is left as it is. The message names the lost entries.
        NotFound: the manifest does not name it any more. Unavailable, OutcomeUnknown.
    """
    assert segment.sealed is not None and segment.end is not None
    await check_retained(env, manifest, segment, damage)
    objects = env.objects_of(manifest, segment)
    closed = replace(segment, state=State.CLOSED, sealed=None)  # its blocks, if not deleted yet
    for source in (partial(_Salvage, objects, segment), partial(env.source, manifest, closed)):
        try:
            await _rewrite(env, manifest, segment, objects, source)
        except StaleMetadata:
            raise
        except Corrupt, NotFound:
            continue
        return
    raise beyond_repair(segment, f"{objects.url}/{segment.sealed.key}", damage) from damage


async def check_retained(
    env: Environment, manifest: Manifest, segment: Segment, damage: Corrupt | NotFound
) -> None:
    """Raise NotFound if the segment only seems damaged because it has been trimmed."""
    now = await env.catalog.read(manifest.name, log_id=manifest.log_id)
    if segment.id < now.anchor.first_segment:
        raise NotFound(f"segment {segment.id} was trimmed meanwhile") from damage


def beyond_repair(segment: Segment, where: str, damage: Corrupt | NotFound) -> Corrupt:
    """Return the error that names the lost entries, and says to restore ``where``."""
    assert segment.end is not None
    return Corrupt(
        f"{damage}; it cannot be repaired: entries {segment.base_seq} to {segment.end.seq - 1} (segment "
        f"{segment.id}) are damaged and no other copy of their blocks is left. Restore {where} from a "
        "backup of the store, or trim the log beyond it",
        where=getattr(damage, "where", "") or where,
    )


async def _rewrite(
    env: Environment,
    manifest: Manifest,
    segment: Segment,
    objects: ObjectStore,
    source: Callable[[], Blocks],
) -> None:
    """Rewrite the object after a dry run, so that it is never replaced by a worse one.

    Raises: Corrupt, NotFound.
    """
    sealed = segment.sealed
    assert sealed is not None
    before = await register_before(env, manifest, segment)
    padding = is_padded(segment, objects, sealed.key)
    parts = Parts(source(), manifest, segment, padding=padding)
    size = 0
    async for part in parts.joined(before):
        size += len(part)
    if size != sealed.size:
        raise Corrupt(f"{size} bytes instead of the manifest's {sealed.size}", where=sealed.key)

    async def write() -> None:
        again = Parts(source(), manifest, segment, padding=padding)
        async with closing(again.joined(before)) as stream:
            await objects.write_stream(
                sealed.key, WideStream(stream, 0, is_retried=True, is_read_back=True)
            )

    await with_retries(env.runtime, write, OutcomeUnknown, tries=WRITE_TRIES)
    await check_sealed(objects, sealed.key, manifest.log_id, segment)


class _Salvage:
    """Blocks of a sealed object read one after the other, without its index."""

    def __init__(self, objects: ObjectStore, segment: Segment) -> None:
        assert segment.sealed is not None
        self._objects = objects
        self._segment = segment
        self._key = segment.sealed.key
        self._padding = is_padded(segment, objects, self._key)

    async def blocks(self, seq: int) -> AsyncIterator[Block]:
        """All blocks from the first one on. Raises: Corrupt, NotFound, Unavailable."""
        assert self._segment.end is not None
        offset = 0
        for _ in range(self._segment.end.block + 1):
            where = f"{self._objects.url}/{self._key} byte {offset}"
            front, _info = await self._objects.get(self._key, start=offset, length=HEADER_BYTES)
            size = parse_header(front, where=where).size_bytes
            data, _info = await self._objects.get(self._key, start=offset, length=size)
            yield Block.parse(data, where=where)
            offset += padded(size) if self._padding else size

    async def close(self) -> None:
        """Do nothing, because there is nothing to release."""
