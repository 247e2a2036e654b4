"""The steps of replicas. ``with_replicas`` puts them among the steps of a seed."""

from __future__ import annotations

import pickle
from contextlib import AsyncExitStack, suppress

from tests.combinations.stateful.administration import Restore, expect_trim
from tests.combinations.stateful.consumers import PATIENCE_S
from tests.combinations.stateful.reference import COMMITTED, Row, Subscription, require
from tests.combinations.stateful.sending import Broadcast
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import SNAPSHOTS

import woodpecker as wp

RUNNING = "replica"


class State:
    """All rows that a replica has applied, in their order, and whether each was a barrier."""

    def __init__(self, trial):
        self.applied, self.was_loaded = [], False
        self._trial, self._reference = trial, trial.reference

    def apply(self, messages):
        for one in messages:
            is_barrier = bool(one.broadcast and one.broadcast.is_barrier)
            require(len(messages) == 1 or not is_barrier, "a barrier is not alone", messages)
            self.applied.append((Row.of(one), is_barrier))

    def save(self, file):
        pickle.dump(self.applied, file)

    def load(self, file):
        self.applied, self.was_loaded = pickle.load(file), True

    def _committed(self):
        partitions = self._reference.partitions
        return [one for part in partitions for one in part.entries if one.state == COMMITTED]

    def check(self):
        """Check what it has, and return those entries. A barrier stands for all its copies."""
        committed, found, ends = self._committed(), set(), {}
        for row, is_barrier in self.applied:
            entries = [one for one in committed if (one.row, one.is_barrier) == (row, is_barrier)]
            require(entries, "a replica has a message that was not sent", row)
            for one in [e for e in committed if e.value == row.value] if is_barrier else entries:
                is_next = one.offset >= ends.get(one.partition, 0)
                require(is_next, "a replica has a message twice or too late", one)
                ends[one.partition] = one.offset + 1
                found.add(one)
        return found

    def check_whole(self):
        found = self.check()
        self._trial.mark_removable()
        lacking = [one for one in self._committed() if one not in found]
        missed = [one for one in lacking if not one.may_be_compacted]
        require(not missed, "a replica misses messages", missed)
        # Without its tombstone, a deleted key would stay in the state.
        for gone in (one for one in lacking if one.value is None):
            same = [e for e in found if (e.partition, e.key) == (gone.partition, gone.key)]
            newest = max(same, key=lambda one: one.offset, default=gone)
            is_settled = newest.offset > gone.offset or newest.value is None
            require(is_settled, "a replica misses a tombstone", gone)
        self._trial.coverage["barriers in replicas"] += sum(one for _, one in self.applied)
        return found


async def _open(trial, stack, state, handle, **options):
    """Return a replica that has caught up, or None if it has a reason to refuse."""
    reference = trial.reference
    store = await stack.enter_async_context(trial.cluster.store())
    log = await store.create_log(SNAPSHOTS, exist_ok=True)
    options |= {"load": state.load, "snapshots": log, "name": f"state-{reference.number}"}
    try:
        return await stack.enter_async_context(handle.replica(state.apply, **options))
    except wp.OutOfRange as error:
        await trial.observe()
        may_refuse = reference.may_be_beyond_snapshot(handle.vcid)
        require(may_refuse, "a replica that missed nothing is refused", error)
        trial.coverage["replicas out of range"] += 1
        return None


class Replicate(Step):
    """A new replica starts from the newest snapshot, saves its state, and may trim."""

    weight = 0

    trim: bool = one_of(False, True)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        reference, state = trial.reference, State(trial)
        # A replica would wait for the transaction's end.
        if reference.has_open_transaction:
            return
        handle, trim = await trial.handle(old=self.old_handle), self.trim
        trim &= not reference.is_mirrored
        await trial.observe()
        async with AsyncExitStack() as stack:
            options = {"save": state.save, "keep_snapshots": 1, "trim": trim}
            if (replica := await _open(trial, stack, state, handle, **options)) is None:
                return
            found = state.check_whole()
            await replica.snapshot()
        trial.mark_removable()
        trial.coverage["replicas from a snapshot"] += state.was_loaded
        reference.snapshot_rows = {handle.vcid: {one.row for one in found}}
        passed = {one for part in reference.partitions for one in part.entries}
        name = f"replica.state-{reference.number}@{SNAPSHOTS}"
        acked = {one for one in passed if one.state == COMMITTED}
        reference.subscriptions[name] = Subscription(acked=acked)
        if trim:
            expect_trim(trial, {one.number: one.end for one in reference.partitions}, hold=True)
        await trial.observe()


class RunningReplica:
    """Stands among the running consumers, so its state must be whole after each step."""

    def __init__(self, trial, stack, state, replica):
        self._trial, self._stack, self._state, self._replica = trial, stack, state, replica

    def check_deliveries(self):
        self._state.check()

    async def catch_up(self):
        if self._trial.reference.has_open_transaction:
            self._state.check()
        else:
            await self._replica.catch_up(timeout_s=PATIENCE_S)
            self._state.check_whole()

    async def close(self):
        # A step that deletes the channel stops the replica only afterwards.
        with suppress(wp.NotFound):
            await self._stack.aclose()


class KeepReplicating(Step):
    """A replica that saves nothing starts, and keeps running during the later steps."""

    weight = 0

    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        await trial.stop_consumer(RUNNING)
        if trial.reference.has_open_transaction:
            return
        stack, state = AsyncExitStack(), State(trial)
        if replica := await _open(trial, stack, state, await trial.handle(old=self.old_handle)):
            trial.running[RUNNING] = RunningReplica(trial, stack, state, replica)
        else:
            await stack.aclose()


class StopReplicating(Step):
    weight = 0

    async def run(self, trial):
        await trial.stop_consumer(RUNNING)


def with_replicas(kinds, rng):
    """Return the kinds of steps with replicas among them. The first one finds the channel whole."""
    found = list(kinds)
    added = Replicate, KeepReplicating, Broadcast, Restore
    for kind in rng.choices(added, (10, 3, 5, 1), k=rng.choice((4, 8, 14))):
        found.insert(rng.randrange(1, len(found) + 1), kind)
    return [*found[:1], Replicate, *found[1:], StopReplicating, Replicate]
