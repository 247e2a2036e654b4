"""One service on virtual time that stores something of every kind."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

from tests.integration.access.access_kit import commit
from tests.kit.linked_files import add_ballast
from tests.unit.kafka import share_kit
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.txn_kit import a_producer
from tests.unit.tools.backup.kit import take
from tests.unit.tools.mirror.kit import Pair
from tests.unit.tools.replicas.kit import State

import woodpecker as wp
from woodpecker.streaming import requests, standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.access.ownership import Standing
from woodpecker.streaming.core.records import KafkaBroker, KafkaBrokers
from woodpecker.streaming.core.replicas.records import KeepOptions
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.core.tables.owners import SetOwner
from woodpecker.streaming.requests.replicas import ReplicaRef
from woodpecker.streaming.requests.retention import SetDefaultRetention
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.tools.mirror.core.rules import Selection

YEAR_S = 365 * 86_400
SETTINGS = {
    "retention.ms": str(1_000 * YEAR_S),
    "max.message.bytes": "9000",
    "retention.bytes": "999999",
}


async def fill(service):
    """Give the service all that the table keeps, apart from ``open_transaction`` and ``secure``."""
    native, wire = service.native, service.connect()
    await ask(service, SetDefaultRetention(retention_ms=2_000 * YEAR_S))
    await ask(service, requests.SetPolicy(balance=False, expected_nodes=1))
    brokers = (KafkaBroker(number=1, node=standalone.NAME, addresses=()),)
    await service.records.change(
        codec.KAFKA_BROKERS, lambda _: KafkaBrokers(cluster="c", brokers=brokers)
    )
    assert not (await wire.create("a", SETTINGS)).error_code
    await native.create_channel("b", protected=True, attributes={"team": "shop"})
    await native.create_channel("own", own_log=True, mode="object")
    await native.create_channel("chat", expire_after_s=30 * 86_400)
    await _database(native)
    await send(finished := await native.create_channel("finished"), "last")
    await finished.finish()
    owned = ReplicaRef(channel="rows", name="state")
    keeper = await service._coordinator.leadership.replicas.keeper(owned, creates=False)
    await keeper.register(KeepOptions(), Standing(caller="ann", manages=True))
    await _transactions(service)
    await _readers(service, wire)
    await _mirrors(service)
    await add_ballast(native)
    await _split(service)
    await ask(service, requests.AddPchannels(count=1))
    # The archiver copies messages once they are a minute old.
    await asyncio.sleep(130)
    await _transactions(service)
    await native.alter_channel("b", retention_age_s=3 * YEAR_S)
    await Consumer(wire, "member", topics=("a",), group="members").heartbeat()


async def ask(service, request):
    return await ask_coordinator(service.native.environment, request, "fill the service")


async def send(channel, *keys):
    async with channel.producer("writer") as producer:
        for key in keys:
            await producer.send(key.encode(), key=key)


async def _database(native):
    """``rows`` has grown and is trimmed. It has barriers, conditional writes and replicas."""
    rows = await native.create_channel("rows", partitions=2)
    await send(rows, *"abcd")
    await native.alter_channel("rows", partitions=3)
    rows, state = await native.open_channel("rows"), State()
    options = {"save": state.save, "load": state.load, "trim": True, "keep_snapshots": 1}
    async with await rows.replica(state.apply, name="state", **options) as replica:
        await send(rows, *"abcdefgh")
        await replica.catch_up()
        await replica.snapshot()
        async with rows.producer() as producer:
            await replica.transact(producer, ["i"], lambda: wp.Message(b"i", key="i"))
    other = await native.open_channel("b")
    in_files = {
        "checkpoint": lambda path: (path / "file").write_text("x"),
        "restore": print,
        "resume": None,
    }
    for followed, name in ((other.partition(0), "first"), (other, "deleted")):
        async with await followed.replica(State().apply, name=name, **in_files) as replica:
            await replica.snapshot()
    await other.delete_replica("deleted")
    await pay(native)
    await native.broadcast(["b"], b"news", key="expires", remember_s=YEAR_S)


def pay(native):
    return native.broadcast(["rows"], b"payment", key="payment", type="pay", barrier=True)


async def _producer(service):
    async def leading(_):
        return service

    return await a_producer(SimpleNamespace(leading=leading, runtime=service.runtime))


async def _transactions(service):
    producer = await _producer(service)
    for number, is_commit in enumerate((True, False, True)):
        await producer.write(b"%d" % number, 1)
        assert not await producer.end(commit=is_commit)


async def open_transaction(service):
    await (await _producer(service)).write(b"open", 2)


async def share(service):
    wire = service.connect()
    assert not (await share_kit.configure(wire, share_kit.EARLIEST, "shared")).error_code
    sharer = share_kit.Sharer(wire, topics=("a",), group="shared")
    while not sharer.assigned:
        await sharer.heartbeat()
        await asyncio.sleep(1)
    assert await sharer.take()
    assert not await sharer.acknowledge(share_kit.said(0, 0, 1))
    await sharer.leave()


async def _readers(service, wire):
    channel = await service.native.open_channel("a")
    for followed, name, options in (
        (channel, "reader", {}),
        (channel, "jobs", {"shared": True}),
        (channel.partition(0), "single", {}),
    ):
        async with followed.subscribe(name, **options) as subscription:
            await subscription.ack(*await take(subscription, 1))
    assert not await commit(wire, "billing", "a", 1)
    leader = service.node.owners["p0"].serving
    for vcid, name in ((channel.vcid, "reader"), (0, "billing")):
        leader.write_record(SetOwner(channel=vcid, name=name, owner="ann"))
    await leader.settled()


async def _mirrors(service):
    """``copy`` is a mirror with a copied group, and ``promoted`` has been one."""
    async with a_service() as source:
        pair, wire = Pair({"localhost": source}, service), source.connect()
        for topic in ("copy", "promoted"):
            await wire.create(topic)
            await wire.produce(topic, batch(b"0", b"1"))
        assert not await commit(wire, "copied", "copy", 1)
        await pair.copy()
        await pair.promote(Selection(patterns=("promoted",)))


async def _split(service):
    vcid, leader = (
        (await service.native.open_channel("rows")).vcid,
        service.node.owners["p0"].serving,
    )
    portions = [Portion(node=standalone.NAME, slots=[slot_of(vcid)])]
    order = SplitLog(pchannel="p0", term=leader.term, portions=portions)
    await ask_owner(service.native.environment, "p0", order, "split", changes=True)


async def secure(service):
    def decide(rules):
        grants = [users.make_grant("read", "a")]
        rules = users.with_user(rules, "ann", grants=grants)
        rules = users.granted(rules, "Group:staff", grants)
        rules = users.with_acls(rules, [Acl(Resource.TOPIC, "b", False, "ann", Operation.READ)])
        rules = users.with_quota(rules, "a", Quota(bytes_s=1 << 30))
        return replace(users.with_secret(rules, "s" * 43), reserving={"ann": ("a",)})

    member = service.standalone._member
    await member.access.change(decide)
    await member.notes.update()
