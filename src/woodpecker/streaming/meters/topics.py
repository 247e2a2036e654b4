"""Measures the size and the throughput of topics."""

from collections.abc import Mapping, Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.meters.board import OTHERS, Board, Labels, Turns, shown_as
from woodpecker.streaming.meters.topic_sizes import TopicSizes
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep.metrics import Traffic

Totals = tuple[int, int, int]  # messages written, their bytes, and messages delivered
_NOTHING = (0, 0, 0)


class TopicMeter:
    """Measures the partitions that one node leads. The largest topics are named.

    Attributes:
        totals: the counters. Traffic is added under the labels that its topic has at the time, so
            no counter ever falls. Each round replaces the mapping.
    """

    def __init__(self, limit: int, runtime: Runtime) -> None:
        self.sizes = Board(limit, runtime)
        self.totals: Mapping[Labels, Totals] = {}
        self._topic_sizes = TopicSizes(self.sizes, limit, runtime)
        self._turns = Turns(runtime)
        self._leaders: Sequence[PchannelLeader] = ()
        self._log_bounds: Sequence[tuple[int, int]] = ()

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Take new readings."""
        bounds = [(leader.earliest, leader.sequencer.fold.next_seq) for leader in leaders]
        # Sizes change only with the logs.
        if (leaders, bounds) != (self._leaders, self._log_bounds):
            await self._topic_sizes.measure(leaders)
        named = self.sizes.named
        others: Labels = (OTHERS,)
        totals = {name: self.totals.get(name, _NOTHING) for name in (*named, others)}
        # The leaders of the last round may have had traffic before they stopped.
        for leader in dict.fromkeys((*self._leaders, *leaders)):
            for vcid, traffic in leader.counts.take_traffic().items():
                channel = leader.sequencer.fold.vchannels.get(vcid)
                name = others
                if channel is not None:
                    topic = await leader.context.catalog.counted_under(vcid, channel.name)
                    name = shown_as((topic,), named)
                totals[name] = _plus(totals[name], traffic)
                await self._turns.step()
        self.totals, self._leaders, self._log_bounds = totals, leaders, bounds


def _plus(totals: Totals, traffic: Traffic) -> Totals:
    messages, size_bytes, delivered = totals
    return (
        messages + traffic.messages,
        size_bytes + traffic.size_bytes,
        delivered + traffic.delivered,
    )
