"""What the metrics and the console say about mirrors, on two members and virtual time."""

import asyncio

import pytest
from tests.unit.server.test_named_metrics import a_cluster
from tests.unit.streaming.mirror_kit import Copier

from woodpecker.server.console.answers import Mirror
from woodpecker.server.console.mirrors import mirror_needs, mirror_of, mirrors_among
from woodpecker.streaming.core.mirror.health import BEGUN, STOPPED, mark_for
from woodpecker.streaming.requests import ChangeChannel
from woodpecker.streaming.requests.mirror import MirroredPartition
from woodpecker.testing.virtual import on_virtual_time

NOW_MS = 1_800_000_000_000


@on_virtual_time
async def test_a_dead_and_a_stopped_mirror_show_until_they_are_promoted():
    async with a_cluster() as cluster:
        await cluster.fill("ordinary", 1)
        copier = await Copier(cluster.client, "t").create(partitions=4)
        mirrors, begun_ms = copier.mirrors, cluster.runtime.now_us() // 1000

        async def needs():
            now_ms = cluster.runtime.now_us() // 1000
            found = await mirrors_among(mirrors, await mirrors.topics(), now_ms)
            return [one.text for one in mirror_needs(found, now_ms)]

        def oldest():
            name = "woodpecker_mirror_complete_age_seconds"
            samples = [one for member in "ab" for one in cluster.samples(member)]
            return max((one.value for one in samples if one.name == name), default=None)

        assert await needs() == ["The mirror of t is not complete yet."]
        for at in range(4):
            await copier.append(0, 0, partition=at, complete_ms=begun_ms - 96_500 * at)
        assert await needs() == []
        assert await cluster.soon("mirror_stopped", "topic") == {"t": 0}
        assert 300 <= oldest() < 310
        assert (await needs())[0].startswith("The mirror of t was last complete 5 min ago.")
        await mirrors.change(ChangeChannel(name="t", attributes=((STOPPED, "why"),)))
        assert await cluster.soon("mirror_stopped", "topic") == {"t": 1}
        assert await needs() == ["The mirror of t has stopped: why."]
        await copier.promote(None)
        assert (await cluster.soon("mirror_stopped", "topic"), oldest()) == ({}, None)
        assert await needs() == []


@on_virtual_time
async def test_a_leader_that_does_not_answer_hides_only_its_own_topics():
    async with a_cluster() as cluster:
        for name in "tu":
            mirrors = (await Copier(cluster.client, name).create()).mirrors
        topics = await mirrors.topics()
        await cluster.members["b"].server.close()
        found = await asyncio.wait_for(mirrors_among(mirrors, topics, 0), 5)
        assert sorted(one.state for one in found.values()) == ["copying", "unknown"]


@pytest.mark.parametrize(
    ("stored", "idle_ms", "state"),
    [
        (BEGUN, 0, "copying"),
        (mark_for(7), 0, "checking"),
        (0, 400_000, "late"),
        (mark_for(7), 400_000, "late"),
    ],
)
def test_a_copy_without_a_time_is_late_once_nothing_arrives(stored, idle_ms, state):
    partition = MirroredPartition(vcid=1, complete_ms=stored, copied_ms=NOW_MS - idle_ms)
    found = mirror_of([partition], "", NOW_MS)
    assert (found.state, found.complete_at_ms) == (state, None)


def test_many_topics_make_few_findings():
    late = Mirror(state="late", complete_at_ms=NOW_MS - 600_000, stop_reason="")
    stopped = Mirror(state="stopped", complete_at_ms=None, stop_reason="why")
    needs = mirror_needs({f"t{at}": (late, stopped)[at % 2] for at in range(4_000)}, NOW_MS)
    assert len(needs) == 5
    assert needs[-1].text.startswith("The mirror of t0, t2, t4 and 1,997 more was last complete")
