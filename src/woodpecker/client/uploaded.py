"""Reads a CLOSED segment whose only copy is a sealed object that the manifest does not name yet.

A takeover has that object written when too few nodes can hold the blocks [L27].
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace

from woodpecker.client.sealed_objects import sealed_key
from woodpecker.client.stores import Stores
from woodpecker.codec.block import Block
from woodpecker.core.ids import NO_BLOCK, Kind, State
from woodpecker.core.manifest import Manifest, Sealed, Segment
from woodpecker.errors import NotFound, Unavailable
from woodpecker.runtime.prefetch import closing
from woodpecker.segments.base import BlockSource


async def written_ahead(env: Stores, manifest: Manifest, segment: Segment) -> Segment | None:
    """Return a CLOSED segment as if it were SEALED if its object already exists, or else None.

    Raises: Unavailable.
    """
    key = sealed_key(manifest, segment)
    found = await env.objects_of(manifest, segment).head(key)
    if found is None:
        return None
    sealed = Sealed(key=key, size=found.size, checksum="")  # readers check blocks and index
    return replace(segment, state=State.SEALED, sealed=sealed)


def any_copy(env: Stores, manifest: Manifest, segment: Segment) -> BlockSource:
    """Return a source for one pass over a segment, from its replicas or else from the upload."""
    if segment.kind is Kind.QUORUM and segment.state is State.CLOSED:
        return _ReplicasOrUpload(env, manifest, segment)
    return env.source(manifest, segment)


class _ReplicasOrUpload:
    """Asks the bucket only after the replicas, so that reading does not depend on it."""

    def __init__(self, env: Stores, manifest: Manifest, segment: Segment) -> None:
        self._env = env
        self._manifest = manifest
        self._segment = segment
        self._source = env.source(manifest, segment)

    async def _switch_to_upload(self) -> bool:
        if self._segment.sealed is not None:
            return False
        if (shown := await written_ahead(self._env, self._manifest, self._segment)) is None:
            return False
        await self._source.close()
        self._segment, self._source = shown, self._env.source(self._manifest, shown)
        return True

    async def blocks(self, seq: int) -> AsyncIterator[Block]:
        last = NO_BLOCK
        while True:
            try:
                async with closing(self._source.blocks(seq)) as blocks:
                    async for block in blocks:
                        if block.header.number > last:
                            last = block.header.number
                            yield block
            except (NotFound, Unavailable):
                if not await self._switch_to_upload():
                    raise
            else:
                return

    async def seq_at(self, timestamp_us: int) -> int:
        try:
            return await self._source.seq_at(timestamp_us)
        except (NotFound, Unavailable):
            if not await self._switch_to_upload():
                raise
        return await self._source.seq_at(timestamp_us)

    async def visible_end(self) -> int:
        return await self._source.visible_end()

    async def wait_visible(self, seq: int, timeout_ms: int) -> None:
        await self._source.wait_visible(seq, timeout_ms)

    async def check_rest(self) -> None:
        await self._source.check_rest()

    async def close(self) -> None:
        await self._source.close()
