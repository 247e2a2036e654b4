"""Four applications that keep running while a cluster grows, and the checks of what they saw."""

import asyncio
import itertools
from collections import defaultdict
from contextlib import asynccontextmanager, suppress

import woodpecker as wp
from woodpecker.streaming.client.cluster.rebalancing import rebalance
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests import DescribeCluster

TOPICS = PAYMENTS, STATE, JOBS, EVENTS = "payments", "state", "jobs", "events"
PARTITIONS = 3
# These keys reach every partition.
KEYS = [b"customer-%d" % number for number in range(8)]
PACE_S, POLL_S, PATIENCE_S = 0.4, 0.25, 120
# At any moment, some messages are in the archive and others only in the log.
SETTINGS = {
    "archive_interval_ms": 1_000,
    "archive_min_age_ms": 1_000,
    "archive_dead_age_ms": 2_000,
    "checkpoint_age_ms": 2_000,
    "free_interval_ms": 500,
    "free_patience_ms": 1_000,
    "sweep_interval_ms": 4_000,
    "beat_ms": 1_000,
    "session_ttl_ms": 3_000,
}


async def until(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(POLL_S)


def _by_key(pairs):
    found = defaultdict(list)
    for key, value in pairs:
        found[bytes(key)].append(bytes(value))
    return found


async def _read(client, topic):
    channel = await client.open_channel(topic)
    return _by_key([(one.key, one.payload) async for one in channel.consume(end="tail")])


class Load:
    """Kafka transactions, a compacted topic, a queue and a subscription.

    ``kafka`` has ``transact(messages, commit=)``, which writes one message to each partition of
    ``PAYMENTS``, and ``read(topic)``.
    """

    def __init__(self, client, kafka):
        self._client, self._kafka = client, kafka
        self._sent = {topic: [] for topic in TOPICS}
        self._received = {topic: [] for topic in (PAYMENTS, JOBS, EVENTS)}
        self._numbers = itertools.count()
        self._channels = {}
        self._is_ending = False

    @asynccontextmanager
    async def running(self):
        """Run the applications during the block, and then check what their consumers have got."""
        for topic in TOPICS:
            compact = topic == STATE and wp.streaming.Compaction(max_lag_ms=1_000)
            self._channels[topic] = await self._client.create_channel(
                topic, partitions=PARTITIONS, compact=compact
            )
        async with asyncio.TaskGroup() as tasks:
            writing = (self._transact(), *map(self._produce, (STATE, JOBS, EVENTS)))
            writers = list(map(tasks.create_task, writing))
            reading = (self._work(), self._subscribe(EVENTS), self._subscribe(PAYMENTS))
            readers = list(map(tasks.create_task, reading))
            await self.progress(rounds=10)
            yield
            await self.progress()
            self._is_ending = True
            await asyncio.gather(*writers)
            with suppress(TimeoutError):
                await until(lambda: not any(map(self._undelivered, self._received)))
            # Subscriptions store their acknowledgements within two seconds.
            await asyncio.sleep(2.5)
            for reader in readers:
                reader.cancel()
        for topic, received in self._received.items():
            assert _by_key(received) == _by_key(self._sent[topic]), topic

    def _undelivered(self, topic):
        return set(self._sent[topic]) - set(self._received[topic])

    async def progress(self, rounds=2):
        """Wait until every partition has taken more messages."""
        goals = {topic: len(sent) + rounds * len(KEYS) for topic, sent in self._sent.items()}
        goals[PAYMENTS] = len(self._sent[PAYMENTS]) + 2 * PARTITIONS
        await until(lambda: all(len(self._sent[topic]) >= goals[topic] for topic in TOPICS))

    def _messages(self, topic, keys):
        return [(key, b"<%s> %d" % (topic.encode(), next(self._numbers))) for key in keys]

    async def _transact(self):
        outcomes = itertools.cycle((True, True, False))
        while not self._is_ending:
            messages = self._messages(PAYMENTS, KEYS[:PARTITIONS])
            commit = next(outcomes)
            await self._kafka.transact(messages, commit=commit)
            if commit:
                self._sent[PAYMENTS] += messages

    async def _produce(self, topic):
        async with self._channels[topic].producer() as producer:
            while not self._is_ending:
                # A key that is written only once must survive every compaction.
                messages = self._messages(topic, [*KEYS, b"once-%d" % len(self._sent[topic])])
                await asyncio.gather(*(producer.submit(value, key=key) for key, value in messages))
                self._sent[topic] += messages
                await asyncio.sleep(PACE_S)

    async def _subscribe(self, topic):
        async with self._channels[topic].subscribe("reader") as subscription:
            async for message in subscription:
                self._received[topic].append((message.key, message.payload))
                await subscription.ack(message)

    async def _work(self):
        async with self._channels[JOBS].subscribe("worker", shared=True, ordered="key") as queue:
            while True:
                jobs = await queue.take()
                await queue.ack(jobs)
                await queue.flush()
                self._received[JOBS] += [(job.key, job.payload) for job in jobs]

    async def rebalance(self):
        """Repeat the command, as its error advises, until each member leads four partitions."""
        environment = self._client.environment
        while True:
            with suppress(wp.OutcomeUnknown, wp.Unavailable):
                await rebalance(environment)
            await self.progress()
            state = await ask_coordinator(environment, DescribeCluster(), "describe the cluster")
            nodes = {one.pchannel: one.node for one in state.pchannels if one.state == "assigned"}
            leaders = [
                nodes.get(channel.partition(number).pchannel)
                for channel in self._channels.values()
                for number in range(PARTITIONS)
            ]
            if all(leader and leaders.count(leader) == len(TOPICS) for leader in leaders):
                return

    async def check_stored(self, client, kafka):
        """Check the topics and the consumers' progress, in the original or in a restored store."""
        for topic in self._received:
            expected = _by_key(self._sent[topic])
            assert await _read(client, topic) == expected, topic
            assert _by_key(await kafka.read(topic)) == expected, topic
        await self._check_compacted(client)
        for topic, name, shared in ((EVENTS, "reader", False), (JOBS, "worker", True)):
            channel = await client.open_channel(topic)
            async with channel.producer() as producer:
                await asyncio.gather(*(producer.submit(b"last", key=key) for key in KEYS))
            async with channel.subscribe(name, shared=shared) as source:
                for _ in KEYS:
                    message = await anext(source)
                    assert message.payload == b"last", topic
                    await source.ack(message)

    async def _check_compacted(self, client):
        newest = {key: [value] for key, value in self._sent[STATE]}
        async with asyncio.timeout(PATIENCE_S):
            while (found := await _read(client, STATE)) != newest:
                assert {key: values[-1:] for key, values in found.items()} == newest
                await asyncio.sleep(1)

    async def check_expiry(self, stored):
        """Let three topics expire. ``stored`` returns the bytes of every object in the store."""
        marks = [b"<%s>" % topic.encode() for topic in self._received]

        def left():
            return {mark for data in stored() for mark in marks if mark in data}

        assert left()
        for topic in self._received:
            channel = await self._client.open_channel(topic)
            for name in {one.name for one in await channel.subscriptions()}:
                await channel.delete_subscription(name)
            await self._client.alter_channel(topic, retention_age_s=1)
        await until(lambda: not left())
        await self._check_compacted(self._client)
