"""Finds the channels that are due for compaction, and records what their compactions produce."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, aclosing
from dataclasses import field

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt
from woodpecker.log.rules.disk_space import TIGHT_DIRTY_RATIO
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.core.archive.compaction import (
    NEVER,
    Due,
    most_keys,
    tables_bytes,
    what_is_due,
)
from woodpecker.streaming.core.archive.expiry import cut_after
from woodpecker.streaming.core.archive.records import Policy, Replacement, Slice
from woodpecker.streaming.core.archive.rules import MOST_SLICES
from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.core.removal import Removal
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.archive.compaction import (
    Cleaned,
    CompactionPass,
    Damaged,
    tombstone_limit,
)
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.store import NewObject, in_portions
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import offset_at
from woodpecker.streaming.node.read.message_holds import limit_for, load_holds

CHANNELS_A_TURN = 50


@dataclass(frozen=True, slots=True)
class Job:
    """The slices of one channel that are to be rewritten."""

    vcid: int
    policy: Policy
    due: Due
    held_from: tuple[int, int]  # the position from which older values were held when it was made

    @property
    def size_bytes(self) -> int:
        return sum(slice_.size_bytes for slice_ in self.due.to_read)


def room_for(leader: PchannelLeader, jobs: list[Job], wanted_keys: int) -> tuple[int, int]:
    """Return how many keys each job may map, and the memory for them and the slices held."""
    settings = leader.settings
    largest_bytes = max(
        max(slice_.size_bytes, slice_.content_bytes) for job in jobs for slice_ in job.due.to_read
    )
    held_bytes = min(sum(job.size_bytes for job in jobs), settings.archive_object_bytes)
    slices_bytes = 2 * max(held_bytes, largest_bytes // MOST_SLICES)
    keys = min(
        wanted_keys,
        settings.compaction_max_keys,
        most_keys(part_bytes(settings.budget_bytes, Purpose.TIDYING), slices_bytes),
    )
    return keys, tables_bytes(keys) + slices_bytes


def passes_hold(leader: PchannelLeader, job: Job) -> bool:
    """Whether somebody needs older values that a job may remove. The hold may be new [C1420]."""
    limit = limit_for(leader, job.vcid, Removal.OLD_VALUES)
    end = min(job.held_from, cut_after(job.due.to_read[-1]).removed_end)
    return bool(job.due.dirty) and limit.keeps(end, job.due.end_offset)


class Compactor:
    """Compacts the channels of one leader. It must not run at the same time as merging."""

    def __init__(self, leader: PchannelLeader, pace: ArchivePace) -> None:
        self._leader = leader
        self._pace = pace
        self._held: dict[
            int, tuple[tuple[int, int], int]
        ] = {}  # a position and its offset, by vcid

    async def run(self) -> None:
        """Compact whatever is due. Raises: WoodpeckerError: try again later."""
        leader = self._leader
        # Small channels share their reads and their new object, because each request is billed.
        most_bytes = leader.settings.archive_object_bytes // 2
        due, debt = await self._jobs(), leader.archive.figures.compacting
        debt.set(sum(job.size_bytes for job in due))
        for jobs in in_portions(due, most_bytes):
            wanted = max(sum(slice_.messages for slice_ in job.due.dirty) for job in jobs)
            keys, memory_bytes = room_for(leader, jobs, wanted)
            async with (
                leader.context.archive_budget.tidying,
                leader.context.budget.memory.reserve(Purpose.TIDYING, memory_bytes),
            ):
                loaded: Mapping[tuple[int, int], memoryview] = {}
                if sum(job.size_bytes for job in jobs) <= most_bytes:
                    slices = (slice_ for job in jobs for slice_ in job.due.to_read)
                    loaded = await leader.archive.read_many(slices)
                with Output(leader, self._pace) as output:
                    for job in jobs:
                        await self._compact(job, keys, loaded, output)
                    await output.flush()
            # What has become due meanwhile counts too, or the pace would drop while it piles up.
            debt.set(sum(job.size_bytes for job in await self._jobs()))

    async def _jobs(self) -> list[Job]:
        sequencer, jobs = self._leader.sequencer, []
        self._held = {
            vcid: at for vcid, at in self._held.items() if vcid in sequencer.fold.policies
        }
        self._pace.start()
        for number, (vcid, policy) in enumerate(list(sequencer.fold.policies.compacted.items()), 1):
            job = await self._job(vcid, policy)
            if job is not None and not self._leader.archive.damaged.any_of(job.due.to_read):
                jobs.append(job)
            if number % CHANNELS_A_TURN == 0:
                await self._pace.rest()
        return sorted(jobs, key=lambda job: job.size_bytes)

    async def _job(self, vcid: int, policy: Policy) -> Job | None:
        leader, pressed = self._leader, policy
        archives, now_us = leader.sequencer.fold.archives, leader.sequencer.age_clock_us
        if leader.disk.room.is_tight and policy.min_dirty_ratio > TIGHT_DIRTY_RATIO:
            pressed = structs.replace(policy, min_dirty_ratio=TIGHT_DIRTY_RATIO)
        # Loading the holds may cost a request, which an idle channel must not cause.
        if what_is_due(archives.of(vcid), pressed, now_us) is None:
            return None
        await load_holds(leader, vcid)
        limit = limit_for(leader, vcid, Removal.OLD_VALUES)
        end_offset = min(limit.offset, await self._offset_at(vcid, limit.position))
        tombstones = tombstone_limit(leader, vcid)
        due = what_is_due(archives.of(vcid), pressed, now_us, tombstones, end_offset)
        return None if due is None else Job(vcid, policy, due, limit.position)

    async def _offset_at(self, vcid: int, position: tuple[int, int]) -> int:
        """Return the offset of a hold's position, but at most the end of the archive."""
        archive = self._leader.sequencer.fold.archives.of(vcid)
        if (number := archive.at_seq(position[0])) == len(archive.slices):
            return archive.end_offset
        known = self._held.get(vcid)
        if known is None or known[0] != position:
            try:
                offset = await offset_at(self._leader, vcid, Position(*position))
            except StaleMetadata:
                raise
            except Corrupt:
                offset = archive.slices[number].first_offset
            known = self._held[vcid] = position, offset
        return known[1]

    async def _compact(
        self, job: Job, keys: int, loaded: Mapping[tuple[int, int], memoryview], output: Output
    ) -> None:
        self._pace.start()
        compaction = CompactionPass(self._leader, self._pace, job.vcid, job.policy, loaded)
        try:
            async with aclosing(compaction.run(job.due, keys)) as results:
                async for cleaned in results:
                    output.add(job, cleaned, min(compaction.clean_offset, cleaned.old.end_offset))
                    if not cleaned.is_last:
                        await output.make_room()
                    # After a refusal, older values would outlive the tombstones in later slices.
                    elif output.is_full and job.vcid in await output.flush():
                        return
                    self._pace.start()
        except Damaged as error:
            self._leader.archive.damaged.add(job.vcid, error.location, error)


