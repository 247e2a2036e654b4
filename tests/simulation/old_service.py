"""A service whose metadata is put back to a random earlier moment, and then repaired.

The moment is that of any write of a record, so it often lies within a creation or a split.
"""

import asyncio
import itertools
import logging
import random
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field

from tests.combinations.stateful.cluster import Cluster, without_threads_and_sockets
from tests.combinations.stateful.kafka_client import EARLIEST, KafkaClient
from tests.combinations.stateful.old_metadata import put_back, repair, snapshot_of
from tests.combinations.stateful.reference import Entry
from tests.combinations.stateful.trial import Setup
from tests.kit.stream_sim.town import SlotDialer

import woodpecker as wp
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.tools.repair.store import plan_repair

NOTICED_S = 25
LONG_S = 1_000_000


@dataclass
class Topic:
    """What was acknowledged. Each partition has its retained values by offset."""

    kafka: KafkaClient
    partitions: list
    ends: Counter = field(default_factory=Counter)
    age_s: int | None = None
    committed: int = -1


class Story:
    """Changes a cluster, and remembers what it has acknowledged."""

    def __init__(self, seed, **setup):
        self.rng = random.Random(seed)
        self.cluster = Cluster(Setup(seed=seed, **{"eager_archive": True} | setup), "old")
        self.town, self.client = self.cluster.town, None
        self.topics, self.moments, self.coverage = {}, [], Counter()
        self._numbers = itertools.count()

    async def start(self):
        after_put = self.town.witness.after_put

        def remember(key, value):
            after_put(key, value)
            if not key.startswith(("stream/node/", "stream/coordinator", "meta/nodes", "meta/lea")):
                self.moments.append(snapshot_of(self.town))

        self.town.witness.after_put = remember
        await self.cluster.start()
        self.client = await (await self.cluster.connect()).open()

    # --- changes ---

    async def create(self, name, partitions=2, **options):
        await self.client.create_channel(name, partitions=partitions, **options)
        kafka = KafkaClient(self.cluster, name, f"writer-{name}", f"group-{name}")
        self.topics[name] = Topic(kafka, [{} for _ in range(partitions)])
        self.topics[name].age_s = options.get("retention_age_s")
        await self.send(name)

    async def send(self, name, *, commit=None):
        topic = self.topics[name]
        writer = None if commit is None else topic.kafka.transactional_id
        for number, values in enumerate(topic.partitions):
            entry = Entry(key=b"k", value=b"m%d" % next(self._numbers), sent_s=0)
            offset = await topic.kafka.produce(number, [entry], writer)
            assert offset >= topic.ends[number], f"offset {offset} of {name} is used twice"
            topic.ends[number] = offset + 1
            if commit is not False:
                values[offset] = entry.value
        if writer:
            await topic.kafka.end_transaction(commit=commit)

    async def transact(self, name):
        await self.send(name, commit=self.rng.random() < 0.7)

    async def commit(self, name):
        topic = self.topics[name]
        topic.committed = topic.ends[0]
        await topic.kafka.commit(0, topic.committed)

    async def trim(self, name):
        topic = self.topics[name]
        start = await topic.kafka.delete_records(0, topic.ends[0] - 1)
        topic.partitions[0] = {at: one for at, one in topic.partitions[0].items() if at >= start}

    async def grow(self, name):
        self.topics[name].partitions.append({})
        await self.client.alter_channel(name, partitions=len(self.topics[name].partitions))
        await self.send(name)

    async def keep_longer(self, name):
        age_s = self.topics[name].age_s = LONG_S + next(self._numbers)
        await self.client.alter_channel(name, retention_age_s=age_s)

    async def delete(self, name):
        await self.client.delete_channel(name)
        del self.topics[name]

    async def split(self, name):
        vcid = (await self.client.open_channel(name)).vcid
        for machine, leader in self.town.leaders():
            channels = leader.sequencer.fold.vchannels
            if vcid in channels and len(channels) > 1:
                portions = [Portion(node="n0", slots=[slot_of(vcid)])]
                order = SplitLog(pchannel=leader.name, term=leader.term, portions=portions)
                await SlotDialer(self.town, "operator").endpoint(machine.name).call(order)
                await self.cluster.start()
                return await self.send(name)
        return None

    async def wait(self, _name=""):
        """Let the logs be archived, sealed, trimmed and collected."""
        async with self.cluster.store(background=True):
            await asyncio.sleep(20)

    async def restart(self, _name=""):
        await self.cluster.kill()
        await self.cluster.start()

    async def change(self):
        rng, name = self.rng, self.rng.choice("abc")
        if name not in self.topics:
            mode = rng.choice([None, None, "object"])
            return await self.create(
                name, rng.choice((1, 3)), own_log=rng.random() < 0.1, mode=mode
            )
        rare = (self.commit, self.trim, self.grow, self.keep_longer, self.delete, self.restart)
        return await rng.choice(rare + (self.transact, self.split, self.wait) * 2)(name)

    # --- the restore and the repair ---

    async def put_back(self, snapshot, *, kill=True):
        """Return whether the service has stopped. If so, check that it changes no data."""
        if kill:
            await self.cluster.kill()
        put_back(self.town, snapshot)
        # A member ends if its own record has gone, and is then started again.
        for _ in range(NOTICED_S):
            self.cluster.launch()
            await asyncio.sleep(1)
        try:
            await self.client.list_channels()
        except wp.Corrupt as error:
            refusal = str(error)
        else:
            return False
        assert "older than the data" in refusal
        assert "woodpecker repair" in refusal
        await asyncio.sleep(6)
        assert not self.town.leaders(), "a log is served with old metadata"
        objects = set(self.town.bucket.objects)
        await asyncio.sleep(10)
        assert set(self.town.bucket.objects) == objects
        await self.wait()
        return True

    async def repair(self, *, interrupted_after_s=0, **options):
        if interrupted_after_s:
            with suppress(TimeoutError):
                await asyncio.wait_for(repair(self.cluster), interrupted_after_s)
        findings = await repair(self.cluster, **options)
        await self.cluster.start()
        return findings

    async def needs_repair(self):
        async with self.cluster.store() as store:
            return bool((await plan_repair(store.environment)).findings.changes)

    async def maintain(self):
        """Let each member seal and drop its logs' segments, and return what has failed.

        A real member does that in the background, with the client that its leaders use too.
        """
        errors = []
        for machine, leader in self.town.leaders():
            work = leader.context.client.run_background(leader.log.name)
            errors += (await machine.process.start(work, "maintenance")).errors.values()
        return errors

    async def has_stopped(self):
        return await self.put_back(snapshot_of(self.town), kill=False)

    async def check_unless_it_stops(self):
        """Check the topics. A read may notice old metadata, but must then stop the service."""
        try:
            await asyncio.wait_for(self.check(), NOTICED_S)
        except TimeoutError, wp.Corrupt:
            assert await self.has_stopped(), "a read hangs"

    async def check(self):
        channels = set(await self.client.list_channels())
        assert channels == self.topics.keys(), "other topics exist than were created"
        for name, topic in self.topics.items():
            found = await self.client.open_channel(name)
            assert (found.partitions, found.retention_age_s) == (len(topic.partitions), topic.age_s)
            assert await topic.kafka.committed(0) == topic.committed
            for number, values in enumerate(topic.partitions):
                rows = await topic.kafka.read(
                    number, await topic.kafka.list_offset(number, EARLIEST)
                )
                assert {row.offset: row.value for row in rows} == values, f"{name}:{number} differs"


