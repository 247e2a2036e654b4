"""Measures how long ago each mirrored topic was complete, and whether it has stopped."""

from collections.abc import Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.mirror.health import decode, stop_reason_of
from woodpecker.streaming.meters.board import Board, Labels, Turns
from woodpecker.streaming.node.leader import PchannelLeader


class MirrorMeter:
    """Measures the mirrored partitions that one node leads, without a request to the store.

    Attributes:
        ages: in seconds, of each topic's oldest partition.
        stops: 1 for a stopped topic and 0 for another, from the leader of its first partition.
    """

    def __init__(self, limit: int, runtime: Runtime) -> None:
        self.ages = Board(limit, runtime)
        self.stops = Board(limit, runtime)
        self._runtime = runtime
        self._turns = Turns(runtime)

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Take new readings."""
        mirroring = [leader for leader in leaders if leader.sequencer.fold.mirrors]
        if mirroring:
            # No log is told when a copier stores a reason in a topic's record.
            await mirroring[0].context.catalog.sync()
        found = {leader: await self._read(leader) for leader in mirroring}
        await self.ages.publish({leader: ages for leader, (ages, _) in found.items()})
        await self.stops.publish({leader: stops for leader, (_, stops) in found.items()})

    async def _read(self, leader: PchannelLeader) -> tuple[dict[Labels, int], dict[Labels, int]]:
        fold, catalog = leader.sequencer.fold, leader.context.catalog
        ages, stops, now_ms = (
            dict[Labels, int](),
            dict[Labels, int](),
            self._runtime.now_us() // 1000,
        )
        for vcid, last in dict(fold.mirrors).items():
            if (channel := fold.vchannels.get(vcid)) is None:
                continue
            topic = await catalog.counted_under(vcid, channel.name)
            # A partition that is not known to have been complete counts from its creation.
            since_ms = decode(last.health_code).complete_ms or channel.tick // 1000
            ages[topic,] = max(ages.get((topic,), 0), (now_ms - since_ms) // 1000)
            if channel.name == topic and catalog.has(vcid, topic):
                stops[topic,] = int(bool(stop_reason_of(catalog.copy.channels[topic].attributes)))
            await self._turns.step()
        return ages, stops
