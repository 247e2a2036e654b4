"""A reader that merges two logs by their ticks, on the model of the distant bucket."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.company.cluster import SimulatedCluster, run_simulated
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import PAYLOAD
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.settings import DEFAULTS

SETTLE_S, QUIET_S, PROBE_S, POLL_S = 20.0, 100.0, 0.5, 0.01
AGREED_US = 100_000  # a tick this close to the clock has no lead worth measuring
PATIENCE_S = 120.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """What the reader sees once the log is served again.

    Attributes:
        late_s: the longest wait from a message's acknowledgement until the merge could yield it.
        agreed_s: how long the log's ticks stayed ahead of the clock, up to ``PATIENCE_S``.
    """

    late_s: float
    agreed_s: float


class Merge:
    """Tracks the newest tick of each channel. A merge can yield all up to the lowest of them."""

    def __init__(self, channels: Sequence[Channel]) -> None:
        self._ticks = {channel.name: -1 for channel in channels}
        self._changed = asyncio.Condition()

    async def follow(self, channel: Channel) -> None:
        """Read the messages and tick signals of one channel, until cancelled."""
        async with channel.consume(ticks=True) as items:
            async for item in items:
                async with self._changed:
                    self._ticks[channel.name] = item.tick
                    self._changed.notify_all()

    async def wait_for(self, tick: int) -> float:
        """Wait until every channel has reached ``tick``, and return the seconds that took."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        async with self._changed:
            await self._changed.wait_for(lambda: min(self._ticks.values()) >= tick)
        return loop.time() - began


def after_crashes(distance: Distance, *, crashes: int, is_quiet: bool) -> Recovery:
    """Kill the leader of one log, and then each successor as soon as it has taken a message.

    Args:
        is_quiet: whether the log is idle before the first crash. Otherwise it has just been written.
    """

    async def work(cluster: SimulatedCluster, channels: Sequence[Channel]) -> Recovery:
        async with _merging(channels) as merge, channels[0].producer("writer") as producer:
            tick = (await producer.send(PAYLOAD)).tick
            if is_quiet:
                await asyncio.sleep(QUIET_S)
                await _next_write(cluster, channels[0])
            for _ in range(crashes):
                cluster.crash(_leader_of(cluster, channels[0]))
                tick = (await producer.send(PAYLOAD)).tick
            loop, runtime = asyncio.get_running_loop(), cluster.bucket.runtime
            served, waits = loop.time(), [asyncio.ensure_future(merge.wait_for(tick))]
            agreed_s = 0.0
            while agreed_s < PATIENCE_S:
                await asyncio.sleep(PROBE_S)
                sent_us, agreed_s = runtime.now_us(), loop.time() - served
                tick = (await producer.send(PAYLOAD)).tick
                waits.append(asyncio.ensure_future(merge.wait_for(tick)))
                if tick - sent_us < AGREED_US:
                    break
            return Recovery(late_s=max(await asyncio.gather(*waits)), agreed_s=agreed_s)

    return _run(work, distance, members=crashes + 2)


def idle_puts_a_minute(distance: Distance, *, is_merged: bool, minutes: int) -> float:
    """Return the PUTs of the whole idle cluster, with or without a reader that merges two logs."""

    async def work(cluster: SimulatedCluster, channels: Sequence[Channel]) -> float:
        async with _merging(channels if is_merged else []):
            await asyncio.sleep(QUIET_S)
            before = cluster.bucket.traffic()
            await asyncio.sleep(60 * minutes)
            return (cluster.bucket.traffic() - before).requests["put"] / minutes

    return _run(work, distance, members=3)


def _run[T](
    work: Callable[[SimulatedCluster, Sequence[Channel]], Coroutine[Any, Any, T]],
    distance: Distance,
    *,
    members: int,
) -> T:
    """Run ``work`` with a cluster, and two channels that different members lead."""

    async def run() -> T:
        cluster = SimulatedCluster(ModelBucket(distance), replace(DEFAULTS, expected_nodes=members))
        await asyncio.gather(*(cluster.start(f"member-{number}") for number in range(members)))
        async with cluster.client() as client:
            first, *others = await client.create_channels(["a", "b", "c"])
            await asyncio.sleep(SETTLE_S)
            leader = _leader_of(cluster, first)
            second = next(one for one in others if _leader_of(cluster, one) != leader)
            return await work(cluster, [first, second])

    return run_simulated(run)


@asynccontextmanager
async def _merging(channels: Sequence[Channel]) -> AsyncIterator[Merge]:
    merge = Merge(channels)
    async with asyncio.TaskGroup() as group:
        readers = [group.create_task(merge.follow(channel)) for channel in channels]
        yield merge
        await cancel_and_wait(*readers)


def _leader_of(cluster: SimulatedCluster, channel: Channel) -> str:
    return next(name for name, one in cluster.members.items() if channel.pchannel in one.logs)


async def _next_write(cluster: SimulatedCluster, channel: Channel) -> None:
    """Wait until an idle log has renewed its tick limit, which is the worst moment for a crash."""
    node = cluster.members[_leader_of(cluster, channel)].member.node
    assert node is not None
    leader = node.owners[channel.pchannel].serving
    assert leader is not None
    before = leader.sequencer.acked
    while leader.sequencer.acked == before:  # noqa: ASYNC110  nothing signals it
        await asyncio.sleep(POLL_S)
