"""Compares snapshots with the folds of their channel, for commands that work without a leader."""

from collections.abc import Iterable, Sequence
from itertools import chain, repeat

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.channel_snapshots import NOTHING, SnapshotPosition, predates
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import ChannelStart, lacks_tombstone, stored_start
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name
from woodpecker.streaming.core.replicas.records import WHOLE
from woodpecker.streaming.core.tables.holds import Holder
from woodpecker.streaming.core.values import PartitionId, Position

Positions = Sequence[SnapshotPosition]


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Where one partition begins, where its log ends and was cut off before, and who holds it."""

    partition: PartitionId
    start: ChannelStart
    tombstones_end: tuple[int, int]
    end: int
    history: History
    holders: Sequence[Holder]

    def has_passed(self, at: SnapshotPosition) -> bool:
        """Whether messages or tombstones that follow a snapshot's position were removed."""
        if at == NOTHING:
            return bool(self.start.offset)
        position = Position(at.seq, at.index, term=at.term)
        return self.start.is_missed_from(position) or lacks_tombstone(
            position, Position(*at.tombstones_end), self.tombstones_end
        )

    def continues(self, at: SnapshotPosition) -> bool:
        """Whether the partition has everything from a snapshot's position on."""
        if at == NOTHING:
            return not self.has_passed(at)
        origin = PartitionId(at.vcid, created_tick=at.created_tick)
        position = Position(at.seq, at.index, term=at.term).of(origin)
        return (
            self.history.refusal_of_origin(position, self.partition, "") is None
            and not self.has_passed(at)
            and at.seq <= self.end
            and self.history.refusal(position) is None
        )


@dataclass(frozen=True, slots=True)
class Followed:
    """The partitions that a replica follows.

    One is None if its log cannot be read. That is reported on its own, so it counts against nothing.
    """

    partitions: Sequence[Bounds | None]

    @property
    def is_trimmed(self) -> bool:
        """Whether a replica cannot start without a snapshot."""
        return self.has_passed(())

    def continues(self, positions: Positions) -> bool:
        """Whether a replica can go on from these positions."""
        fits = (bounds.continues(at) for bounds, at in self._paired(positions))
        return (
            len(positions) <= len(self.partitions)
            and all(fits)
            and not self._lacks_added(positions)
        )

    def has_passed(self, positions: Positions) -> bool:
        """Whether some partition has removed something that follows these positions."""
        passed = (bounds.has_passed(at) for bounds, at in self._paired(positions))
        return any(passed) or self._lacks_added(positions)

    def ends_before(self, positions: Positions) -> bool:
        """Whether a state at these positions is from a later moment."""
        is_beyond = (at.seq > bounds.end for bounds, at in self._paired(positions))
        return len(positions) > len(self.partitions) or any(is_beyond)

    def may_continue(self, positions: Positions) -> bool:
        """Like ``continues``, for a running store whose channel may have moved on since."""
        is_cut_off = (
            bounds.history.refusal(Position(at.seq, at.index, term=at.term))
            for bounds, at in self._paired(positions)
        )
        return self.continues(positions) or (self.ends_before(positions) and not any(is_cut_off))

    def _lacks_added(self, positions: Positions) -> bool:
        """Whether a partition that was added after a state has removed a tombstone."""
        return any(
            bounds is not None and predates(positions, number) and any(bounds.tombstones_end)
            for number, bounds in enumerate(self.partitions)
        )

    def _paired(self, positions: Positions) -> list[tuple[Bounds, SnapshotPosition]]:
        pairs = zip(self.partitions, chain(positions, repeat(NOTHING)), strict=False)
        return [(bounds, at) for bounds, at in pairs if bounds is not None]


class Channels:
    """The partitions of a store at one moment.

    Attributes:
        topics: the records of the channels, by the vcid of their partition 0.
    """

    def __init__(self, records: Iterable[VchannelRecord] = ()) -> None:
        self._records = {
            record.name: record
            for record in records
            if record.state in (Life.CREATING, Life.ACTIVE)
        }
        self.topics = {record.vcid: record for record in self._records.values() if not record.topic}
        self._bounds: dict[int, Bounds] = {}

    def add(self, fold: Fold, history: History) -> None:
        """Note the partitions of one log."""
        for vcid, vchannel in fold.vchannels.items():
            self._bounds[vcid] = Bounds(
                partition=PartitionId(vcid, created_tick=vchannel.tick),
                start=stored_start(fold, vcid, max(vchannel.seq, vchannel.trim_before)),
                tombstones_end=fold.archives.of(vcid).tombstones_end,
                end=fold.next_seq,
                history=history,
                holders=tuple(fold.holds.of(vcid)),
            )

    def followed(self, channel: str, partition: int = WHOLE) -> Followed:
        """Return all partitions of a channel, or one. One that does not exist gives none."""
        count = self._records[channel].partitions if channel in self._records else 0
        numbers = range(count) if partition == WHOLE else range(count)[partition : partition + 1]
        records = (self._records.get(partition_name(channel, number)) for number in numbers)
        return Followed([self._bounds.get(record.vcid) if record else None for record in records])

    def holders(self, channel: str) -> set[tuple[str, int]]:
        """Return the name and the partition, or WHOLE, of each replica that holds a channel."""
        return {
            (replica, WHOLE if is_whole else number)
            for number, bounds in enumerate(self.followed(channel).partitions)
            for replica, is_whole in (bounds.holders if bounds else ())
            # Partition 0 decides about a hold on the whole channel [C1142].
            if not (is_whole and number)
        }
