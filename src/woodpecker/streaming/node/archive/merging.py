"""Merges small slices, and moves the live slices out of objects that are largely dead."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol, TypeVar

from msgspec import structs

from woodpecker.errors import Corrupt
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.observability import names
from woodpecker.streaming.codec.slices import check_block, decode_block, stored_blocks
from woodpecker.streaming.core.archive.merging import is_worth_rewriting, merges_of, sharing_objects
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import Replacement, Slice
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.store import NewObject
from woodpecker.streaming.node.leader import PchannelLeader


@dataclass(frozen=True, slots=True)
class _Job:
    """Adjacent slices that become one. A single slice is moved unchanged."""

    vcid: int
    old: tuple[Slice, ...]

    @property
    def size_bytes(self) -> int:
        return sum(one.size_bytes for one in self.old)


def _size_class(job: _Job) -> int:
    """Order jobs so that small slices come first, which gain most for the least work.

    The classes are wide, so that the slices of one object still tend to be read together.
    """
    return (job.size_bytes // len(job.old)).bit_length() // 4


class Merger:
    """Carries out the rules of ``core/archive/merging.py`` for one leader."""

    def __init__(self, leader: PchannelLeader, *, compacted: bool) -> None:
        self._leader = leader
        self._compacted = compacted
        self._pace = ArchivePace(leader.runtime, leader.context.archive_budget, Work.MERGING)
        # For each channel, the slices in which nothing was left to merge.
        self._settled: dict[int, tuple[Slice, ...]] = {}

    async def run(self) -> None:
        """Merge and rewrite whatever is due. Raises: WoodpeckerError: try again later."""
        await self._carry_out(await self._merges(), other_debt_bytes=0)
        left_bytes = self._leader.archive.figures.merging.size_bytes
        await self._carry_out(await self._moves(), other_debt_bytes=left_bytes)

    def _is_own(self, vcid: int) -> bool:
        return self._leader.sequencer.fold.policies.of(vcid).compact == self._compacted

    async def _merges(self) -> list[_Job]:
        fold, jobs, settled = self._leader.sequencer.fold, [], {}
        self._pace.start()
        for vcid, archive in list(fold.archives.items()):
            found = []
            if self._settled.get(vcid) is not archive.slices:
                found = [_Job(vcid, old) for old in merges_of(fold, vcid, self._leader.settings)]
                await self._pace.rest()
            if not found:
                settled[vcid] = archive.slices
            jobs += found
        self._settled = settled
        return jobs

    async def _moves(self) -> list[_Job]:
        leader, fold = self._leader, self._leader.sequencer.fold
        now_us = leader.sequencer.clock_us
        due = {
            token
            for token, stored in fold.archive_objects.items()
            if stored.dead_tick and is_worth_rewriting(stored, now_us, leader.settings)
        }
        jobs: list[_Job] = []
        self._pace.start()
        for vcid, archive in list(fold.archives.items()) if due else ():
            jobs += [_Job(vcid, (one,)) for one in archive.slices if one.token in due]
            await self._pace.rest()
        return jobs

    async def _carry_out(self, jobs: list[_Job], *, other_debt_bytes: int) -> None:
        """Work for at most an interval, so that a backlog does not hold up the other tidying."""
        leader, debt = self._leader, self._leader.archive.figures.merging
        until_ms = leader.runtime.monotonic_ms() + leader.settings.archive_interval_ms
        portions = sorted(self._portions(jobs), key=lambda some: _size_class(some[0]))
        debt.set(other_debt_bytes + sum(job.size_bytes for some in portions for job in some))
        for some in portions:
            size_bytes = sum(job.size_bytes for job in some)
            async with (
                leader.context.archive_budget.merging,
                leader.context.budget.memory.reserve(Purpose.TIDYING, 2 * size_bytes),
            ):
                await self._write_object(some)
            debt.pay(size_bytes)
            if leader.runtime.monotonic_ms() >= until_ms:
                return

    def _portions(self, jobs: list[_Job]) -> Iterator[list[_Job]]:
        """Group the jobs by the objects that they will write."""
        leader = self._leader
        by_vcid: dict[int, list[_Job]] = {}
        sizes: Counter[int] = Counter()
        for job in jobs:
            if self._is_own(job.vcid) and not leader.archive.damaged.any_of(job.old):
                by_vcid.setdefault(job.vcid, []).append(job)
                sizes[job.vcid] += job.size_bytes
        fold, settings = leader.sequencer.fold, leader.settings
        for vcids in sharing_objects(fold, sizes, settings.archive_apart_bytes):
            shared = sorted((job for vcid in vcids for job in by_vcid[vcid]), key=_size_class)
            # The old slices and the new object are in memory together.
            yield from in_portions(shared, settings.archive_object_bytes // 2)

    async def _write_object(self, jobs: Sequence[_Job]) -> None:
        store, fold = self._leader.archive, self._leader.sequencer.fold
        jobs = [job for job in jobs if self._is_own(job.vcid)]
        policies = {job.vcid: fold.policies.of(job.vcid) for job in jobs}
        found = await store.read_many([one for job in jobs for one in job.old])
        self._pace.start()
        with store.new_object() as new:
            changes = []
            for job in jobs:
                missing = [one for one in job.old if one.place not in found]
                for one in missing:
                    # This ignores a slice that has expired meanwhile.
                    store.damaged.add(job.vcid, one.place, f"{store.where(one)} is missing")
                if not missing:
                    changes += await self._replacement(job, found, new)
            found.clear()
            await store.write(new, self._pace)
            store.replace(changes, [new], policies)
        if merged := sum(len(one.old) for one in changes if len(one.old) > 1):
            self._leader.counts.add(names.Counter.STREAM_ARCHIVE_MERGED, merged)

    async def _replacement(
        self, job: _Job, found: Mapping[tuple[int, int], memoryview], new: NewObject
    ) -> list[Replacement]:
        store = self._leader.archive
        writer = store.new_slice(job.vcid)
        for one in job.old:
            where = store.where(one)
            try:
                for block, data in stored_blocks(found[one.place], one, where=where):
                    if len(job.old) == 1:
                        check_block(data, block, where=where)
                    else:
                        for entry in decode_block(data, block, where=where):
                            writer.add(entry)
                    await self._pace.rest()
            except Corrupt as error:
                store.damaged.add(job.vcid, one.place, error)
                return []
        if len(job.old) == 1:
            made = new.add_copy(job.vcid, job.old[0], found[job.old[0].place])
        else:
            made = structs.replace(
                new.add(writer),
                tombstones_us=max(one.tombstones_us for one in job.old),
                has_unreadable=any(one.has_unreadable for one in job.old),
            )
        return [Replacement(job.vcid, tuple(one.place for one in job.old), (made,))]


class _Sized(Protocol):
    @property
    def size_bytes(self) -> int: ...


Sized = TypeVar("Sized", bound=_Sized)


def in_portions(jobs: Sequence[Sized], most_bytes: int) -> Iterator[list[Sized]]:
    """Group consecutive jobs up to a size. A larger job is a portion of its own."""
    portion: list[Sized] = []
    size_bytes = 0
    for job in jobs:
        if portion and size_bytes + job.size_bytes > most_bytes:
            yield portion
            portion, size_bytes = [], 0
        portion.append(job)
        size_bytes += job.size_bytes
    if portion:
        yield portion
