"""What the keeper of a replica asks of the leaders of its partitions."""

from collections.abc import Awaitable, Callable, Sequence

from woodpecker.base.runtime.waves import in_pool
from woodpecker.log.rules.channel_snapshots import NOTHING, SnapshotPosition, predates
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.holds import Holds
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.records import (
    Life,
    VchannelRecord,
    partition_name,
    partition_number,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.replicas.records import WHOLE
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.requests import AppendControl
from woodpecker.streaming.requests.holds import Fit, PositionVerdict, StatePosition

AT_ONCE = 32


def gone(channel: str) -> Refused:
    """Return the refusal for a channel that does not exist any more."""
    return Refused(Refusal(kind=ErrorCode.GONE, message=f"channel {channel!r} was deleted"))


def position_of(saved: SnapshotPosition, number: int) -> Position:
    """Return the position at which a snapshot is continued in the partition with this number."""
    origin = PartitionId(saved.vcid, number, saved.created_tick)
    return Position(saved.seq, saved.index, saved.tick, saved.low, saved.term).of(origin)


class FollowedPartitions:
    """All partitions of one channel, or one of them. Every method can raise Refused."""

    def __init__(
        self,
        catalog: ChannelCatalog,
        owners: Owners,
        holds: Holds,
        topic: VchannelRecord,
        partition: int,
    ) -> None:
        self._catalog = catalog
        self._owners = owners
        self._holds = holds
        self.channel, self.vcid, self.partition = topic.name, topic.vcid, partition
        self.first_number = max(partition, 0)

    def records(self) -> list[VchannelRecord]:
        """Return their records. A restore may have removed the one partition."""
        channels = self._catalog.channels
        topic = channels.get(self.channel)
        if topic is None or topic.vcid != self.vcid or topic.state is not Life.ACTIVE:
            raise gone(self.channel)
        numbers = range(topic.partitions) if self.partition == WHOLE else (self.partition,)
        found = (channels.get(partition_name(topic.name, number)) for number in numbers)
        return [record for record in found if record is not None]

    async def misfit(self, positions: Sequence[SnapshotPosition]) -> PositionVerdict | None:
        """Return why the channel cannot continue a state, or None if it can."""
        records = self.records()
        if len(positions) > len(records):
            text = f"it has {len(positions)} partitions, and the channel only {len(records)}"
            return PositionVerdict(fit=Fit.CUT_OFF, message=text)

        async def check(at: int) -> PositionVerdict:
            needed_from = Position(0) if predates(positions, at) else None
            state = StatePosition(position=Position(0), tombstones_end=needed_from)
            if at < len(positions) and (saved := positions[at]) != NOTHING:
                position = position_of(saved, partition_number(records[at]))
                end = Position(*saved.tombstones_end)
                state = StatePosition(position=position, origin=position.origin, tombstones_end=end)
            return (await self._holds.check(records[at], [state]))[0]

        verdicts = await in_pool(check, range(len(records)), AT_ONCE)
        return next((verdict for verdict in verdicts if verdict.fit is not Fit.CONTINUES), None)

    async def check_trim(self) -> None:
        """Raise what the leader would answer to a trim."""
        for first in self.records()[:1]:
            await self._owners.call(first.pchannel, _empty_trim(first))

    async def hold(
        self,
        replica: str,
        wanted: Callable[[], Awaitable[Sequence[Position] | None]],
        *,
        trim: bool,
    ) -> None:
        """Set the replica's holds, as ``Holds.set`` does."""
        for first in self.records()[:1]:
            is_whole = self.partition == WHOLE
            await self._holds.set(first, replica, wanted, is_whole=is_whole, trim=trim)


def _empty_trim(record: VchannelRecord) -> Callable[[int], AppendControl]:
    # Nothing lies below seq 0, so the leader only checks the request.
    return lambda term: AppendControl(
        pchannel=record.pchannel, term=term, kind="vc-trim", vcid=record.vcid
    )
