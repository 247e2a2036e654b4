"""A backup under load. ``with_busy_backup`` puts it among the steps of a seed."""

import asyncio
import itertools
import random
from contextlib import AsyncExitStack, suppress

from tests.combinations.stateful.cluster import Cluster
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.combinations.stateful.reference import Entry, require
from tests.combinations.stateful.splitting import send_order, split_order
from tests.combinations.stateful.step import Step, one_of
from tests.kit.kafka_sim.client import Failed

from woodpecker.streaming.core.refusals import Refused

RELAY, JOBS, LEDGER = "relay", "jobs", "ledger"
PARTITIONS, MOST_CHANGES, LONG_S = 3, 150, 1_000_000


class Relay:
    """Makes numbered changes in many places, each after it has learnt that the last one is done.

    A backup that is one moment therefore holds the changes up to some number, and no others.
    """

    def __init__(self, trial, kinds):
        self.made = []
        self._trial, self._kinds = trial, kinds
        self._chance = random.Random(trial.setup.seed)
        self._kafka = KafkaClient(trial.cluster, JOBS, group=RELAY)

    async def open(self, stack):
        client = self._trial.client
        relay = await client.open_channel(RELAY)
        self._partitions = [relay.partition(at) for at in range(PARTITIONS)]
        self._producers = [await stack.enter_async_context(p.producer()) for p in self._partitions]
        jobs = await client.open_channel(JOBS)
        self._jobs = await stack.enter_async_context(jobs.subscribe("queue", shared=True))

    async def run(self):
        for number in range(MOST_CHANGES):
            kind = self._chance.choice(self._kinds)
            self.made.append(kind)
            await getattr(self, kind)(number)
            await asyncio.sleep(self._chance.uniform(0, 0.1))

    async def send(self, number):
        await self._chance.choice(self._producers).send(b"%d" % number)

    async def see(self, number):
        """Go on as soon as a reader has the message, without waiting for its confirmation."""
        at = self._chance.randrange(PARTITIONS)
        start = await self._partitions[at].read_point()
        await self._producers[at].submit(b"%d" % number)
        async with self._partitions[at].consume(start) as messages:
            await anext(one async for one in messages if one.payload == b"%d" % number)

    async def broadcast(self, number):
        await self._trial.client.broadcast(
            [RELAY], b"%d" % number, key=self.key(number), barrier=number % 2 > 0
        )

    async def finish(self, _number):
        await self._jobs.ack(await anext(self._jobs))
        await self._jobs.flush()

    async def commit(self, _number):
        await self._kafka.commit(0, self.made.count("commit") - 1)

    async def alter(self, number):
        await self._trial.client.alter_channel(JOBS, retention_age_s=LONG_S + number)

    def key(self, number):
        return f"step-{len(self._trial.moments)}-{number}"

    async def held_by(self, cluster, client):
        """Return whether a restored cluster has each change."""
        relay, jobs = await client.open_channel(RELAY), await client.open_channel(JOBS)
        found = [int(one.payload) async for one in relay.consume(end="tail")]
        finished = MOST_CHANGES - (await jobs.lag("queue")).messages
        held, counts = [], {"finish": itertools.count(), "commit": itertools.count()}
        commits = await KafkaClient(cluster, JOBS, group=RELAY).committed(0) + 1
        for number, kind in enumerate(self.made):
            copies = PARTITIONS if kind == "broadcast" else 1
            require(found.count(number) in (0, copies), "a broadcast is restored in part", number)
            if kind in counts:
                held.append(next(counts[kind]) < (finished if kind == "finish" else commits))
            elif kind == "alter":
                held.append((jobs.retention_age_s or 0) >= LONG_S + number)
            else:
                held.append(number in found)
        return held

    async def check_keys(self, client):
        """Repeat every broadcast, after which each partition must have it once."""
        numbers = [number for number, kind in enumerate(self.made) if kind == "broadcast"]
        for number in numbers:
            await client.broadcast([RELAY], b"%d" % number, key=self.key(number))
        relay = await client.open_channel(RELAY)
        found = [int(one.payload) async for one in relay.consume(end="tail")]
        wrong = [number for number in numbers if found.count(number) != PARTITIONS]
        require(not wrong, "a broadcast's key disagrees with its messages", wrong)


