"""The state of one run: the service, the application's clients, and the reference."""

import asyncio
import itertools
import shutil
from contextlib import suppress

from tests.combinations.stateful.cluster import Cluster
from tests.combinations.stateful.kafka_client import EARLIEST, LATEST, KafkaClient
from tests.combinations.stateful.reference import (
    Channel,
    Disagreement,
    Entry,
    Policy,
    require,
    require_equal,
)
from tests.combinations.stateful.step import Step, one_of

import woodpecker as wp
from woodpecker.testing.virtual import START_US

NAME, NEIGHBOUR = "orders", "neighbour"
REPLICA = "state"
FILLER = "filler-"  # begins the names of empty channels in the logs of the first one
COMPACTION = wp.streaming.Compaction(max_lag_ms=2_000, delete_retention_ms=15_000)


class Setup(Step):
    """Starts the service and creates the channel. It is the first step of every run."""

    weight = 0

    seed: int = one_of(*range(100))
    members: int = one_of(1, 1, 2)
    logs: int = one_of(1, 2)
    tail_bytes: int = one_of(1 << 20, 2_000)
    eager_archive: bool = one_of(False, True)
    # With a delay beyond the retention age, the eager archive meets expired messages.
    archive_delay_s: int = one_of(0, 22)
    own_log: bool = one_of(False, False, False, True)
    partitions: int = one_of(1, 1, 2)
    retention_age_s: int = one_of(0, 20)
    # The application knows nothing of splits, so its old handles depend on forwarding.
    old_client: bool = False
    # The mode of the channel. Its neighbour, groups and transactions then have the other one.
    mode: str = ""
    # The budget of memory of each member, or 0 for the usual one.
    budget_bytes: int = 0
    # Every member is so busy that all work of its clients waits for a turn.
    is_full: bool = False
    # Whether the store seems to be on a disk that is nearly full. This needs ``eager_archive``.
    short_disk: bool = False
    # The credit that every Produce stream begins with, or 0 for the usual one.
    credit_bytes: int = 0
    # Whether the bucket compares uploads with their checksums, so that none is read back [C920].
    checksums: bool = False

    async def run(self, trial):
        trial.setup = self
        cluster = Cluster(self, "original")
        if self.checksums:
            cluster.town.gateway.seen = trial.coverage
        await trial.connect(cluster)
        await trial.client.create_channel(NEIGHBOUR, partitions=self.logs)
        await trial.create_channel(self.partitions)


