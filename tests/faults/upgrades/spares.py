"""During a rolling upgrade, a released member ends a transaction that has spare participants."""

from __future__ import annotations

import asyncio

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.faults.upgrades.members import PLAN, ask, released_cluster, roll
from tests.kit.rig import kafka_clients
from tests.kit.rig.command import scenario
from tests.kit.rig.history import GOOD, Label
from tests.kit.rig.plan import PATIENCE_S

from woodpecker.streaming.core.groups.records import home_of

RELEASE = "e1953cc0"  # the last one that knows nothing of spares
NAME = "stepwise"  # of the transactional id, its topic and its group
PARTITIONS = USED, CLAIMED, UNCLAIMED = range(3)


class Stepwise:
    """A producer that adds one partition after another to its transactions."""

    def __init__(self, plan):
        self.producer = Producer(plan.kafka_options({"transactional.id": NAME}))
        self.consumer = Consumer(plan.kafka_options({"group.id": NAME}))
        self.producer.init_transactions(PATIENCE_S)

    def write(self, number, *partitions):
        self.producer.begin_transaction()
        for partition in partitions:
            self.producer.produce(NAME, Label(str(number), GOOD, 0).value(b""), partition=partition)
            assert not self.producer.flush(PATIENCE_S)
        offsets, group = [TopicPartition(NAME, 0, number)], self.consumer.consumer_group_metadata()
        self.producer.send_offsets_to_transaction(offsets, group, PATIENCE_S)

    def commit_to_all(self, number):
        self.write(number, *PARTITIONS)
        self.producer.commit_transaction(PATIENCE_S)

    def open_with_spares(self, number):
        self.commit_to_all(number)
        self.write(number + 1, USED, CLAIMED)

    def offset_after(self, end):
        end(PATIENCE_S)
        return self.consumer.committed([TopicPartition(NAME, 0)], PATIENCE_S)[0].offset


async def listed(member):
    """Return the partitions of the open transaction, according to its coordinator."""
    from woodpecker.kafka.admin.transaction_admin import TransactionAdmin

    async with TransactionAdmin([(member.host.address, member.kafka_port)]) as admin:
        return [int(one.split(":")[1]) for one in (await admin.describe(NAME)).partitions]


async def coordinate_at(run, cluster, member):
    nodes = {one["pchannel"]: one["node"] for one in await ask(cluster, "assignment", "list")}
    home = f"p{home_of(NAME, len(nodes))}"

    async def serves():
        logs = (await member.status()).get("pchannels", ())
        return any((log["pchannel"], log["state"]) == (home, "serving") for log in logs)

    if nodes[home] != member.name:
        await cluster.command("assignment", "move", home, member.name)
    await run.until(serves, f"{member.name} serves {home}")


@scenario()
async def upgrade_with_spares(run):
    """Let a released member succeed a transaction coordinator that has unclaimed spares."""
    from woodpecker.bench.goals.distant import NO_DISTANCE

    # Only a log in a bucket has spares.
    cluster = await released_cluster(run, RELEASE, NO_DISTANCE)
    new, *old = cluster.members
    load = await (await cluster.start(mode="object")).load(**PLAN)
    async with load.connect() as client:
        await client.create_channel(NAME, partitions=len(PARTITIONS))
    steps = await asyncio.to_thread(Stepwise, load.plan)
    run.stack.callback(steps.consumer.close)
    await cluster.command("assignment", "policy", "--no-balance")
    await roll(run, [new])

    await coordinate_at(run, cluster, new)
    await asyncio.to_thread(steps.open_with_spares, 1)
    assert await listed(new) == [USED, CLAIMED]
    await coordinate_at(run, cluster, old[0])
    assert await listed(old[0]) == [USED, CLAIMED, UNCLAIMED]
    assert await asyncio.to_thread(steps.offset_after, steps.producer.abort_transaction) == 1

    await coordinate_at(run, cluster, new)
    await asyncio.to_thread(steps.open_with_spares, 3)
    assert await listed(new) == [USED, CLAIMED]
    await new.kill()
    assert await asyncio.to_thread(steps.offset_after, steps.producer.commit_transaction) == 4
    await new.start()

    await roll(run, old)
    await asyncio.to_thread(steps.commit_to_all, 5)
    found = await asyncio.to_thread(kafka_clients.read, load.plan, [NAME])
    used, claimed, unclaimed = ([one[:2] for one in found[NAME, n]] for n in PARTITIONS)
    assert used == claimed == [(0, "1"), (4, "3"), (6, "4"), (8, "5")], found
    # Each of the two successors has written a marker to the spare.
    assert unclaimed == [(0, "1"), (3, "3"), (6, "5")], found
