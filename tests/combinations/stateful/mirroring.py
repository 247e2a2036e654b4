"""The steps of a mirror's copier. ``with_mirror`` puts them among the steps of a seed."""

import asyncio
from contextlib import suppress

from tests.combinations.stateful.administration import DELAYS_MS, Recreate, Restart
from tests.combinations.stateful.kafka_client import GROUP_ID
from tests.combinations.stateful.reference import MARKER, Channel, Entry, Policy, require_equal
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import NAME
from tests.unit.streaming import mirror_kit

from woodpecker.errors import Conflict
from woodpecker.streaming.codec.kafka_records import TRANSACTIONAL, Record

ZSTD = 4


def _copier(trial):
    return mirror_kit.Copier(trial.client, NAME)


async def with_crash(trial, work, after_ms):
    call = asyncio.ensure_future(work)
    if after_ms:
        trial.was_interrupted = True
        await asyncio.sleep(after_ms / 1000)
        await Restart().run(trial)
    await call


class Mirror(Recreate):
    """Replaces the channel with an empty mirror."""

    weight = 0

    async def create(self, trial):
        age_s = trial.setup.retention_age_s
        mode = trial.setup.mode
        await _copier(trial).create(
            partitions=self.partitions,
            own_log=trial.setup.own_log,
            retention_age_s=age_s or None,
            attributes=(("kafka.woodpecker.mode", mode),) if mode else (),
        )
        trial.old_handle = await trial.handle()
        trial.reference = Channel(self.partitions, Policy(retention_age_s=age_s))
        trial.reference.is_mirrored = True


class Copy(Step):
    """Each word of ``shape`` is a batch of the source. An x is a message, and a dot is a gap."""

    weight = 0

    shape: str = one_of("xxx", "x", "..", ".. xx .", "x..x", "..xx", "xx..", ".x. . .x.x. x")
    partition: int = one_of(0, -1, 1)
    keys: str = one_of("a", "ab", "bcd", "")
    attributes: int = one_of(0, ZSTD | TRANSACTIONAL)
    copiers: int = one_of(1, 2)
    crash_after_ms: int = one_of(*[0] * 40, *DELAYS_MS)

    async def run(self, trial):
        reference, copier = trial.reference, _copier(trial)
        partition = reference.partition(self.partition)
        units = [self._entries(trial, word) for word in self.shape.split()]
        batches, end = [], partition.end
        now_ms = trial.cluster.application.runtime.now_us() // 1000
        for unit in units:
            records = [Record(at, now_ms, e.key, e.value) for at, e in enumerate(unit) if e.value]
            if records:
                batches.append(mirror_kit.source_batch(end, len(unit), records, self.attributes))
            end += len(unit)

        async def copy():
            state = await copier.append(partition.end, end, *batches, partition=partition.number)
            while state.is_mirrored and state.end < end:
                state = await copier.append(state.end, end, *batches, partition=partition.number)
            require_equal(state.is_mirrored, reference.is_mirrored, "the state of the mirror")

        copies = asyncio.gather(*(copy() for _ in range(self.copiers)))
        await with_crash(trial, copies, self.crash_after_ms)
        for unit in units if reference.is_mirrored else ():
            reference.append(partition, unit, trial.now_s, as_unit=True)

    def _entries(self, trial, word):
        messages = iter(trial.new_entries(word.count("x"), self.keys))
        return [
            next(messages) if sign == "x" else Entry(state=MARKER, sent_s=trial.now_s)
            for sign in word
        ]


class CopyStart(Step):
    """The source has removed all but its last offsets."""

    weight = 0

    partition: int = one_of(0, -1)
    keep: int = one_of(0, 1, 2, 4, 9)

    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        start, end = max(0, partition.end - self.keep), partition.end
        await _copier(trial).append(end, end, start=start, partition=partition.number)
        if trial.reference.is_mirrored:
            trial.reference.cut(partition, start, "DeleteRecords")


class CopyOffset(Step):
    """The group commits in the source."""

    weight = 0

    partition: int = one_of(0, -1)
    lag: int = one_of(0, 1, 4)

    async def run(self, trial):
        reference = trial.reference
        partition = reference.partition(self.partition)
        offset = max(0, partition.end - self.lag)
        copier = _copier(trial)
        seen = await copier.mirrors.group(GROUP_ID, await copier.parts())
        require_equal(seen.has_moved, reference.has_group_moved, "whether the group has moved")
        found = await copier.commit(GROUP_ID, offset, partition=partition.number, seen=seen)
        if reference.is_mirrored and not partition.has_own_offset:
            partition.group_offset = offset
        require_equal(found, partition.group_offset, "the copied offset")


class Promote(Step):
    weight = 0

    crash_after_ms: int = one_of(*[0] * 10, *DELAYS_MS)

    async def run(self, trial):
        ends = [one.end for one in trial.reference.partitions]
        await with_crash(trial, _copier(trial).promote(ends), self.crash_after_ms)
        for partition in trial.reference.partitions if trial.reference.is_mirrored else ():
            partition.promoted_at = partition.end
        trial.reference.is_mirrored = False


class Revert(Step):
    """Makes the channel a mirror again, which must fail if it was written to."""

    weight = 0

    crash_after_ms: int = one_of(*[0] * 10, *DELAYS_MS)

    async def run(self, trial):
        reference, copier = trial.reference, _copier(trial)
        is_unwritten = all(one.end == one.promoted_at for one in reference.partitions)
        expected = reference.is_mirrored or is_unwritten
        with suppress(Conflict):
            await with_crash(trial, copier.revert(), self.crash_after_ms)
        # Retention was in force up to now.
        reference.mark_removable(trial.now_s)
        reference.is_mirrored = expected
        for state in await copier.states():
            require_equal(state.is_mirrored, expected, "the state after a revert")


def with_mirror(kinds, rng):
    """Return kinds of steps that begin with a mirror, and may promote it and revert that."""
    until = rng.randrange(len(kinds) // 3, len(kinds) * 3 // 2)
    found = [Mirror]
    for kind in kinds[:until]:
        is_replaced = rng.random() < (0.8 if hasattr(kind.run, "writes") else 0.15)
        found.append(rng.choice([*[Copy] * 6, CopyStart, CopyOffset]) if is_replaced else kind)
    for _ in range(rng.randrange(3)):
        at = rng.randrange(1, len(found))
        # Only one step in three may write, so that most promotions can be reverted.
        between = [one for one in found[at : at + 3] if rng.random() < 1 / 3 or _is_quiet(one)]
        found[at : at + 3] = [Promote, *between, Revert, Copy]
    if until < len(kinds):
        found += [Promote, Copy, CopyOffset, *kinds[until:]]
    return found


def _is_quiet(kind):
    return not hasattr(kind.run, "writes")
