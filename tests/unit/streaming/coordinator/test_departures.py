"""Members without journals vanish soon. Each safeguard has a mutant that its scenario must find."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.unit.streaming.coordinator.test_assigning import running
from tests.unit.streaming.coordinator.test_forgetting import known

from woodpecker.errors import Conflict
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.server.findings.attention import needs_of
from woodpecker.server.roles.streaming_pages import _down_by_name
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.records import KAFKA_BROKERS, NODES
from woodpecker.streaming.coordinator import forgetting as driver
from woodpecker.streaming.core.cluster import forgetting
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.features import check_members, raise_level
from woodpecker.streaming.metadata.node_session import forget_addresses, forget_node
from woodpecker.streaming.requests import Drain, Freeze, SetPolicy
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


@pytest.fixture(params=["removes", "marks"])
def _any_store(request, monkeypatch):
    async def remove(self, key, *, expect):
        return False

    if request.param == "marks":
        monkeypatch.setattr(MemoryMetadata, "remove", remove)


async def publish(world, name):
    client = StreamingClient(world.network.dialer("client"), ["c1:1"], runtime=world.runtime)
    async with client:
        await BrokerList(world.records, client.environment, name, None).register([("", name, 9092)])


async def brokers(world):
    found = (await world.records.load(KAFKA_BROKERS)).record.brokers
    return {one.node: one.number for one in found if one.addresses}


@pytest.mark.usefixtures("_any_store")
@on_virtual_time
async def test_departed_members_vanish_and_only_their_number_is_missed():
    world = await running("n1", "n2", "n3", "n4", "n5")
    await raise_level(world.records)
    await world.ask(SetPolicy(expected_nodes=3))
    await world.add_journal("n4")
    for name in world.nodes:
        await publish(world, name)
    term = world.coordinators["c1"].leadership
    await world.ask(Drain(node="n3"))
    await world.nodes.pop("n1").stop()
    await world.nodes.pop("n2").kill()
    await world.nodes.pop("n3").stop()
    await world.nodes.pop("n4").stop()
    await world.sleep(5)
    assert await known(world) == {"n2", "n3", "n4", "n5"}
    await world.sleep(40)
    assert await known(world) == {"n2", "n3", "n4", "n5"}
    assert _down_by_name(term) == {"n4": True, "n5": False}
    await world.sleep(40)
    assert await known(world) == {"n4", "n5"}
    assert term.missing_nodes() == 2
    await world.node("n1")
    await publish(world, "n1")
    assert await brokers(world) == {"n1": 1, "n4": 4, "n5": 5}
    await world.stop()


@pytest.mark.usefixtures("_any_store")
@on_virtual_time
async def test_a_forgotten_process_that_wakes_up_is_known_again():
    world = await running("n1", "n2")
    seen = await world.records.load(NODES.key("n1"))
    await forget_node(world.records, seen.record, seen.version)
    left = (await world.records.load(NODES.key("n1"))).record
    assert left is None or left.incarnation != seen.record.incarnation, "older versions check this"
    await world.sleep(10)
    assert (await world.node_info("n1")).is_alive and not world.nodes["n1"].lost
    assert (await world.records.load(NODES.key("n1"))).record.is_up
    await world.stop()


@pytest.mark.usefixtures("_any_store")
@on_virtual_time
async def test_the_departed_neither_block_an_upgrade_nor_slow_an_election():
    world = await running("n1", "n2", "n3", "n4", "n5")
    standby = await world.coordinator("c2")
    for name in ("n3", "n4", "n5"):
        await world.nodes.pop(name).kill()
    await world.records.change(NODES.key("n5"), lambda one: replace(one, features_max=LEVEL - 1))
    with pytest.raises(Refused, match="n5"):
        await check_members(world.records, LEVEL)
    await world.sleep(100)
    await check_members(world.records, LEVEL)
    await world.kill_coordinator("c1")
    assert await world.until(lambda: standby.leadership) < 7
    await world.stop()


@on_virtual_time
async def test_a_member_that_returns_while_its_addresses_are_removed_keeps_them():
    world = await running("n1")
    await raise_level(world.records)
    await publish(world, "n2")

    async def put_late(key, record, *, expect):
        await world.node("n2")
        await publish(world, "n2")
        return await world.records.put(key, record, expect=expect)

    with pytest.raises(Conflict):
        await forget_addresses(SimpleNamespace(load=world.records.load, put=put_late))
    await forget_addresses(world.records)
    assert await brokers(world) == {"n2": 1}
    await world.stop()


def test_a_sick_member_gets_longer_and_one_with_a_log_or_a_journal_gets_a_day():
    def is_due(seconds, **facts):
        record = NodeRecord(node="n1", incarnation="a", address="n1:1")
        facts = dict.fromkeys(("has_journal", "leads", "may_return", "is_sick"), False) | facts
        times = dict.fromkeys(("gone_ms", "silent_ms"), seconds * 1000)
        return forgetting.should_forget(forgetting.Absence(record=record, **times, **facts))

    for fact, seconds in {"is_sick": 600, "leads": 86_400, "has_journal": 86_400}.items():
        assert is_due(seconds, **{fact: True})
        assert not is_due(seconds - 1, **{fact: True})


async def has_a_journal(world):
    await world.add_journal("n1")
    await world.nodes.pop("n1").stop()
    await world.nodes.pop("n1.worker-2").kill()


async def gets_a_journal_late(world):
    await world.nodes.pop("n1").kill()
    await world.sleep(40)
    await world.add_journal("n1")


async def has_an_unreadable_journal(world):
    await world.calm.put("meta/nodes/n1", b"damaged", expect=None)
    await world.nodes.pop("n1").stop()


async def is_frozen(world):
    await world.ask(Freeze(node="n1"))
    await world.nodes.pop("n1").stop()


async def is_a_worker_of_a_running_member(world):
    await world.nodes.pop("n1.worker-2").kill()


async def still_sends_heartbeats(world):
    await world.nodes["n1"].server.close()


async def returns_at_the_last_moment(world):
    get = world.calm.get

    async def get_late(key):
        if key == "meta/nodes/n1" and "n1" not in world.nodes:
            await world.node("n1")
        return await get(key)

    world.calm.get = get_late
    await world.nodes.pop("n1").stop()


def misjudging(change):
    rule = forgetting.should_forget
    return forgetting, "should_forget", lambda one: rule(replace(one, **change(one)))


async def forget_any_version(records, record, _version):
    await forget_node(records, record, (await records.load(NODES.key(record.node))).version)


MUTANTS = {
    has_a_journal: (driver, "member_of", lambda node: node),
    gets_a_journal_late: misjudging(lambda _: {"has_journal": False}),
    has_an_unreadable_journal: misjudging(lambda _: {"has_journal": False}),
    is_frozen: misjudging(lambda one: {"record": replace(one.record, frozen=False)}),
    is_a_worker_of_a_running_member: misjudging(lambda _: {"may_return": False}),
    still_sends_heartbeats: misjudging(lambda one: {"silent_ms": one.gone_ms}),
    returns_at_the_last_moment: (driver, "forget_node", forget_any_version),
}


@pytest.mark.parametrize("is_mutated", [False, True])
@pytest.mark.parametrize("scenario", MUTANTS)
@on_virtual_time
async def test_a_member_is_kept_unless_its_safeguard_is_broken(scenario, is_mutated, monkeypatch):
    if is_mutated:
        monkeypatch.setattr(*MUTANTS[scenario])
    names = {"n1", "n1.worker-2", "n2", "n3"}
    world = await running(*sorted(names))
    remove, removals = world.calm.remove, []

    # A running member registers again, so the records at the end would hide the mistake.
    async def noting(key, *, expect):
        removals.append(await remove(key, expect=expect))
        return removals[-1]

    world.calm.remove = noting
    await scenario(world)
    journals = await world.calm.list("meta/nodes/")
    await world.sleep(100)
    assert any(removals) == is_mutated
    assert is_mutated or set(await world.records.all(NODES)) == names
    assert await world.calm.list("meta/nodes/") == journals
    await world.stop()


@on_virtual_time
async def test_a_member_that_returns_with_too_old_a_version_is_reported(monkeypatch):
    world = await running("n1", "n2", "n3")
    monkeypatch.setattr("tests.unit.streaming.coordinator.kit.LEVEL", LEVEL - 1)
    await world.nodes.pop("n3").kill()
    await world.node("n3")
    await world.sleep(30)
    (need,) = needs_of(await world.state(), [])
    assert need.level == "problem"
    assert "n3" in need.text and f"feature level {LEVEL}" in need.text
    await world.stop()
