"""Members on a bucket, where each request costs money: they beat rarely, and are missed soon all the same."""

from collections import Counter
from typing import Any

import pytest
from tests.unit.streaming.coordinator.kit import World

from woodpecker.testing.virtual import on_virtual_time


class Bucket(World):
    """Counts what it is asked."""

    def __init__(self) -> None:
        super().__init__(url="s3://bucket")
        self.asked: Counter[str] = Counter()
        for name in ("get", "put", "list"):
            setattr(self.calm, name, self._counted(name, getattr(self.calm, name)))

    def _counted(self, name: str, ask: Any) -> Any:
        async def counted(*args: Any, **options: Any) -> Any:
            self.asked[name] += 1
            return await ask(*args, **options)

        return counted

    async def members(self, *names: str) -> None:
        """Each is a node and a stand-by; the first one leads."""
        for name in names:
            await self.coordinator(name)
            await self.node(f"{name}-node")
        await self.until(self.all_assigned)
        await self.sleep(90)

    def is_known(self, node: str) -> bool:
        """Whether the leader hears it."""
        leader = next(each for each in self.coordinators.values() if each.leadership is not None)
        assert leader.leadership is not None
        seen = leader.leadership.membership.fleet.nodes.get(node)
        incarnation = self.nodes[node].session.incarnation
        now_ms = self.runtime.monotonic_ms()
        return seen is not None and seen.record.incarnation == incarnation and seen.is_heard(now_ms)

    def silence(self, name: str) -> None:
        """Its machine is off, and nothing says so."""
        for other in {*self.coordinators, *(f"{node}:1" for node in self.nodes)} - {name}:
            for address in (f"{name}:1", f"{name}-node:1"):
                self.network.hold(other, address)
                self.network.hold(address, other)
        self.faults.is_away = False


@pytest.mark.deep
@on_virtual_time
async def test_an_idle_service_asks_little_of_its_bucket() -> None:
    world = Bucket()
    await world.members("m1", "m2", "m3")
    before = await world.pchannels()
    world.asked.clear()
    await world.sleep(600)
    assert 0.38 < world.asked["put"] / 600 < 0.45, "four records, each every ten seconds"
    assert world.asked["list"] / 600 < 0.25
    assert world.asked["get"] / 600 < 0.25
    assert await world.pchannels() == before
    await world.stop()


@pytest.mark.deep
@on_virtual_time
async def test_a_leader_that_nobody_hears_is_followed_before_its_session_ends() -> None:
    world = Bucket()
    await world.members("m1", "m2", "m3")
    leader = next(name for name, each in world.coordinators.items() if each.is_leader)
    world.silence(leader)
    others = [each for name, each in world.coordinators.items() if name != leader]
    assert 5 < await world.until(lambda: any(each.is_leader for each in others)) < 15
    await world.stop()


@pytest.mark.deep
@on_virtual_time
async def test_two_that_do_not_hear_each_other_leave_each_other_alone() -> None:
    world = Bucket()
    await world.members("m1", "m2")
    first, second = world.coordinators["m1"], world.coordinators["m2"]
    epoch = (await world.state()).epoch
    for one, other in (("m1", "m2:1"), ("m2", "m1:1")):
        world.network.hold(one, other)
        world.network.hold(other, one)
    await world.sleep(300)
    assert (first.is_leader, second.is_leader) == (True, False)
    assert (await world.state()).epoch == epoch
    await world.stop()


@on_virtual_time
async def test_a_leader_that_stops_is_followed_though_its_process_still_answers() -> None:
    """It hands its channels over meanwhile, which somebody has to give to others."""
    world = Bucket()
    await world.members("m1", "m2", "m3")
    await world.coordinators.pop("m1").stop()
    others = list(world.coordinators.values())
    assert await world.until(lambda: any(each.is_leader for each in others)) < 2
    await world.stop()


@on_virtual_time
async def test_a_member_that_stops_or_dies_is_left_at_once_and_found_when_it_is_back() -> None:
    world = Bucket()
    await world.members("m1", "m2", "m3")
    await world.nodes.pop("m2-node").stop()
    assert await world.until(world.all_assigned) < 3
    await world.node("m2-node")
    assert await world.until(lambda: world.is_known("m2-node")) < 3
    await world.stop()


@pytest.mark.deep
@on_virtual_time
async def test_the_log_names_a_member_that_dies_but_not_one_that_shuts_down(caplog) -> None:
    caplog.set_level("INFO", "woodpecker.streaming")
    world = Bucket()
    await world.members("m1", "m2", "m3")
    for name in world.nodes:
        await world.add_journal(name)
    await world.nodes.pop("m2-node").stop()
    await world.nodes.pop("m3-node").kill()
    await world.sleep(90)
    await world.node("m3-node")
    await world.sleep(30)
    lines = [line.partition(": ")[0] for line in caplog.messages if line.startswith("member ")]
    assert lines == [
        "member m3-node at m3-node:1 is down",
        "member m3-node at m3-node:1 is up again",
    ]
    await world.stop()
