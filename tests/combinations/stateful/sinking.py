"""The steps of Iceberg sinks. ``with_sinks`` puts them among the steps of a seed."""

import asyncio
from dataclasses import dataclass, field, replace

from tests.combinations.stateful.administration import DELAYS_MS, Restore
from tests.combinations.stateful.consumers import PATIENCE_S
from tests.combinations.stateful.lake import Lake
from tests.combinations.stateful.mirroring import with_crash
from tests.combinations.stateful.reference import COMMITTED, Subscription, require
from tests.combinations.stateful.step import Step, one_of

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait

RUNNING = "sink"


def _identity(entry):
    """Tell an entry from the one that takes its offset after a restore."""
    return entry.partition, entry.offset, entry.sent_s


@dataclass(frozen=True)
class Contents:
    """What the table holds after some snapshots. The sets have identities of entries.

    Attributes:
        excused: the messages that the table lacks for a good reason.
        lost: the rows that a restore has taken from the channel, which the user has accepted.
    """

    snapshots: int = 0
    rows: frozenset = field(default_factory=frozenset)
    excused: frozenset = field(default_factory=frozenset)
    lost: frozenset = field(default_factory=frozenset)

    def lacks(self, entry):
        known = _identity(entry)
        return entry.state == COMMITTED and known not in self.rows and known not in self.excused


class Table:
    """Compares the table of the sinks with the reference.

    Attributes:
        earlier: the contents at the ends of earlier steps, to which a rollback can return.
    """

    def __init__(self, trial):
        self.lake, self.contents, self.earlier = Lake(), Contents(), []
        self.channel_number = trial.reference.number
        self._trial = trial

    @property
    def progress(self):
        return self.lake.snapshots[-1].progress if self.lake.snapshots else None

    @property
    def _entries(self):
        partitions = self._trial.reference.partitions
        return [one for partition in partitions for one in partition.entries]

    def roll_back(self, steps):
        if earlier := self.earlier[:-steps]:
            self.earlier, self.contents = earlier, earlier[-1]
            del self.lake.snapshots[self.contents.snapshots :]
            self._trial.coverage["tables rolled back"] += 1
            # A table without any position begins with what the channel still has.
            if not self.progress.places:
                self.excuse(self.missed())

    def expire(self, newest):
        """Expire all snapshots, which leaves the positions that the table had with ``newest``.

        Return the rows that a rollback has removed since then.
        """
        if not self.lake.snapshots:
            return frozenset()
        self.lake.expire()
        self._trial.coverage["tables expired"] += 1
        rows, count = self.contents.rows, len(self.lake.snapshots)
        removed = newest.rows - rows
        self.earlier = []
        self.contents = Contents(count, rows, newest.excused | removed, newest.lost)
        return removed

    def excuse(self, entries):
        excused = self.contents.excused.union(map(_identity, entries))
        self.contents = replace(self.contents, excused=excused)

    def check_new_rows(self):
        reference, rows = self._trial.reference, set(self.contents.rows)
        for snapshot in self.lake.snapshots[self.contents.snapshots :]:
            reference.table_commits.add(snapshot.progress.commit)
            for row in snapshot.rows:
                partition = reference.partitions[row.partition]
                entry = next((one for one in partition.entries if one.row == row), None)
                require(entry, "a table gets a message that was not sent", row)
                require(_identity(entry) not in rows, "a table gets a message twice", row)
                is_due = entry in partition.readable() or entry.removed_by == "compaction"
                require(is_due, "a table gets a message that is not readable", row)
                rows.add(_identity(entry))
                self._trial.coverage["rows in tables"] += 1
        self.contents = replace(self.contents, snapshots=len(self.lake.snapshots), rows=rows)

    def move_subscription(self):
        """Tell the reference that the subscription has passed all that the table has."""
        self._trial.mark_removable()
        passed = {one for one in self._entries if not self.contents.lacks(one)}
        acked = {one for one in passed if one.state == COMMITTED}
        self._trial.reference.subscriptions[self.progress.subscription] = Subscription(acked=acked)

    def missing(self):
        return [one for one in self._trial.reference.readable() if self.contents.lacks(one)]

    def lacking(self):
        return [one for one in self._entries if self.contents.lacks(one)]

    def missed(self):
        """Return the messages that the table lacks, and that compaction cannot have removed."""
        removed = [one for one in self._entries if one.removed_by and not one.may_be_compacted]
        return [one for one in removed if self.contents.lacks(one)]

    def lost(self):
        """Return the rows that a restore has newly taken from the channel."""
        kept = {_identity(one) for one in self._entries if one.state == COMMITTED}
        return self.contents.rows - self.contents.lost - kept

    def may_have_gap(self):
        """Return whether the positions may be newer than a restored backup, or below a start."""
        reference = self._trial.reference
        if self.progress and self.progress.commit not in reference.table_commits:
            return True
        # A channel that was brought back cannot always show that it has kept the newest rows.
        if self.progress and any(
            one.vcid != self._trial.old_handle.vcid for one in self.progress.places[:1]
        ):
            return True
        # Compaction may have removed a tombstone without a subscription, or behind a rollback.
        if any(one.may_be_compacted and one.row.value is None for one in self.lacking()):
            return True
        removed = (one.entries[: one.start] for one in reference.partitions)
        return any(some and _identity(some[-1]) not in self.contents.rows for some in removed)

    def settle(self):
        """Accept what the table lacks or has too much of, after that was checked."""
        self.excuse(one for one in self._entries if one.removed_by and self.contents.lacks(one))
        self.contents = replace(self.contents, lost=self.contents.lost | self.lost())
        self.earlier = [one for one in self.earlier if one.snapshots < self.contents.snapshots]
        # After an expiry, a sink refuses a table that was rolled back to another tool's snapshot.
        if not self.lake.snapshots[-1].is_foreign:
            self.earlier.append(self.contents)


