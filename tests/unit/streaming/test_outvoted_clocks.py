"""A member whose clock is far off steps aside, whether or not its signatures are needed [C1703]."""

import asyncio

import pytest
from tests.tiers import first_in_ci, in_ci
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security import passes
from woodpecker.base.security.keyring import Keyring
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.cluster import clocks
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.requests.base import members_only
from woodpecker.streaming.transport.memory import MemoryServer
from woodpecker.streaming.transport.services import Services

HOUR_US = 3_600_000_000


def demand_signatures(cluster, monkeypatch):
    """Refuse new calls and streams between members whose clocks differ, as gRPC's server does."""
    start = MemoryServer.start

    async def refuse(line, text):
        line.ends()[1].end(Refused(Refusal(kind=ErrorCode.DENIED, message=text)))

    def checked(server, line, work, name):
        names = line.maker._source, server.address
        ends = [cluster.machines.get(one.partition(".")[0]) for one in names]
        if all(ends):
            ahead_ms = (ends[0].runtime.now_us() - ends[1].runtime.now_us()) // 1000
            if abs(ahead_ms) > passes.LIFE_MS:
                work.close()
                work = refuse(line, passes.skew_text(ahead_ms))
        start(server, line, work, name)

    monkeypatch.setattr(MemoryServer, "start", checked)


def coordinators(cluster):
    sides = {name: cluster.town.sides.get(one.name) for name, one in cluster.machines.items()}
    return [name for name, side in sides.items() if side and side.member.coordinator.leadership]


def owners(cluster):
    return {leader.context.node for leader in cluster.leaders.values()}


async def sick(cluster):
    return {one.node: one.sick for one in (await cluster.ask(DescribeCluster())).nodes if one.sick}


async def write(cluster, name):
    channel = await cluster.client.create_channel(name, partitions=3, own_log=True)
    async with channel.producer() as producer:
        await producer.send(b"x")


@pytest.mark.parametrize("is_signed", in_ci([True], [False, True]))
@pytest.mark.parametrize("when", ["at birth", "as coordinator", "as member"])
def test_a_member_with_a_wrong_clock_steps_aside_until_it_is_right(when, is_signed, monkeypatch):
    async def scenario(cluster):
        if is_signed:
            demand_signatures(cluster, monkeypatch)
        name = "n1" if when == "as member" else "n0"
        if when == "at birth":
            cluster.start("n1"), cluster.start("n2")
        else:
            await cluster.grow()
            await write(cluster, "before")
            cluster.machines[name].runtime.clock_error_us = -3 * HOUR_US
        assert coordinators(cluster) == ["n0"]
        assert name in owners(cluster)

        await asyncio.sleep(30)
        assert await sick(cluster) == {name: "its clock is 10,800 s behind that of other members"}
        assert name not in (*owners(cluster), *(before := coordinators(cluster)))
        await write(cluster, "meanwhile")
        await asyncio.sleep(45)
        assert (coordinators(cluster), list(await sick(cluster))) == (before, [name])

        cluster.machines[name].runtime.clock_error_us = 0
        await asyncio.sleep(40)
        assert not await sick(cluster)
        await write(cluster, "after")
        assert name in owners(cluster)

    run_cluster(scenario, clock_error_us=-3 * HOUR_US * (when == "at birth"))


@pytest.mark.parametrize("is_signed", first_in_ci(1, [False, True]))
@pytest.mark.parametrize("hours", [(), (3,), (3, 6)])
def test_without_a_majority_the_coordinator_keeps_working(hours, is_signed, monkeypatch):
    async def scenario(cluster):
        if is_signed:
            demand_signatures(cluster, monkeypatch)
        for number, error in enumerate(hours, 1):
            cluster.start(f"n{number}", clock_error_us=error * HOUR_US)
        await asyncio.sleep(30)
        assert coordinators(cluster) == ["n0"]
        assert "n0" not in await sick(cluster)
        await write(cluster, "rows")

    run_cluster(scenario, clock_error_us=-3 * HOUR_US)


def test_an_outvoted_coordinator_resigns_only_seldom_if_nobody_replaces_it():
    assert clocks.may_resign(1, resigned_epoch=None, since_ms=0)
    assert clocks.may_resign(3, resigned_epoch=1, since_ms=20_000)
    assert not clocks.may_resign(2, resigned_epoch=1, since_ms=20_000)
    assert clocks.may_resign(2, resigned_epoch=1, since_ms=clocks.RETRY_MS)


@pytest.mark.parametrize("demands_secret", [False, True])
def test_a_refusal_for_the_time_says_how_far_the_clocks_differ(demands_secret):
    class Failing(Services):
        async def _answer(self, _):
            raise members_only()

    async def call():
        PRINCIPAL.set(authorizer.admit(shown, "/path"))
        await Failing(authorizer=authorizer).answer(DescribeCluster())

    runtime = SystemRuntime()
    authorizer = Authorizer(Keyring(), runtime, Rules(demands_secret=demands_secret))
    at_ms = runtime.now_us() // 1000 - 3_600_000
    shown = passes.header([passes.member_pass(b"secret")], "/path", at_ms)
    with pytest.raises(Refused, match=r"the clocks differ by 36\d\d s") as caught:
        asyncio.run(call())
    assert "secret" not in str(caught.value)
    assert -3_700_000 < passes.skew_ms_in(str(caught.value)) <= -3_600_000
