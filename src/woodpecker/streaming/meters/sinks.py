"""Turns the reports of Iceberg sinks into metrics, which therefore remain when a sink dies."""

from collections import Counter
from collections.abc import Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.meters.board import Board, Labels, Turns
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.tables.iceberg.core import reports
from woodpecker.tables.iceberg.core.names import table_of

_Readings = tuple[Counter[Labels], Counter[Labels], Counter[Labels]]


class SinkMeter:
    """Measures by table and topic, from memory. Only a topic's first partition has the report."""

    def __init__(self, limit: int, runtime: Runtime) -> None:
        self.misfits = Board(limit, runtime)
        self.rises = Board(limit, runtime)
        self.stops = Board(limit, runtime)
        self._runtime = runtime
        self._turns = Turns(runtime)

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Take new readings."""
        found = {leader: await self._read(leader) for leader in leaders}
        for at, board in enumerate((self.misfits, self.rises, self.stops)):
            await board.publish({leader: readings[at] for leader, readings in found.items()})

    async def _read(self, leader: PchannelLeader) -> _Readings:
        fold, now_s = leader.sequencer.fold, self._runtime.now_us() / 1e6
        misfits, rises, stops = Counter[Labels](), Counter[Labels](), Counter[Labels]()
        for (vcid, name), row in list(fold.subscriptions.items()):
            report, channel = reports.decode(row.holder), fold.vchannels.get(vcid)
            if report and channel and (table := table_of(name)):
                labels = table, await leader.context.catalog.counted_under(vcid, channel.name)
                misfits[labels] += report.tally.misfits
                rises[labels] += report.tally.is_rising
                stops[labels] += report.stop_reason(now_s) is not None
            await self._turns.step()
        return misfits, rises, stops
