"""Partly broken members on virtual time. ``kafka_sim/ward.py`` has the checks that all cases share."""

import asyncio
from dataclasses import replace

import pytest
from tests.combinations.stateful.cluster import fill
from tests.kit.kafka_sim.ailments import OF_LINKS, OF_STORE, ailing
from tests.kit.kafka_sim.ledger import Topic
from tests.kit.kafka_sim.plan import KEPT, ailing_plan
from tests.kit.kafka_sim.run import KafkaCourse
from tests.kit.stream_sim.course import run_course
from tests.kit.stream_sim.town import SlotDialer, created
from tests.simulation.mutant_kit import find_mutant, likeliest_first
from tests.tiers import first_in_ci

from woodpecker.streaming import settings
from woodpecker.streaming.member import Roles
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.sim.weather import Fault

# CI gives each ailment one victim, and the release suite gives it the other.
ONE_VICTIM = [
    pytest.param(ailment, victim, marks=[pytest.mark.slow] * ((row + column) % 2))
    for row, ailment in enumerate([*OF_STORE, *OF_LINKS])
    for column, victim in enumerate(("member", "coordinator"))
]
QUORUM = (Topic(name=KEPT, partitions=3, mode="quorum"),)
MIXED = (Topic(name=KEPT, partitions=3), Topic(name="quick", partitions=3, mode="quorum"))
SETTINGS = replace(settings.DEFAULTS, expected_nodes=3)


@pytest.fixture(autouse=True)
def rare_heartbeats(monkeypatch):
    """Members send and read heartbeats as rarely as in a real bucket."""
    monkeypatch.setattr(settings, "is_billed", lambda _: True)


def run(ailment, victim, prepare=lambda _: None, **changes):
    plan, courses = replace(ailing_plan(ailment, victim), settings=SETTINGS, **changes), []

    def make(town):
        courses.append(KafkaCourse(town, plan))
        prepare(courses[0])
        return courses[0]

    result = run_course(1, plan, make, None)
    assert result.is_good, result.violations
    return courses[0]


def probes(town):
    return town.to_objects.seen["create probe"]


@pytest.mark.slow
@pytest.mark.parametrize(("ailment", "victim"), ONE_VICTIM)
def test_a_member_steps_aside_and_returns_after_the_repair(ailment, victim):
    course = run(ailment, victim)
    assert course.ward.moves == 1
    assert len(course.ward.blamed) <= 1


@pytest.mark.parametrize(
    ("topics", "victim"), first_in_ci(1, [(QUORUM, "coordinator"), (MIXED, "member")])
)
def test_a_member_with_logs_of_mode_quorum_steps_aside(topics, victim):
    assert len(run("hangs", victim, topics=topics, users="xy").ward.blamed) == 1


@pytest.mark.parametrize("ailment", first_in_ci(1, ["hangs", "refuses", "is slow"]))
def test_trouble_that_everybody_has_is_reported_and_moves_nothing(ailment):
    ward = run(ailment, "everybody", active_s=90.0).ward
    assert (ward.moves, bool(ward.store_fault)) == (0, True)


@pytest.mark.parametrize("ailment", first_in_ci(1, ["jitters", "throttles"]))
def test_an_unsteady_store_moves_nothing(ailment):
    assert not run(ailment, "everybody", active_s=120.0).ward.moves


def test_mode_quorum_keeps_flowing_through_an_outage_of_the_bucket():
    ward = run("hangs", "everybody", topics=QUORUM, users="y").ward
    assert not ward.moves
    assert ward.longest_wait_s < 6


@pytest.mark.slow
def test_a_healthy_cluster_makes_no_probe_even_if_a_clock_jumps_or_a_journal_hangs():
    def prepare(course):
        machines, at_ms = course.town.machines, course.town.loop.at_ms
        at_ms(25_000, lambda: setattr(machines["n1.0"].runtime, "clock_error_us", 240_000_000))
        at_ms(55_000, lambda: setattr(machines["n1.0"].runtime, "clock_error_us", 0))
        at_ms(25_000, lambda name: machines[name].process.stop(), "j1.0")
        at_ms(55_000, lambda name: machines[name].process.wake(), "j1.0")

    course = run("is well", "everybody", prepare, topics=MIXED, users="y")
    assert (probes(course.town), course.ward.moves) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["kafka_blames_everybody", "kafka_forgets_a_relapse", "kafka_gives_logs_to_the_sick"]
)
def test_the_mutants_of_the_rule_break_its_own_checks(name):
    result = find_mutant(name, likeliest_first(name, range(200))[:10])
    assert result is not None
    assert result.violations[0].startswith(("blame: ", "draining: ", "recovery: "))