async def _gap_of(copying):
    try:
        await copying
    except wp.OutOfRange as error:
        require("allow_gaps" in str(error), "a sink does not say how to pass a gap", error)
        return error
    return None


async def _table_for(trial):
    """Return the table, which is a new one if the channel has been replaced."""
    table = trial.table
    if table is not None and table.channel_number == trial.reference.number:
        return table
    if table is not None and table.progress.places:
        try:
            added = await table.lake.copy(await trial.handle())
        except wp.InvalidRequest, wp.OutOfRange:
            trial.coverage["tables of another channel"] += 1
        else:
            require(False, "a sink continues the table of another channel", added)
    trial.table = Table(trial)
    return trial.table


class Sink(Step):
    """Sinks copy what the channel holds. If they report a gap, another one passes it."""

    weight = 0

    sinks: int = one_of(1, 1, 2)
    commit_bytes: int = one_of(1 << 20, 1)
    cancel_after_ms: int = one_of(*[0] * 12, *range(5, 125, 10))
    crash_after_ms: int = one_of(*[0] * 60, *DELAYS_MS)
    loses_answers: bool = one_of(False, False, True)
    roll_back: int = one_of(0, 0, 0, 0, 1, 2)
    expire: bool = one_of(False, False, False, True)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        await trial.stop_consumer(RUNNING)
        await trial.observe()
        table = await _table_for(trial)
        newest = table.contents
        if self.roll_back:
            table.roll_back(self.roll_back)
        skipped = table.expire(newest) if self.expire else ()
        table.lake.loses_answers = self.loses_answers
        progress = table.progress
        is_new = not progress or not (
            progress.places or progress.subscription in trial.reference.subscriptions
        )
        harm = [] if is_new else [*table.missed(), *table.lost(), *skipped]
        may_have_gap = not is_new and (table.may_have_gap() or skipped)

        handle = await trial.handle(old=self.old_handle)
        gaps = []
        await with_crash(trial, self._copy(table.lake, handle, gaps), self.crash_after_ms)
        require(all(gaps) or not harm, "a sink passes a gap", harm)
        if any(gaps):
            trial.coverage["sinks out of range"] += 1
            await table.lake.copy(handle, allow_gaps=True)
            gap = await _gap_of(table.lake.copy(handle))
            require(not gap, "a sink reports a gap that was passed", gap)
        table.check_new_rows()
        table.move_subscription()
        await trial.observe()
        require(may_have_gap or not any(gaps), "a sink that missed nothing is refused", gaps)
        require(not table.missing(), "a table misses messages", table.missing())
        table.settle()

    async def _copy(self, lake, handle, gaps):
        def copy():
            return _gap_of(lake.copy(handle, commit_bytes=self.commit_bytes))

        if self.cancel_after_ms:
            task = asyncio.create_task(copy())
            await asyncio.sleep(self.cancel_after_ms / 1000)
            if task.done():
                task.result()
            await cancel_and_wait(task)
        gaps += await asyncio.gather(*(copy() for _ in range(self.sinks)))


class RunningSinks:
    """Stands among the running consumers, so the table must be complete after each step.

    These sinks allow gaps, because a trim may remove aborted messages after their positions.
    """

    def __init__(self, trial, copies):
        self._trial, self._table = trial, trial.table
        self._tasks = list(map(asyncio.create_task, copies))

    def check_deliveries(self):
        for task in self._tasks:
            require(not task.done(), "a running sink stops", task.done() and repr(task.exception()))
        if len(self._table.lake.snapshots) > self._table.contents.snapshots:
            self._table.check_new_rows()
            self._table.move_subscription()
            self._trial.commits_due_s = self._trial.now_s + 0.5

    async def catch_up(self):
        trial, table = self._trial, self._table
        deadline_s = trial.now_s + PATIENCE_S
        self.check_deliveries()
        trial.mark_removable()
        while missing := [one for one in table.missing() if one.must_be_kept]:
            require(trial.now_s < deadline_s, "a running sink misses messages", missing)
            await asyncio.sleep(0.5)
            self.check_deliveries()

    async def close(self):
        for task in self._tasks:
            # A step that deletes the channel stops the sinks only afterwards.
            if task.done() and not isinstance(task.exception(), wp.NotFound):
                task.result()
        await cancel_and_wait(*self._tasks)


class KeepSinking(Step):
    """Sinks start, and keep running during the later steps."""

    weight = 0

    sinks: int = one_of(1, 2)
    commit_bytes: int = one_of(1 << 20, 1)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        await Sink().run(trial)
        handle, lake = await trial.handle(old=self.old_handle), trial.table.lake
        options = {"once": False, "allow_gaps": True, "commit_bytes": self.commit_bytes}
        copies = [lake.copy(handle, **options) for _ in range(self.sinks)]
        trial.running[RUNNING] = RunningSinks(trial, copies)
        await asyncio.sleep(0.3)


def with_sinks(kinds, rng):
    """Return the kinds of steps with sinks among them, the last of which checks the whole table."""
    found = list(kinds)
    for kind in rng.choices((Sink, KeepSinking, Restore), (10, 2, 1), k=rng.choice((2, 4, 7))):
        found.insert(rng.randrange(1, len(found) + 1), kind)
    return [*found, Sink]
