"""The active coordinator tells which of its standbys are too old for an upgrade."""

from dataclasses import replace

import pytest
from tests.unit.streaming.coordinator.kit import World

from woodpecker.errors import Unavailable
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.testing.virtual import on_virtual_time


async def with_standbys(url="memory://"):
    world = World(url=url)
    leader = await world.coordinator("c1")
    await world.until(lambda: leader.is_leader)
    for name in ("c2", "c3"):
        await world.coordinator(name)
    await world.sleep(60)
    return world, ReachabilityProbe(world.records, world.network.dialer("command"), "")


# In a bucket, a standby looks at the store rarely, and waits in another way.
@pytest.mark.deep
@pytest.mark.parametrize("url", ["memory://", "s3://bucket"])
@on_virtual_time
async def test_an_older_standby_is_seen_for_as_long_as_it_lives(url):
    world, command = await with_standbys(url)
    assert await command.older_standbys("c1:1") == ()
    second, third = (world.coordinators[name]._probe for name in ("c2", "c3"))
    second._probe = replace(second._probe, features_max=LEVEL - 1)
    third._probe = replace(third._probe, features_max=LEVEL - 1)
    for _ in range(10):
        assert await command.older_standbys("c1:1") == ("c2:1", "c3:1")
    await world.kill_coordinator("c3")
    assert await command.older_standbys("c1:1") == ("c2:1",)
    await world.kill_coordinator("c2")
    assert await command.older_standbys("c1:1") == ()
    await world.stop()


@on_virtual_time
async def test_only_a_living_leader_can_answer():
    world, command = await with_standbys()
    with pytest.raises(Unavailable, match="no longer leads"):
        await command.older_standbys("c2:1")
    await world.kill_coordinator("c1")
    with pytest.raises((Refused, Unavailable)):
        await command.older_standbys("c1:1")
    await world.stop()
