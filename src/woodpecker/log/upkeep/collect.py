"""Collects the garbage and the orphans of a log that has not been deleted.

It lists the objects first and reads the manifest afterwards. It then deletes those that
``log/rules/collect.py`` proves can never be referenced again.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import chain

from woodpecker.errors import Corrupt, InvalidRequest, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.formats.endmark import is_mark_size
from woodpecker.log.formats.keys import BlockKey, PageKey, RegisterKey, SealedKey
from woodpecker.log.integrity.notes import complete_anchor
from woodpecker.log.integrity.option_notes import is_noted
from woodpecker.log.replicas import snapshot_leftovers
from woodpecker.log.rules.collect import (
    BlockItem,
    Collector,
    FileItem,
    Item,
    PageItem,
    RegisterItem,
    SealedItem,
)
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.snapshots import OBJECT_PREFIX
from woodpecker.log.rules.staleness import stale_error
from woodpecker.log.segments.base import SegmentRef, SegmentStore
from woodpecker.log.storage.base import ObjectInfo, ObjectStore
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.observability.names import Counter, Span

BATCH_OBJECTS = 5_000


async def collect_log(
    env: Environment, name: str, *, log_id: str | None = None, files_only: bool = False
) -> int:
    """Delete the objects and files that can no longer be needed, and return their number.

    This is safe alongside any number of writers, readers and other workers, however long the
    deletes are delayed.

    Args:
        files_only: delete only files in this machine's buffer directory.
    Raises: NotFound: the log is gone. Corrupt, Unavailable.
    """
    manifest = await env.catalog.read(name, log_id=log_id)
    count = 0
    with env.observer.span(Span.GC, log=name):
        if not files_only:
            search = await env.staleness.check_log(manifest)
            if not await is_noted(env, manifest, search.notes):
                await env.pending_notes.write(manifest)
            await complete_anchor(env, manifest, search.notes)
        for number, storage in enumerate(manifest.storages):
            count += await _collect_files(env, manifest, storage)
            if not files_only:
                count += await _collect_objects(env, manifest, number)
    env.observer.count(Counter.GC_DELETED, count)
    return count


async def _collect_objects(env: Environment, manifest: Manifest, storage: int) -> int:
    objects, count = env.adapters.objects(manifest.storages[storage]), 0
    of_snapshots, parts = keys.objects_prefix(manifest.log_id) + OBJECT_PREFIX, list[ObjectInfo]()
    async for batch in _batches(_pages(objects, manifest)):
        parts += [info for info in batch if info.key.startswith(of_snapshots)]
        items = [(info.key, item) for info in batch if (item := item_of(info)) is not None]
        collector = await _collector(env, manifest, [item for _, item in items])
        for key, item in items:
            if collector.is_newer_than_manifest(item):
                raise _older(env, manifest, f"{objects.url}/{key}")
        doomed = {key for key, item in items if collector.is_garbage(item)}
        if doomed:
            await objects.delete(sorted(doomed))
        count += len(doomed)
    await snapshot_leftovers.remove_listed(env, manifest, storage, parts)
    return count


def _older(env: Environment, manifest: Manifest, where: str) -> Corrupt:
    return stale_error(
        f"log {manifest.name!r}: {where} belongs to a later segment than the metadata at "
        f"{env.catalog.store.url} knows",
        where=where,
    )


async def _pages(objects: ObjectStore, manifest: Manifest) -> AsyncIterator[Sequence[ObjectInfo]]:
    """List a log's objects in one listing or, where that fails, segment by segment.

    A bucket with versioning keeps a delete marker for each deleted block, and a listing that crosses
    millions of them times out. One segment has few enough, but costs a request of its own.
    """
    log_id, last = manifest.log_id, ""
    with suppress(Unavailable):
        async for page in objects.list(keys.log_prefix(log_id)):
            last = page[-1].key if page else last
            yield page
        return
    # The segment after the last one is listed too, because it would reveal outdated metadata.
    segments = (
        keys.segment_prefix(log_id, segment_id)
        for segment_id in range(manifest.next_segment_id + 1)
    )
    others = keys.pages_prefix(log_id), keys.registers_prefix(log_id), keys.sealed_prefix(log_id)
    for prefix in chain(segments, others):
        is_begun = last.startswith(prefix)
        if is_begun or prefix > last:
            async for page in objects.list(prefix, start_after=last if is_begun else ""):
                yield page


async def _batches(pages: AsyncIterator[Sequence[ObjectInfo]]) -> AsyncIterator[list[ObjectInfo]]:
    batch: list[ObjectInfo] = []
    async for page in pages:
        batch.extend(page)
        if len(batch) >= BATCH_OBJECTS:
            yield batch
            batch = []
    if batch:
        yield batch


async def _collector(env: Environment, listed: Manifest, items: list[Item]) -> Collector:
    """Build a collector from a manifest that is read now, after the items were listed."""
    manifest = await env.catalog.read(listed.name, log_id=listed.log_id)
    return await on_kept(env, manifest, lambda now: _judge(env, now, items))


async def _judge(env: Environment, manifest: Manifest, items: list[Item]) -> Collector:
    """Build a collector, and load what it needs from the pages to decide about ``items``."""
    upper = None
    has_pages = any(isinstance(item, PageItem) for item in items)
    if has_pages and any(page.level > 0 for page in manifest.pages):
        upper = {page.key: page async for page in env.history(manifest).inner_pages(manifest)}
    doubtful = Collector(manifest).doubtful(items)
    paged = await env.history(manifest).paged(manifest, doubtful)
    return Collector(manifest, upper, paged)


def item_of(info: ObjectInfo) -> Item | None:
    """Classify a listed object for the collector. None means that the sweep must ignore it."""
    match keys.parse_object(info.key):
        case BlockKey(segment_id=segment, number=number):
            return BlockItem(segment_id=segment, number=number, is_mark=is_mark_size(info.size))
        case SealedKey(segment_id=segment, end_seq=end_seq, digest=digest, is_index=is_index):
            return SealedItem(segment_id=segment, end_seq=end_seq, digest=digest, is_index=is_index)
        case PageKey(level=level, first_segment=first, last_segment=last):
            return PageItem(key=info.key, level=level, first_segment=first, last_segment=last)
        case RegisterKey(is_anchor=is_anchor, segment_id=segment):
            return RegisterItem(key=info.key, segment_id=segment, is_anchor=is_anchor)
        case _:
            return None


async def _collect_files(env: Environment, listed: Manifest, storage: str) -> int:
    store = file_store(env, storage)
    if store is None:
        return 0
    held = await store.held(listed.log_id)
    if not held:
        return 0
    manifest = await env.catalog.read(listed.name, log_id=listed.log_id)
    collector = Collector(manifest)
    count = 0
    for segment_id, token in held:
        if collector.is_garbage(FileItem(segment_id=segment_id, token=token)):
            await store.drop(file_ref(listed.log_id, segment_id, token), keep_fence=True)
            count += 1
    return count


def file_store(env: Environment, storage: str) -> SegmentStore | None:
    """The buffer directory of this machine for that storage, if there is one."""
    try:
        return env.adapters.segments(Kind.FILE, storage)
    except InvalidRequest:
        return None


def file_ref(log_id: str, segment_id: int, token: str) -> SegmentRef:
    """Return a reference to a local file whose segment is no longer in any manifest."""
    segment = Segment(
        id=segment_id,
        kind=Kind.FILE,
        state=State.CLOSED,
        epoch=0,
        token=token,
        base_seq=0,
        prev_digest=ZERO_DIGEST,
    )
    return SegmentRef(log_id=log_id, segment=segment)
