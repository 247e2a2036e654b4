"""Kind ``object`` (memory-buffer mode): blocks are numbered objects in a bucket.

The rules are in ``log/rules/object_append.py`` (a writer's pipeline) and ``log/rules/fence_walk.py`` (ending
somebody else's segment); this driver only carries out their effects against an object store.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    AlreadyExists,
    Corrupt,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from woodpecker.log.formats import endmark, keys
from woodpecker.log.formats.block import HEADER_BYTES, Block, BlockHeader, parse_header
from woodpecker.log.rules import fence_walk
from woodpecker.log.rules.fence_walk import Seen
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import End, FileLocation, Segment
from woodpecker.log.rules.register import BlockFacts
from woodpecker.log.segments.base import (
    ReadManifest,
    Recovered,
    SegmentRef,
)
from woodpecker.log.segments.object.gaps import check_gap
from woodpecker.log.segments.object.link import BucketLink
from woodpecker.log.segments.object.reader import ObjectSource
from woodpecker.log.segments.object.tail import Tails
from woodpecker.log.segments.object.writer import ObjectSegmentWriter
from woodpecker.log.storage.base import ObjectStore

READS_AT_ONCE = 32
NOTHING = Recovered(end=None, bytes=0, first_timestamp_us=0, last_timestamp_us=0, facts=())
MARK_TRIES = 20


class ObjectSegments:
    """Segments of kind ``object`` under one root of one object store."""

    kind = Kind.OBJECT
    finds_leftovers = False

    def __init__(self, objects: ObjectStore, runtime: Runtime) -> None:
        self._objects = objects
        self._runtime = runtime
        self._tails = Tails()
        # By log id. A writer prepares its next segment while the last one still holds the link.
        self._links: WeakValueDictionary[str, BucketLink] = WeakValueDictionary()
        self._probed = False

    async def prepare(
        self, log_id: str, segment: Segment, *, read_manifest: ReadManifest, timeout_ms: int
    ) -> tuple[FileLocation | None, ObjectSegmentWriter]:
        """Probe the store once and return a writer. Nothing is created before the first block.

        Raises: InvalidRequest: the store ignores create-if-absent, so that it cannot fence.
        """
        await self._probe()
        writer = ObjectSegmentWriter(
            self._objects,
            self._runtime,
            log_id=log_id,
            segment=segment,
            link=self._links.setdefault(log_id, BucketLink(self._objects, self._runtime)),
            tails=self._tails,
            read_manifest=read_manifest,
            timeout_ms=timeout_ms,
        )
        return None, writer

    async def _probe(self) -> None:
        if self._probed:
            return
        fault = await self._objects.probe("create_if_absent")
        if fault is not None:
            raise InvalidRequest(
                f"{self._objects.url} cannot hold a log: {fault}. Use a store that honours "
                "conditional writes, or buffer= with kind 'file'"
            )
        self._probed = True

    async def recover(self, ref: SegmentRef, *, token: str) -> Recovered:
        """Walk to the end of the segment and mark it (see ``log/rules/fence_walk.py``)."""
        walker = _Walker(self._objects, self._runtime, ref, token)
        count = await walker.run()
        found = await self._describe(ref, count) if count else NOTHING
        end_seq = ref.segment.base_seq if found.end is None else found.end.seq
        await check_gap(
            self._objects, ref, count=count, end_seq=end_seq, last_listed=walker.last_listed
        )
        return found

    async def salvage(self, ref: SegmentRef, *, token: str) -> Recovered:
        """Fence the writer with a mark, and keep the blocks before the first invalid one."""
        try:
            count = await _Walker(self._objects, self._runtime, ref, token).run()
        except (
            Corrupt
        ):  # an invalid object is where the mark should be, and fences a writer just as well
            count = 1 << 40
        source, blocks = self.source(ref), 0
        try:
            async for _ in source.blocks(ref.segment.base_seq):
                blocks += 1
        except Corrupt, NotFound:
            pass
        blocks = min(blocks, count)
        return await self._describe(ref, blocks) if blocks else NOTHING

    async def _describe(self, ref: SegmentRef, count: int) -> Recovered:
        last = await self._read_block(ref, count - 1)
        first = last.header if count == 1 else await self._read_header(ref, 0)
        facts: Sequence[BlockFacts] = ()
        if last.header.facts_before:
            facts = await self._facts(ref, count - 1)
        if last.header.has_facts:
            facts = (*facts, last.facts())
        return Recovered(
            end=End(block=count - 1, seq=last.header.end_seq, digest=last.header.digest.hex()),
            bytes=await self._total_bytes(ref, count),
            first_timestamp_us=first.base_timestamp_us,
            last_timestamp_us=last.last_timestamp_us,
            facts=facts,
        )

    async def _facts(self, ref: SegmentRef, count: int) -> list[BlockFacts]:
        """Read the register facts of blocks [0, count) in order.

        Of a block without facts, only the header is read.
        """

        async def facts_of(number: int) -> BlockFacts | None:
            if not (await self._read_header(ref, number)).has_facts:
                return None
            return (await self._read_block(ref, number)).facts()

        loads = (
            PrefetchLoad(size_bytes=0, start=partial(facts_of, number)) for number in range(count)
        )
        reads = in_order(self._runtime, loads, max_loads=READS_AT_ONCE, max_bytes=0)
        async with closing(reads):
            return [facts async for facts in reads if facts is not None]

    async def _read_header(self, ref: SegmentRef, number: int) -> BlockHeader:
        key = keys.block(ref.log_id, ref.segment.id, number)
        data, _ = await self._objects.get(key, start=0, length=HEADER_BYTES)
        where = f"{self._objects.url}/{key}"
        return _checked(parse_header(data, where=where), ref, number, where)

    async def _read_block(self, ref: SegmentRef, number: int) -> Block:
        key = keys.block(ref.log_id, ref.segment.id, number)
        data, _ = await self._objects.get(key)
        block = Block.parse(data, where=f"{self._objects.url}/{key}")
        _checked(block.header, ref, number, block.where)
        return block

    async def _total_bytes(self, ref: SegmentRef, count: int) -> int:
        listed = {
            keys.parse_block(info.key)[2]: info.size
            async for page in self._objects.list(keys.segment_prefix(ref.log_id, ref.segment.id))
            for info in page
        }
        total = sum(size for number, size in listed.items() if number < count)
        # Some stores list new objects late.
        loads = (
            PrefetchLoad(size_bytes=HEADER_BYTES, start=partial(self._read_header, ref, number))
            for number in range(count)
            if number not in listed
        )
        headers = in_order(self._runtime, loads, max_loads=READS_AT_ONCE, max_bytes=1 << 20)
        async with closing(headers):
            return total + sum([header.size_bytes async for header in headers])

    def source(self, ref: SegmentRef) -> ObjectSource:
        """Reader of the blocks, OPEN or CLOSED."""
        return ObjectSource(
            self._objects, self._runtime, ref, lambda: self._tails.find(ref.log_id, ref.segment.id)
        )

    async def seal_in_place(
        self, ref: SegmentRef, tail: bytes, at: int, objects: ObjectStore, key: str
    ) -> bool:
        """Return False, because the blocks are separate objects."""
        return False

    async def reclaim(self, ref: SegmentRef, path: Path) -> None:
        """This kind has no use for a file."""

    async def hand_over(self, ref: SegmentRef) -> bool:
        """False: every client is as close to the bucket as any other."""
        return False

    async def drop(self, ref: SegmentRef, *, keep_fence: bool) -> None:
        """Delete the blocks. End marks, recognized by their size, stay if ``keep_fence`` is set."""
        prefix = keys.segment_prefix(ref.log_id, ref.segment.id)
        async for page in self._objects.list(prefix):
            doomed = [
                info.key for info in page if not (keep_fence and endmark.is_mark_size(info.size))
            ]
            if doomed:
                await self._objects.delete(doomed)

    async def held(self, log_id: str) -> Sequence[tuple[int, str]]:
        """Return nothing, because blocks are found by listing the object store."""
        return ()

    async def close(self) -> None:
        """Nothing is held besides the object store, which its opener closes."""


class _Walker:
    """Carries out one fence walk."""

    def __init__(self, objects: ObjectStore, runtime: Runtime, ref: SegmentRef, token: str) -> None:
        self._objects = objects
        self._ref = ref
        self._mark = endmark.encode(
            log_id=ref.log_id, segment_id=ref.segment.id, epoch=ref.segment.epoch, token=token
        )
        self._backoff = Backoff(runtime)
        self.last_listed = -1

    async def run(self) -> int:
        """Return the segment's block count, which is also the number of its end mark."""
        walk, effect = fence_walk.step(fence_walk.Walk(), await self._list(0))
        while not isinstance(effect, fence_walk.Ended):
            walk, effect = fence_walk.step(walk, await self._carry_out(effect))
        return effect.count

    async def _carry_out(
        self, effect: fence_walk.Mark | fence_walk.Look | fence_walk.List
    ) -> fence_walk.Event:
        match effect:
            case fence_walk.Mark(number=number):
                return await self._put_mark(number)
            case fence_walk.Look(number=number):
                return await self._look(number)
            case fence_walk.List(number=number):
                return await self._list(number)

    async def _list(self, first: int) -> fence_walk.Listed:
        blocks: set[int] = set()
        marks: set[int] = set()
        prefix = keys.segment_prefix(self._ref.log_id, self._ref.segment.id)
        start_after = self._key(first - 1) if first else ""
        async for page in self._objects.list(prefix, start_after=start_after):
            for info in page:
                number = keys.parse_block(info.key)[2]
                (marks if endmark.is_mark_size(info.size) else blocks).add(number)
        self.last_listed = max([self.last_listed, *blocks])
        return fence_walk.Listed(blocks=frozenset(blocks), marks=frozenset(marks))

    async def _put_mark(self, number: int) -> fence_walk.Event:
        try:
            await self._objects.create(self._key(number), self._mark)
        except AlreadyExists:
            return await self._look(number)
        except OutcomeUnknown, Unavailable:
            if self._backoff.failures >= MARK_TRIES:
                raise Unavailable(
                    f"{self._objects.url}: no definite answer to {MARK_TRIES} tries to fence segment "
                    f"{self._ref.segment.id}; opening the writer can be tried again at any time"
                ) from None
            await self._backoff.pause()
            return await self._look(number)
        return fence_walk.Created()

    async def _look(self, number: int) -> fence_walk.Looked:
        """Find out what is stored at ``number``, by parsing its first bytes and not by size alone."""
        key = self._key(number)
        try:
            data, info = await self._objects.get(key, start=0, length=HEADER_BYTES)
        except NotFound:
            return fence_walk.Looked(seen=Seen.NOTHING)
        where = f"{self._objects.url}/{key}"
        if endmark.is_mark_size(info.size):
            endmark.parse(data, where=where)
            return fence_walk.Looked(seen=Seen.MARK)
        _checked(parse_header(data, where=where), self._ref, number, where)
        return fence_walk.Looked(seen=Seen.BLOCK)

    def _key(self, number: int) -> str:
        return keys.block(self._ref.log_id, self._ref.segment.id, number)


def _checked(header: BlockHeader, ref: SegmentRef, number: int, where: str) -> BlockHeader:
    """Raises: Corrupt: this block belongs elsewhere."""
    found = (header.log_id, header.segment_id, header.epoch, header.number)
    if found != (ref.log_id, ref.segment.id, ref.segment.epoch, number):
        raise Corrupt(
            f"{where}: this block belongs to a different log, segment or position", where=where
        )
    return header
