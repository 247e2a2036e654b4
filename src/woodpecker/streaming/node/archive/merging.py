"""Merges and joins slices, purges trimmed ones, and moves those of objects that are largely dead."""

from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from itertools import groupby
from operator import attrgetter

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotWritten, WoodpeckerError
from woodpecker.log.rules.disk_space import may_join
from woodpecker.observability import names
from woodpecker.streaming.codec.links import LinkJoiner
from woodpecker.streaming.codec.slices import BlockCopier, joined_slice, stored_blocks
from woodpecker.streaming.core.archive import pacing, slowing
from woodpecker.streaming.core.archive.joining import will_be_settled
from woodpecker.streaming.core.archive.merging import apart_by_size, sharing_objects, weight_of
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import Replacement
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.node.archive.joining import Abandoned, Join
from woodpecker.streaming.node.archive.merge_planner import STEP_SLICES, Job, MergePlanner
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.purging import Purges
from woodpecker.streaming.node.archive.store import STEP_BYTES, NewObject, in_portions
from woodpecker.streaming.node.leader import PchannelLeader

MOST_JOBS = 20_000  # of one kind in a pass, so that sorting them is a short step
BLOCK_COST_BYTES = 4 << 10  # a block takes as long as so many bytes, however small it is


class Merger:
    """Rewrites the slices of either the compacted channels of one leader, or the others.

    The kinds of work take turns, so no two jobs have the same slice. Each kind begins jobs for at
    most an interval, so that its backlog does not hold up the others.
    """

    def __init__(self, leader: PchannelLeader, *, compacted: bool) -> None:
        self._leader = leader
        self._compacted = compacted
        self._budget = leader.context.archive_budget
        self._figures = leader.archive.figures
        self._planner = MergePlanner(leader, compacted=compacted)
        self._purges = Purges(leader)
        # The old slices and the new object are in memory together. Larger objects are streamed.
        self._built_bytes = leader.settings.archive_object_bytes // 2
        self._is_first_pass = True
        self._overdue_slices = 0
        self._old_from_ms = 0.0
        # These are this merger's parts of the figures.
        self._debt_bytes = self._unsettled_slices = 0

    async def run(self) -> None:
        """Do whatever is due. Raises: WoodpeckerError: try again later."""
        errors = []
        # Joins that keep failing must not keep removed messages in the store.
        for step in (self._merge, self._purge, self._move, self._join_old):
            try:
                await step()
            except WoodpeckerError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    async def _merge(self) -> None:
        planner, before, overdue = self._planner, self._overdue_slices, 0
        try:
            jobs = await planner.fresh_jobs()
            self._add_unsettled(planner.unsettled_slices - self._unsettled_slices)
            self._add_debt(-self._debt_bytes)
            left = await self._carry_out(jobs)
            overdue = sum(len(job.old) for job in left if not self._is_old(job))
        finally:
            self._overdue_slices = overdue
            if not self._compacted:
                self._figures.is_merging_behind = slowing.is_merging_behind(before, overdue)

    async def _move(self) -> None:
        await self._carry_out(await self._planner.moves())

    async def _purge(self) -> None:
        leader, fold, pace = self._leader, self._leader.sequencer.fold, self._pace(Work.MERGING)
        is_inherited, self._is_first_pass = self._is_first_pass, False
        until_ms = leader.runtime.monotonic_ms() + leader.settings.archive_interval_ms
        refusal: NotWritten | None = None
        for number, vcid in enumerate(self._purges.channels(self._planner.owns), 1):
            start = self._purges.look(vcid, is_inherited=is_inherited)
            if start is not None and leader.runtime.monotonic_ms() < until_ms:
                slice_, policy = fold.archives[vcid].slices[0], fold.policies.of(vcid)
                try:
                    async with self._streaming(slice_.size_bytes):
                        await self._purges.purge(vcid, slice_, start, policy, pace)
                except Abandoned:
                    self._purges.note_abandoned(vcid, start)
                except NotWritten as error:
                    # The disk may still have room for the smaller slices of other channels.
                    refusal = error
            if number % STEP_SLICES == 0:
                await leader.runtime.sleep_ms(0)
        if refusal is not None:
            raise refusal

    async def _join_old(self) -> None:
        """Work on the backlog, one object at a time in the whole node."""
        planner, runtime, budget = self._planner, self._leader.runtime, self._budget
        if not planner.backlog:
            return
        self._figures.old_slices = sum(old_range.slices for old_range in planner.backlog.values())
        if budget.joining_old.locked() or runtime.monotonic_ms() < self._old_from_ms:
            return
        began_ms, interval_ms = runtime.monotonic_ms(), self._leader.settings.archive_interval_ms
        async with budget.joining_old:
            # In the order of time, the slices that share an object leave it at about the same time.
            for old in sorted(planner.backlog.values(), key=attrgetter("last_tick"), reverse=True):
                for job in planner.old_jobs(old):
                    if not await self._has_room([job]):
                        return
                    if not await self._write([job], Work.JOINING_OLD):
                        planner.look_again(job.vcid)
                del planner.backlog[old.vcid, old.first_offset]
                self._figures.old_slices -= old.slices
                await runtime.sleep_ms(0)
                now_ms = runtime.monotonic_ms()
                share = budget.allowance(Work.JOINING_OLD, now_ms).share
                # A busy log has more passes, which must not give the backlog more time.
                self._old_from_ms = began_ms + (now_ms - began_ms) / share
                if self._debt_bytes or now_ms - began_ms >= share * interval_ms:
                    return

    async def _carry_out(self, jobs: list[Job]) -> list[Job]:
        """Do jobs, and return those for which there was no time."""
        leader = self._leader
        until_ms = leader.runtime.monotonic_ms() + leader.settings.archive_interval_ms
        self._add_debt(sum(job.size_bytes for job in jobs))
        jobs.sort(key=attrgetter("turn"))
        left = jobs[MOST_JOBS:]

        async def write(some: list[Job]) -> None:
            if leader.runtime.monotonic_ms() >= until_ms:
                left.extend(some)
            elif await self._has_room(some):
                done = await self._write(some, Work.MERGING)
                self._add_debt(-sum(job.size_bytes for job in some))
                self._add_unsettled(-sum(len(job.old) - 1 for job in done))
                self._figures.merged_bytes += sum(job.size_bytes for job in done)

        portions = sorted(self._portions(jobs[:MOST_JOBS]), key=lambda some: self._rank(some[0]))
        await in_pool(write, portions, pacing.MOST_MERGES)
        return left

    def _is_old(self, job: Job) -> bool:
        return job.old[-1].last_tick <= self._planner.since_tick

    def _rank(self, job: Job) -> tuple[bool, bool, int]:
        """Put fresh slices first, and among them the small ones, which gain most for their work.

        Jobs with the same turn tend to have their slices side by side, and so share their reads.
        """
        return self._is_old(job), job.is_join, job.turn

    def _portions(self, jobs: list[Job]) -> Iterator[list[Job]]:
        """Group the jobs by the objects that they will write."""
        fold, settings = self._leader.sequencer.fold, self._leader.settings
        by_vcid: dict[int, list[Job]] = {}
        sizes: Counter[int] = Counter()
        for job in jobs:
            by_vcid.setdefault(job.vcid, []).append(job)
            sizes[job.vcid] += job.size_bytes

        def kind(job: Job) -> tuple[bool, bool]:
            # A settled slice would have to move when its neighbours are joined. Merges accept that,
            # because apart from each other they would read every small slice with its own request.
            is_apart = not job.is_merge and will_be_settled(fold, job.vcid, job.old, settings)
            return job.is_join, is_apart

        for vcids in sharing_objects(fold, sizes, settings.archive_apart_bytes):
            shared = sorted((job for vcid in vcids for job in by_vcid[vcid]), key=self._rank)
            for _, alike in groupby(sorted(shared, key=kind), kind):
                yield from in_portions(list(alike), self._built_bytes)

    async def _has_room(self, jobs: Sequence[Job]) -> bool:
        """Return False if these jobs free nothing, and the disk is too full for that."""
        size_bytes, room = sum(job.size_bytes for job in jobs), self._leader.disk.room
        if not jobs[0].is_join:
            return not (jobs[0].is_merge and room.is_tight)
        largest_bytes = max(job.size_bytes for job in jobs)
        fits = may_join(room, largest_bytes, len(self._leader.sequencer.fold.archives))
        if fits and await self._leader.archive.has_spare_room(size_bytes):
            return True
        # The objects that wait for these joins would take up the disk in vain.
        self._planner.joined_bytes.clear()
        return False

    async def _write(self, jobs: Sequence[Job], work: Work) -> Sequence[Job]:
        """Write one object, and return the jobs that were recorded."""
        leader, pace, job = self._leader, self._pace(work), jobs[0]
        size_bytes = sum(other.size_bytes for other in jobs)
        if size_bytes > self._built_bytes and not (job.is_merge or job.keeps_links):
            join = Join(leader, pace, job.vcid, job.old, job.policy, is_release=job.is_release)
            try:
                async with self._streaming(size_bytes):
                    await join.run()
            except Abandoned:
                return ()
        else:
            memory = leader.context.budget.memory
            async with self._budget.merging, memory.reserve(Purpose.TIDYING, 2 * size_bytes):
                jobs = await self._build(jobs, pace)
        for slice_ in (slice_ for job in jobs if job.is_join for slice_ in job.old):
            self._planner.joined_bytes.update(dict(slice_.uses))
        if merged := sum(len(job.old) for job in jobs if len(job.old) > 1):
            leader.counts.add(names.Counter.STREAM_ARCHIVE_MERGED, merged)
        return jobs

    @asynccontextmanager
    async def _streaming(self, size_bytes: int) -> AsyncIterator[None]:
        memory = self._leader.context.budget.memory
        held_bytes = min(3 * size_bytes, pacing.stream_bytes(self._leader.settings))
        async with self._budget.streaming, memory.reserve(Purpose.TIDYING, held_bytes):
            yield

    async def _build(self, jobs: Sequence[Job], pace: ArchivePace) -> list[Job]:
        store = self._leader.archive
        found = await store.read_many(one for job in jobs if not job.keeps_links for one in job.old)
        if relinked := [one for job in jobs if job.keeps_links for one in job.old]:
            found |= await store.read_stored(relinked)
        pace.start()
        sizes = [sum(map(weight_of, job.old)) for job in jobs]
        with ExitStack() as stack:
            changes, objects = [], []
            for numbers in apart_by_size(sizes, self._leader.settings):
                objects.append(new := stack.enter_context(store.new_object()))
                for job in (jobs[number] for number in numbers):
                    missing = [slice_ for slice_ in job.old if slice_.location not in found]
                    for slice_ in missing:
                        # This ignores a slice that has expired meanwhile.
                        store.damaged.add(
                            job.vcid, slice_.location, f"{store.where(slice_)} is missing"
                        )
                    if not missing:
                        make = self._relinked if job.keeps_links else self._replacement
                        changes += await make(job, found, new, pace)
            found.clear()
            for new in objects:
                await store.write(new, pace)
            admitted = store.replace(changes, objects, {job.vcid: job.policy for job in jobs})
        locations = {replacement.old[0] for replacement in admitted}
        return [job for job in jobs if job.old[0].location in locations]

    async def _replacement(
        self,
        job: Job,
        found: Mapping[tuple[int, int], memoryview],
        new: NewObject,
        pace: ArchivePace,
    ) -> list[Replacement]:
        store, step_bytes = self._leader.archive, 0
        block_bytes = self._leader.settings.archive_block_bytes if job.is_merge else 0
        copier = BlockCopier(block_bytes, store.compression)
        for slice_ in job.old:
            where = store.where(slice_)
            try:
                for block, data in stored_blocks(found[slice_.location], slice_, where=where):
                    copier.add(data, block, where=where)
                    step_bytes += block.raw_bytes + BLOCK_COST_BYTES
                    if step_bytes >= STEP_BYTES:
                        step_bytes = 0
                        await pace.rest()
            except Corrupt as error:
                store.damaged.add(job.vcid, slice_.location, error)
                return []
        if len(job.old) == 1:
            made = new.add_copy(job.vcid, job.old[0], found[job.old[0].location])
        else:
            rows, parts = copier.finish()
            made, index = joined_slice(job.vcid, job.old, rows, new.token, new.size_bytes)
            new.add_made(job.vcid, made, [index, *parts])
        await pace.rest()
        return [Replacement(job.vcid, tuple(slice_.location for slice_ in job.old), (made,))]

    async def _relinked(
        self,
        job: Job,
        found: Mapping[tuple[int, int], memoryview],
        new: NewObject,
        pace: ArchivePace,
    ) -> list[Replacement]:
        store, joiner = self._leader.archive, LinkJoiner()
        for slice_ in job.old:
            try:
                joiner.add(slice_, found[slice_.location], where=store.where(slice_))
            except Corrupt as error:
                store.damaged.add(job.vcid, slice_.location, error)
                return []
        made = new.add_made(job.vcid, *joiner.finish(job.vcid, new.token, new.size_bytes))
        await pace.rest()
        return [Replacement(job.vcid, tuple(slice_.location for slice_ in job.old), (made,))]

    def _pace(self, work: Work) -> ArchivePace:
        return ArchivePace(self._leader.runtime, self._budget, work)

    def _add_debt(self, size_bytes: int) -> None:
        self._debt_bytes += size_bytes
        self._figures.merging.set(self._figures.merging.size_bytes + size_bytes)

    def _add_unsettled(self, slices: int) -> None:
        self._unsettled_slices += slices
        self._figures.unsettled_slices += slices