class Cluster:
    """Members with chosen names, for the cases that the simulator's own cluster cannot have."""

    def __init__(self, town, scenario):
        self.town, self.members = town, {}
        self.run = lambda: scenario(self)

    async def start(self, *names, old=""):
        for name in names:
            machine = self.town.machine(name, *self.town.plan.weathers())
            store = machine.client(background=False)
            await store.open()
            roles = Roles(coordinator=True, node="" if name == "alone" else name)
            dialer = SlotDialer(self.town, name)
            member = SimulatedMember(store, self.town.streams, name, SETTINGS, roles, dialer=dialer)
            if name == old:
                member.node.checkups = member.node._statuses._checkups = None
            await member.start()
            self.members[name] = member
            await asyncio.sleep(0.1)
        await asyncio.sleep(10)

    def ailing(self, ailment, *names):
        return ailing(self.town, ailment, [self.town.machines[one] for one in names], 1)

    async def state(self):
        (active,) = (one.coordinator for one in self.members.values() if one.coordinator.leadership)
        return await active.assign(DescribeCluster())

    async def sick_after(self, seconds):
        await asyncio.sleep(seconds)
        return [one.node for one in (await self.state()).nodes if one.sick]

    async def produce(self, payload):
        """Keep writing to a new channel, and return the member that leads it."""
        client = self.town.client(self.town.machine("user", *self.town.plan.weathers()))
        channel = await created(self.town, await client.__aenter__(), "load")
        producer = await channel.producer().__aenter__()

        async def keep_sending():
            async with asyncio.TaskGroup() as sends:
                while True:
                    sends.create_task(producer.send(payload))
                    await asyncio.sleep(0.3)

        self.load = asyncio.ensure_future(keep_sending())
        await asyncio.sleep(2)
        return next(one.node for one in (await self.state()).pchannels if one.status.vchannels)


def in_cluster(scenario):
    def test():
        result = run_course(1, ailing_plan("", ""), lambda town: Cluster(town, scenario), None)
        assert result.is_good, "\n".join(result.violations)

    return test


@in_cluster
async def test_all_workers_of_an_idle_member_step_aside_together(cluster):
    await cluster.start("m0", "m1", "m1.worker-2")
    with cluster.ailing("hangs", "m1.worker-2"):
        assert await cluster.sick_after(40) == ["m1", "m1.worker-2"]
        assert {one.node for one in (await cluster.state()).pchannels} == {"m0"}
        assert "did not answer" in cluster.members["m1"].node.health_problem
    assert not await cluster.sick_after(50)
    before = probes(cluster.town)
    await asyncio.sleep(30)
    assert probes(cluster.town) == before > 0
    assert not [key for key in cluster.town.bucket.objects if key.startswith("probe/")]


@in_cluster
async def test_a_verdict_outlives_its_coordinator(cluster):
    await cluster.start("m0", "m1", "m2")
    with cluster.ailing("refuses", "m2"):
        assert await cluster.sick_after(35) == ["m2"]
        await cluster.members.pop("m0").stop()
        assert await cluster.sick_after(8) == ["m2"]
        assert {one.node for one in (await cluster.state()).pchannels} == {"m1"}


@in_cluster
async def test_a_member_that_makes_no_probes_is_never_blamed(cluster):
    await cluster.start("m0", "m1", "m2", old="m2")
    with cluster.ailing("refuses", "m1"), cluster.ailing("one way", "m0", "m2", "m1"):
        assert await cluster.sick_after(45) == ["m1"]


@in_cluster
async def test_a_node_is_not_ready_without_a_coordinator_only_while_one_is_running(cluster):
    await cluster.start("alone", "m1", "m2")
    nodes = [cluster.members[name].node for name in ("m1", "m2")]
    with cluster.ailing("one way", "m1", "alone", "m2"):
        await asyncio.sleep(40)
        assert [bool(node.health_problem) for node in nodes] == [True, False]
    for member in reversed(cluster.members.values()):
        await member.coordinator.stop()
    await asyncio.sleep(40)
    assert not any(node.health_problem for node in nodes)


@pytest.mark.slow
@in_cluster
async def test_a_flood_that_fills_a_members_uplink_is_no_sickness(cluster):
    await cluster.start("n0", "n1", "n2")
    leader = await cluster.produce(bytes(1 << 20))
    with cluster.ailing("is slow", leader):
        assert not await cluster.sick_after(35)


@pytest.mark.slow
@in_cluster
async def test_of_full_members_only_a_sick_one_is_replaced_and_within_45_seconds(cluster):
    await cluster.start("n0", "n1", "n2")
    for member in cluster.members.values():
        fill(member.node.scheduler)
    leader = await cluster.produce(b"message")
    assert not await cluster.sick_after(30)
    with cluster.ailing("hangs", leader):
        assert await cluster.sick_after(45) == [leader]
        logs = (await cluster.state()).pchannels
        assert all(one.node != leader and one.status.state == "serving" for one in logs)
        assert any(one.status.bytes_s for one in logs)


@in_cluster
async def test_one_bad_log_condemns_none_of_its_leaders(cluster):
    await cluster.start("n0", "n1", "n2")
    leader = await cluster.produce(b"message")
    (owner,) = cluster.members[leader].node.owners.values()
    blocks = f"create block {owner.leader.log.log_id[:4]}"
    for machine in cluster.town.machines.values():
        machine.lines[0].harm = lambda _, request: Fault.SILENT if blocks in request.text else 0
    assert not await cluster.sick_after(50)
    assert probes(cluster.town)