class Trial:
    """What the steps work on.

    Attributes:
        old_handle: the channel's first handle, which is older than any added partition.
        running: the consumers that read in the background, by name.
        bookmarks: by partition, the last message of a reader that stores its own position.
        producer: the producer of the whole channel that keeps running, or None.
        transaction: the open native transaction, or None.
        backup: the directory of the newest backup, and the reference at that time.
        table: the Iceberg table that sinks fill, or None.
        moments: when each step began. Steps that need a time choose among these.
        was_interrupted: whether a member died during the current step.
        commits_due_s: when the running consumers will have stored their acknowledgements.
    """

    def __init__(self, directory, coverage):
        self.directory, self.coverage = directory, coverage
        self.setup = self.cluster = self.client = self.kafka = None
        self.reference = self.old_handle = self.producer = self.transaction = self.backup = None
        self.table = None
        self.running, self.bookmarks, self.moments = {}, {}, []
        self.last_state = None  # of a replica that has saved
        self.was_interrupted, self.commits_due_s = False, 0.0
        self._numbers = itertools.count()

    @property
    def now_s(self):
        return asyncio.get_running_loop().time()

    async def run(self, step):
        """Run a step, and wait until the running consumers have all that is due to them."""
        self.moments.append(self.now_s)
        await asyncio.sleep(0.05)
        await step.run(self)
        await asyncio.sleep(0.05)
        for consumer in self.running.values():
            await consumer.catch_up()
        await asyncio.sleep(max(0, self.commits_due_s - self.now_s))
        self.mark_removable()
        if self.setup.mode:
            await self._check_modes()
        self.was_interrupted = False
        self.coverage[type(step).__name__] += 1
        failures = self.cluster.town.failures + self.cluster.town.loop.complaints
        require(not failures, "the simulator reports a failure", failures)

    async def _check_modes(self):
        for name, mode in (await self.cluster.modes()).items():
            is_pinned = name.partition(":")[0] == NAME or name.startswith(FILLER)
            require(
                (mode == self.setup.mode) == is_pinned, "a log has the wrong mode", (name, mode)
            )

    async def connect(self, cluster):
        await cluster.start()
        self.cluster, self.kafka = cluster, KafkaClient(cluster, NAME)
        self.client = await (await cluster.connect()).open()

    async def create_channel(self, partitions):
        age_s = self.setup.retention_age_s
        self.old_handle = await self.client.create_channel(
            NAME,
            partitions=partitions,
            own_log=self.setup.own_log,
            retention_age_s=age_s or None,
            mode=self.setup.mode or None,
        )
        self.reference = Channel(partitions, Policy(retention_age_s=age_s))

    async def handle(self, *, old=False):
        return self.old_handle if old else await self.client.open_channel(NAME)

    async def handle_of(self, partition):
        return (await self.handle()).partition(partition.number)

    def new_entries(self, count, keys, size_bytes=300):
        """Return messages with unique values. ``keys`` has a letter for each key to use in turn."""
        keys = keys or ("k" if self.reference.policy.compact else "")
        return [
            Entry(
                key=keys[at % len(keys)].encode() if keys else None,
                value=(b"m%d" % next(self._numbers)).ljust(size_bytes, b"."),
                sent_s=self.now_s,
            )
            for at in range(count)
        ]

    def resolve(self, start):
        """Return a start as the API takes it, and its offset in each partition.

        ``start`` is "earliest", "latest", or a number, which means the time so many steps ago.
        """
        partitions = self.reference.partitions
        if start == "earliest":
            return start, {one.number: 0 for one in partitions}
        if start == "latest":
            return start, {one.number: one.stable_end for one in partitions}
        time_s = self.moments[-start - 1 :][0]
        tick = wp.Tick(START_US + int(time_s * 1e6))
        return tick, {one.number: one.offset_at(time_s) for one in partitions}

    async def stop_consumer(self, name):
        if consumer := self.running.pop(name, None):
            consumer.check_deliveries()
            await consumer.close()

    async def stop_application(self):
        """Close the consumers and producers, even if their channel is gone."""
        while self.running:
            with suppress(wp.NotFound):
                await self.running.popitem()[1].close()
        if self.producer is not None:
            with suppress(wp.NotFound):
                await self.producer.close()
            self.producer = None
        if self.transaction is not None:
            with suppress(wp.NotFound):
                await self.transaction.end(commit=False)
            self.transaction = None

    async def back_up(self, directory, slow_ms=0):
        """Make a backup. If it names a replica that cannot start, retire that one as it advises."""
        try:
            await self.cluster.back_up(directory, slow_ms)
        except wp.Corrupt as error:
            if "replica delete" not in str(error):
                raise
            await self.observe()
            may_be_lost = self.reference.may_be_beyond_snapshot()
            require(may_be_lost, "a backup gives up a replica that missed nothing", error)
            await (await self.handle()).delete_replica(REPLICA, force=True)
            self.reference.snapshot_rows = set()
            self.reference.subscriptions.pop(REPLICA)
            self.coverage["replicas retired"] += 1
            shutil.rmtree(directory)
            await self.cluster.back_up(directory, slow_ms)

    def mark_removable(self):
        self.reference.mark_removable(self.now_s)

    async def observe(self):
        """Read everything as a Kafka consumer, and check it. Return whether more has been removed."""
        return any([await self._observe(one) for one in self.reference.partitions])

    async def _observe(self, partition):
        kafka, number, known_start = self.kafka, partition.number, partition.start
        start = await kafka.list_offset(number, EARLIEST)
        while (rows := await kafka.read(number, start)) is None:
            start, refused = await kafka.list_offset(number, EARLIEST), start
            require(start > refused, "Fetch refuses the earliest offset", start)
        for consumer in self.running.values():
            consumer.check_deliveries()
        self.mark_removable()
        gone = self.reference.accept(partition, start, rows)
        self.coverage.update(f"removed by {one.removed_by}" for one in gone)
        self.mark_removable()
        end = await kafka.list_offset(number, LATEST, committed=False)
        require_equal(end, partition.end, "the end offset")
        return bool(gone) or start != known_start

    async def compare(self, check):
        """Run a check that only reads. Repeat it if retention or compaction ran at the same time."""
        await self.observe()
        while True:
            try:
                return await check()
            except Disagreement, wp.OutOfRange:
                if not await self.observe():
                    raise
