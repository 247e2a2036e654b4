"""The steps of replicas. ``with_replicas`` puts them among the steps of a seed."""

import pickle
from contextlib import AsyncExitStack, suppress

from tests.combinations.stateful.administration import Restore, expect_trim
from tests.combinations.stateful.consumers import PATIENCE_S
from tests.combinations.stateful.reference import COMMITTED, Row, Subscription, require
from tests.combinations.stateful.sending import Broadcast
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import REPLICA

import woodpecker as wp

RUNNING, SNAPSHOTS = "replica", "snapshots"


class State:
    """All rows that a replica has applied, in their order, and whether each was a barrier."""

    def __init__(self, trial):
        self.applied, self.was_loaded = [], False
        self.bookmark = self.vcid = None
        self._trial, self._reference = trial, trial.reference

    def apply(self, messages):
        for one in messages:
            is_barrier = bool(one.broadcast and one.broadcast.is_barrier)
            require(len(messages) == 1 or not is_barrier, "a barrier is not alone", messages)
            self.applied.append((Row.of(one), is_barrier))
        self.bookmark = messages.bookmark

    def save(self, file):
        pickle.dump(self.applied, file)

    def load(self, file):
        self.applied, self.was_loaded, self.bookmark = pickle.load(file), True, None

    def checkpoint(self, path):
        (path / "rows").write_bytes(pickle.dumps(self.applied))

    def restore(self, path):
        with (path / "rows").open("rb") as file:
            self.load(file)

    def _committed(self):
        partitions = self._reference.partitions
        return [one for part in partitions for one in part.entries if one.state == COMMITTED]

    def entries_of(self, rows):
        return [one for one in self._committed() if one.row in rows]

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


def _opening(state, handle, resume=None, **options):
    functions = {"load": state.load, "restore": state.restore}
    return handle.replica(state.apply, name=REPLICA, resume=resume, **functions, **options)


async def _open(trial, stack, state, handle, **options):
    """Return a replica that has caught up, or None if it has a reason to refuse."""
    try:
        return await stack.enter_async_context(_opening(state, handle, **options))
    except wp.OutOfRange as error:
        await trial.observe()
        may_refuse = trial.reference.may_be_beyond_snapshot()
        require(may_refuse, "a replica that missed nothing is refused", error)
        trial.coverage["replicas out of range"] += 1
        return None


async def _resume(trial, stack, state, handle, **options):
    """Continue the last saver's state, or empty it again if the replica refuses that."""
    if (last := trial.last_state) is None or last.bookmark is None:
        return None
    state.applied, state.bookmark = [*last.applied], last.bookmark
    try:
        opening = _opening(state, handle, resume=last.bookmark, **options)
        replica = await stack.enter_async_context(opening)
    except (wp.OutOfRange, wp.InvalidRequest) as error:
        is_foreign = isinstance(error, wp.InvalidRequest)
        require(not is_foreign or last.vcid != handle.vcid, "a bookmark is refused", error)
        require(state.applied == last.applied, "a refused state was changed", state.applied)
        state.applied, state.bookmark = [], None
        return None
    trial.coverage["resumed replicas"] += not state.was_loaded
    return replica


class Replicate(Step):
    """A replica starts from the newest snapshot or the last state, saves, and may trim."""

    weight = 0

    trim: bool = one_of(False, True)
    old_handle: bool = one_of(False, True)
    resumes: bool = one_of(False, True)
    in_files: bool = one_of(False, False, True)
    in_log: bool = one_of(False, False, True)

    async def run(self, trial):
        reference, state = trial.reference, State(trial)
        # A replica would wait for the transaction's end.
        if reference.has_open_transaction:
            return
        handle, trim = await trial.handle(old=self.old_handle), self.trim
        trim &= not reference.is_mirrored
        await trial.observe()
        async with AsyncExitStack() as stack:
            options = {"checkpoint": state.checkpoint} if self.in_files else {"save": state.save}
            options |= {"keep_snapshots": 1, "trim": trim}
            if self.in_log:
                store = await stack.enter_async_context(trial.cluster.store())
                options["snapshots"] = await store.create_log(SNAPSHOTS, exist_ok=True)
            replica = self.resumes and await _resume(trial, stack, state, handle, **options)
            if not (replica := replica or await _open(trial, stack, state, handle, **options)):
                return
            found = state.check_whole()
            await replica.snapshot()
        trial.mark_removable()
        trial.coverage["replicas from a snapshot"] += state.was_loaded
        trial.last_state, state.vcid = state, handle.vcid
        reference.snapshot_rows = {one.row for one in found}
        passed = {one for part in reference.partitions for one in part.entries}
        acked = {one for one in passed if one.state == COMMITTED}
        reference.subscriptions[REPLICA] = Subscription(acked=acked, is_replica=True)
        if trim:
            expect_trim(trial, {one.number: one.end for one in reference.partitions}, hold=True)
            for partition in reference.partitions:
                partition.given_up = partition.end
        await trial.observe()


class LookBack(Step):
    """A replica that ends at the last saver's bookmark has nothing that this one lacked."""

    weight = 0

    async def run(self, trial):
        last, state, handle = trial.last_state, State(trial), await trial.handle()
        if last is None or last.bookmark is None or last.vcid != handle.vcid:
            return
        # Its history may have been trimmed, compacted or cut off.
        with suppress(wp.OutOfRange):
            async with _opening(state, handle, until=last.bookmark):
                state.check()
            later = [one for one in state.applied if one not in last.applied]
            require(not later, "a replica has passed its end", later)
            trial.mark_removable()
            lacking = {row for row, _ in last.applied} - {row for row, _ in state.applied}
            missed = [one for one in state.entries_of(lacking) if not one.may_be_compacted]
            require(not missed, "a replica stops before its end", missed)
            trial.coverage["replicas of the past"] += 1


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
    added = Replicate, KeepReplicating, Broadcast, Restore, LookBack
    for kind in rng.choices(added, (10, 3, 5, 1, 4), k=rng.choice((4, 8, 14))):
        found.insert(rng.randrange(1, len(found) + 1), kind)
    return [*found[:1], Replicate, *found[1:], StopReplicating, Replicate]