def tell(scenario, seed=0, kind=Story, **setup):
    """Run ``scenario(story)`` on a new cluster, and return its result."""

    async def run():
        story = kind(seed, **setup)
        async with asyncio.timeout(2_000):
            await story.start()
            result = await scenario(story)
        failures = story.town.failures + loop.complaints
        assert not failures, failures
        return result

    with ExitStack() as stack:
        stack.callback(logging.disable, logging.root.manager.disable)
        loop = stack.enter_context(simulated_loop())
        stack.enter_context(without_threads_and_sockets(loop))
        stack.callback(logging.disable)
        return loop.run_until_complete(run())


async def random_story(story):
    """Return the changes that the repair has made."""
    rng, changes = story.rng, []
    for _ in range(rng.choice((4, 8, 14))):
        await story.change()
    moments = story.moments[-rng.choice((8, 40, 10_000)) :]
    snapshot, kill, writes = rng.choice(moments), rng.random() < 0.6, []
    has_stopped = await story.put_back(snapshot, kill=kill)
    if not (has_stopped or kill):
        # A running leader may notice an old manifest only when it writes, or leave that to the next.
        await story.check_unless_it_stops()
        writes = [asyncio.create_task(story.send(name)) for name in story.topics]
        await story.wait()
        await story.cluster.kill()
        has_stopped = await story.put_back(snapshot_of(story.town))
    is_told = has_stopped
    if not has_stopped and await story.needs_repair():
        # A manifest that lacks only a seal or a drop is put right or noticed by the job that repeats it.
        await story.check_unless_it_stops()
        is_advised = any("woodpecker repair" in str(error) for error in await story.maintain())
        is_told = is_advised or await story.has_stopped()
        assert is_told or not await story.needs_repair(), "nobody is told to repair"
    if is_told:
        findings = await story.repair(interrupted_after_s=rng.choice((0, rng.uniform(0, 0.5))))
        changes = findings.changes
    await asyncio.gather(*writes)
    await story.check()
    for name in list(story.topics):
        await story.transact(name)
    for _ in range(3):
        await story.change()
    await story.wait()
    await story.restart()
    await story.check()
    assert not (await story.repair()).changes, "a healthy store is repaired"
    return changes


def run_seed(seed):
    # In a setup with a mode, the cluster itself has the other one.
    mode = "object" if seed % 4 == 3 else ""
    return tell(random_story, seed, members=1 + seed % 2, logs=1 + seed % 3 // 2, mode=mode)
