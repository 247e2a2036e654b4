"""An open subscription, worker or ``consume``, whose every delivery is checked."""

import asyncio

from tests.combinations.stateful.reference import Row, require

from woodpecker.base.runtime.tasks import cancel_and_wait

# The manual gives a running reader 30 seconds to find a new partition.
PATIENCE_S = 35
# On a bucket, a subscription stores its acknowledgements within two seconds.
COMMIT_S = 2.2


class Consumer:
    """Compares what ``source`` delivers with the subscription ``name`` of the reference."""

    def __init__(self, trial, name, source):
        self.name, self.source = name, source
        self._trial, self._reference = trial, trial.reference
        self._subscription = trial.reference.subscriptions[name]
        self._delivered = set()
        self._unchecked = []
        self._task = None

    def _missing(self):
        self._trial.mark_removable()
        unread = self._reference.unread(self._subscription)
        return [one for one in unread if one.must_be_kept and one not in self._delivered]

    def _check(self, row):
        subscription = self._subscription
        partition = self._reference.partitions[row.partition]
        entry = next((one for one in partition.entries if one.row == row), None)
        require(entry, f"{self.name} gets a message that was not sent", row)
        is_repeat = entry in self._delivered or entry in subscription.acked
        if is_repeat and subscription.is_queue and self._trial.was_interrupted:
            return entry
        require(not is_repeat, f"{self.name} gets a message twice", row)
        # A queue may have read a message ahead before compaction removed it.
        is_due = subscription.may_get(partition, entry) or entry.removed_by == "compaction"
        cause = f"after {entry.removed_by}" if entry.removed_by else "that is not for it"
        require(is_due, f"{self.name} gets a message {cause}", row)
        missing = (one for one in self._missing() if one.partition == row.partition)
        skipped = [one for one in missing if subscription.must_precede(one, entry)]
        require(not skipped, f"{self.name} misses messages", f"{skipped} before {row}")
        self._delivered.add(entry)
        self._trial.coverage[f"delivered to {self.name}"] += 1
        return entry

    async def take(self, *, ack):
        """Check the next message. Return False if none is left."""
        try:
            async with asyncio.timeout(PATIENCE_S if self._missing() else 0.3):
                message = await anext(self.source)
        except TimeoutError:
            require(not self._missing(), f"{self.name} misses messages", self._missing())
            return False
        entry = self._check(Row.of(message))
        if ack:
            await self.source.ack(message)
            self._subscription.acked.add(entry)
        return True

    async def drain(self):
        """Check all that a share consumer gets."""
        async for row in self.source.drain():
            self._subscription.acked.add(self._check(row))
        require(not self._missing(), "a share consumer misses messages", self._missing())

    def keep_running(self):
        """Take and acknowledge every message in the background."""
        self._task = asyncio.create_task(self._run())

    async def _run(self):
        async for message in self.source:
            if not message.is_ephemeral:
                self._unchecked.append(Row.of(message))
            if self._subscription.is_stored:
                await self.source.ack(message)

    def check_deliveries(self):
        """Check what has arrived in the background. The reference must know of all sends."""
        while self._unchecked:
            self._subscription.acked.add(self._check(self._unchecked.pop(0)))
            self._trial.commits_due_s = self._trial.now_s + COMMIT_S
        if self._task.done():
            require(False, f"{self.name} stops", repr(self._task.exception()))

    async def catch_up(self):
        deadline_s = self._trial.now_s + PATIENCE_S
        self.check_deliveries()
        if not self._subscription.is_queue and not self._reference.has_open_transaction:
            await self.source.catch_up()
            self.check_deliveries()
            require(not self._missing(), f"{self.name} catches up too early", self._missing())
        while missing := self._missing():
            require(self._trial.now_s < deadline_s, f"running {self.name} misses messages", missing)
            await asyncio.sleep(0.5)
            self.check_deliveries()

    async def close(self):
        if self._task is not None:
            await cancel_and_wait(self._task)
        await (self.source.close() if self._subscription.is_stored else self.source.aclose())
