"""Keeps track of where a sink stands in its channel, and of the gaps that it may pass."""

import logging
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, OutOfRange
from woodpecker.tables.iceberg.core.gaps import Gap, Kind
from woodpecker.tables.iceberg.core.progress import (
    PartitionPosition,
    SinkProgress,
    is_same_channel,
    same_partitions,
)
from woodpecker.tables.iceberg.options import Options
from woodpecker.tables.iceberg.ports import Topic

PARTITIONS_AT_ONCE = 8

_log = logging.getLogger("woodpecker.iceberg")


class Positions:
    """Holds the fields of ``SinkProgress`` that move with each read, and describes them there.

    Attributes:
        has_jumped: they have passed a gap or a restore since the last commit. The next start must
            find that behind it, even if no message follows.
    """

    def __init__(self, topic: Topic, options: Options, stored: SinkProgress) -> None:
        self.current = list(stored.places)
        self.passed_tombstones = dict(stored.passed_tombstones)
        self.has_jumped = False
        self._topic = topic
        self._options = options
        self._stored = stored
        is_known = len(stored.copied) == len(stored.places)
        self._copied: list[PartitionPosition | None] = [
            *(stored.copied if is_known else stored.places)
        ]
        self._rewound: set[int] = set()

    def into(self, progress: SinkProgress) -> SinkProgress:
        """Return ``progress`` with the present positions."""
        positions = tuple(self.current)
        ahead = {
            at: end
            for at, position in enumerate(positions)
            if (end := self.passed_tombstones.get(at, (0, 0))) > (position.seq, position.index)
        }
        return replace(
            progress, places=positions, copied=tuple(self._copied), passed_tombstones=ahead
        )

    def reach(self, partition: int, position: PartitionPosition, *, has_rows: bool) -> None:
        """Note that a batch was read."""
        self.current[partition] = position
        if has_rows:
            self._copied[partition] = position

    def check_channel(self, ends: Sequence[PartitionPosition], *, has_subscription: bool) -> None:
        """Raise InvalidRequest or OutOfRange unless the positions are of this channel [C328]."""
        if not self.current:
            return
        stored, topic = self._stored, self._topic
        is_same = is_same_channel(
            stored, topic.created_tick, ends[0].vcid, has_subscription=has_subscription
        )
        if is_same is None:
            self.pass_gap(
                Kind.SUBSCRIPTION,
                f"channel {topic.name!r} lacks the subscription {stored.subscription}, so it may "
                "not be the channel from which the table was filled. Only if it is do the table's "
                "positions skip nothing",
            )
        elif not is_same:
            raise InvalidRequest(
                f"table {self._options.table} holds the messages of another channel called "
                f"{topic.name!r}, which was deleted or is in another service: name a new table, "
                "or rename this one"
            )

    async def follow_restore(self, ends: Sequence[PartitionPosition]) -> None:
        """Adapt to the partitions that a restore has removed, or has given other vcids."""
        is_brought_back = bool(self.current) and self.current[0].vcid != ends[0].vcid
        count = len(ends) if is_brought_back else same_partitions(self.current, ends)
        if count < len(self.current):
            if any(self._copied[count:]):
                name = self._topic.name
                self.pass_gap(
                    Kind.RESTORE, f"a restore has removed partition {count} of channel {name!r}"
                )
            del self.current[count:], self._copied[count:]
            self.has_jumped = True
        # Such a channel is in a new log, which cannot tell all the positions that it has lost.
        for partition in range(len(self.current)) if is_brought_back else ():
            if not await self._rewind(partition, ends[partition]):
                self.pass_gap(
                    Kind.RESTORE,
                    f"channel {self._topic.name!r} was restored from a backup, and partition "
                    f"{partition} may lack the last message that the table has of it",
                )
                copied = self._copied[partition]
                assert copied is not None
                self.current[partition] = await self._topic.after_time(partition, copied.tick)

    async def _rewind(self, partition: int, end: PartitionPosition) -> bool:
        """Return to just after the partition's last row, if it is sure to have survived a restore."""
        topic, copied = self._topic, self._copied[partition]
        if copied is None:
            position = await topic.first(self._stored.subscription, partition, is_added=False)
        elif await topic.has_kept(self._stored.subscription, partition, copied):
            self._copied[partition] = replace(copied, vcid=end.vcid)
            position = replace(copied, vcid=end.vcid, term=end.term)
        else:
            return False
        self.current[partition], self.has_jumped = position, True
        return True

    async def add_partitions(self, count: int, *, is_new_table: bool) -> None:
        """Find where to begin in the partitions that were never read."""
        topic, unread = self._topic, range(len(self.current), count)
        first = partial(topic.first, self._stored.subscription, is_added=not is_new_table)
        self.current += await in_pool(first, unread, PARTITIONS_AT_ONCE)
        self._copied += [None] * len(unread)
        if is_new_table:
            # The values that those tombstones deleted were removed even earlier [C63].
            self.passed_tombstones |= {at: topic.tombstones_end(at) for at in unread}

    def end_read(self, partition: int) -> None:
        """Note that a partition was read to its end."""
        self._rewound.discard(partition)

    async def get_past(self, partition: int, gap: Gap, end: PartitionPosition) -> None:
        """Move so that the next read does not meet this gap. Raises: OutOfRange."""
        # A place is the end of a shared log, so a restore may have lost only others' messages.
        if gap.kind is Kind.RESTORE and partition not in self._rewound:
            self._rewound.add(partition)
            if await self._rewind(partition, end):
                return
            # The message may have expired. The next read then tells whether its place was kept.
            if (copied := self._copied[partition]) is not None and copied.vcid == end.vcid:
                self.current[partition] = copied
                return
        self.pass_gap(gap.kind, f"in partition {partition}, {gap}", gap.earliest)
        if gap.kind is Kind.COMPACTION:
            self.passed_tombstones[partition] = self._topic.tombstones_end(partition)
        else:
            self.current[partition] = await self._topic.after_gap(partition, gap)

    def pass_gap(self, kind: Kind, problem: str, earliest: int | None = None) -> None:
        """Raise OutOfRange, unless gaps of this kind are allowed [C325]."""
        text = f"table {self._options.table} has a gap of the kind {kind}: {problem}"
        if kind not in self._options.allowed:
            advice = (
                f"To accept that and continue, use allow=['{kind}:{self._topic.name}'], or "
                "allow_gaps=True for every kind. Otherwise name a new table"
            )
            raise OutOfRange(f"{text}. {advice}", earliest=earliest)
        _log.warning("%s; continuing", text)
        self.has_jumped = True