class BusyBackUp(Step):
    """Backs up beside a relay and an open Kafka transaction, and checks a restored copy.

    It works on channels of its own, and the application stays with the original.
    """

    weight = 0

    changes: str = one_of(
        "send finish", "send see", "send broadcast", "send see broadcast finish commit alter"
    )
    slow_ms: int = one_of(0, 40, 120)
    survivor: str = one_of("", "continues", "aborts")
    split: str = one_of("", "", "before", "during")

    async def run(self, trial):
        await self._create_channels(trial)
        survivor = KafkaClient(trial.cluster, LEDGER, "survivor")
        relay = Relay(trial, self.changes.split())
        directory = trial.directory / f"backup-{len(trial.moments)}"
        if self.split == "before":
            await self._split(trial, 0)
        await self._write(trial, survivor)
        async with AsyncExitStack() as stack:
            await relay.open(stack)
            tasks = [asyncio.create_task(relay.run())]
            if self.split == "during":
                tasks.append(asyncio.create_task(self._split(trial, 1)))
            await asyncio.sleep(1)
            began = len(relay.made) - 1
            await trial.back_up(directory, slow_ms=self.slow_ms)
            await asyncio.gather(*tasks)
        await self._write(trial, survivor)
        if self.survivor:
            await survivor.end_transaction(commit=self.survivor == "continues")
        await self._check(trial, directory, relay, survivor, began)
        for name in (RELAY, JOBS, LEDGER):
            await trial.client.delete_channel(name)

    async def _create_channels(self, trial):
        jobs = await trial.client.create_channel(JOBS)
        await trial.client.create_channel(RELAY, partitions=PARTITIONS)
        await trial.client.create_channel(LEDGER)
        async with jobs.producer() as producer:
            await producer.send_many([b"job"] * MOST_CHANGES)

    async def _write(self, trial, survivor):
        if self.survivor:
            entry = Entry(key=None, value=b"half", sent_s=trial.now_s)
            await survivor.produce(0, [entry], survivor.transactional_id)

    async def _split(self, trial, after_s):
        await asyncio.sleep(after_s)
        vcid = (await trial.client.open_channel(RELAY)).vcid
        # A log refuses a split while a backup holds it.
        with suppress(Refused):
            await send_order(trial, *await split_order(trial, vcid, "the partition"))
        await trial.cluster.start()

    async def _check(self, trial, directory, relay, survivor, began):
        restored = Cluster(trial.setup, f"copy in step {len(trial.moments)}")
        await restored.restore(directory)
        await restored.start()
        async with await restored.connect() as client:
            held = await relay.held_by(restored, client)
            count = held.index(False) if False in held else len(held)
            later = [(at, relay.made[at]) for at in range(count, len(held)) if held[at]]
            missing = f"{relay.made[count : count + 1]} {count} is missing before {later}"
            lacks_result = relay.made[count : count + 1] == ["send"]
            is_job_lost = lacks_result and any(kind == "finish" for _, kind in later)
            require(not is_job_lost, "a backup has a finished job without its result", missing)
            require(not later, "a backup has an effect without its cause", missing)
            require(count >= began, "a backup lacks what was confirmed before it", count)
            trial.coverage["backups in the middle of a relay"] += count < len(held)
            await relay.check_keys(client)
            if self.survivor:
                # One producer commits the same transaction again, and the other its next one.
                with suppress(Failed):
                    await survivor.moved_to(restored).end_transaction(commit=True)
                ledger = await client.open_channel(LEDGER)
                shown = [one.payload async for one in ledger.consume(end="tail")]
                require(not shown, "a restored transaction is committed", shown)
        await restored.close()


def with_busy_backup(kinds, rng):
    """Return the kinds of steps with a backup under load among them."""
    at = rng.randrange(3, len(kinds) + 1)
    return [*kinds[:at], BusyBackUp, *kinds[at:]]