@dataclass(slots=True)
class _Pending:
    """The results for one channel that are not recorded yet.

    Attributes:
        slices: for each old slice its successors, and whether each gets a new time.
        pieces: the same for a slice that is not finished. They are never recorded.
        tombstones_ends: for each old slice, where the last tombstone that it loses ends.
    """

    job: Job
    clean_offset: int = 0
    slices: dict[tuple[int, int], list[tuple[Slice, bool]]] = field(default_factory=dict)
    pieces: list[tuple[Slice, bool]] = field(default_factory=list)
    tombstones_ends: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)

    def runs_in(self, listed: Iterable[Slice]) -> Iterator[list[Slice]]:
        """Yield the changed slices in adjacent runs, each of whose successors fit into a record."""
        run: list[Slice] = []
        count = 0
        for old in listed:
            made = self.slices.get(old.location)
            if run and (made is None or count + len(made) > MOST_SLICES):
                yield run
                run, count = [], 0
            if made is not None:
                run.append(old)
                count += len(made)
        if run:
            yield run


class Output(ExitStack):
    """Collects the results of compactions in objects, and records them channel by channel."""

    def __init__(self, leader: PchannelLeader, pace: ArchivePace) -> None:
        super().__init__()
        self._pace = pace
        self.is_full = False
        self._leader = leader
        self._new = self.enter_context(leader.archive.new_object())
        self._written: list[NewObject] = []
        self._pending: dict[int, _Pending] = {}

    def add(self, job: Job, cleaned: Cleaned, clean_offset: int) -> None:
        """Take the result for the channel's next slice or piece."""
        old, writer = cleaned.old, cleaned.writer
        pending = self._pending.setdefault(job.vcid, _Pending(job))
        made = old if writer is None else self._new.add(writer) if writer.size_bytes else None
        if made is not None:
            tombstones_us = old.tombstones_us if cleaned.has_old_tombstones else NEVER
            made = structs.replace(
                made, tombstones_us=tombstones_us, has_unreadable=cleaned.has_unreadable
            )
            pending.pieces.append((made, cleaned.has_new_tombstones))
        if not cleaned.is_last:
            return
        if pending.pieces != [(old, False)]:
            pending.slices[old.location] = pending.pieces
            pending.tombstones_ends[old.location] = cleaned.tombstones_end
        pending.clean_offset, pending.pieces = clean_offset, []
        most_bytes = self._leader.settings.archive_object_bytes // 2
        size_bytes = sum(obj.size_bytes for obj in (*self._written, self._new))
        self.is_full = size_bytes >= most_bytes or len(pending.slices) >= MOST_SLICES

    async def make_room(self) -> None:
        """Between two pieces, write the object if it is large enough, but record nothing."""
        # Pieces are nearly half an object, so a higher limit would keep two of them in memory.
        if self._new.size_bytes >= self._leader.settings.archive_object_bytes // 4:
            await self._leader.archive.write(self._new, self._pace)
            self._written.append(self._new)
            self._new = self.enter_context(self._leader.archive.new_object())

    async def flush(self) -> set[int]:
        """Write the object, sequence the replacements, and return the vcids that were refused."""
        store, pending = self._leader.archive, self._pending
        await store.write(self._new, self._pace)
        # Only listed slices are named, so the policy alone decides, and it admits either all of a
        # channel's replacements or none [C62].
        held = {vcid for vcid, waiting in pending.items() if passes_hold(self._leader, waiting.job)}
        changes = [one for vcid in pending if vcid not in held for one in self._replacements(vcid)]
        policies = {vcid: waiting.job.policy for vcid, waiting in pending.items()}
        admitted = store.replace(changes, [*self._written, self._new], policies)
        self.close()
        self._new = self.enter_context(store.new_object())
        self._pending, self._written, self.is_full = {}, [], False
        return held | ({change.vcid for change in changes} - {change.vcid for change in admitted})

    def _replacements(self, vcid: int) -> Iterator[Replacement]:
        """Yield one for each run of adjacent slices, leaving out those that have expired."""
        sequencer, pending = self._leader.sequencer, self._pending[vcid]
        archive = sequencer.fold.archives.of(vcid)
        clean_offset = archive.clean_offset
        for run in pending.runs_in(archive.slices):
            made = tuple(
                structs.replace(slice_, tombstones_us=sequencer.clock_us) if is_new else slice_
                for old in run
                for slice_, is_new in pending.slices[old.location]
            )
            # They may go into several records, of which a crash can leave only the first.
            clean_offset = min(pending.clean_offset, run[-1].end_offset)
            locations = tuple(old.location for old in run)
            tombstones_end = max(pending.tombstones_ends[location] for location in locations)
            yield Replacement(vcid, locations, made, clean_offset, tombstones_end)
        if clean_offset < pending.clean_offset:
            yield Replacement(vcid, (), (), pending.clean_offset)
