"""Compares the snapshots of channels' replicas with the channels, for verify, repair and backups.

It folds the service's logs itself, so no member has to run. Snapshots of a channel that is not in
this store are only checked for damage.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

from woodpecker.client.channel_snapshots import SnapshotLog
from woodpecker.client.environment import Environment
from woodpecker.client.log import Log, snapshot_log_of
from woodpecker.client.reader_start import acknowledged_tail
from woodpecker.client.snapshot_checks import ADVICE, REPLACED_TRIES
from woodpecker.core import channel_snapshots, snapshots
from woodpecker.core.channel_snapshots import NOTHING, Head, Listing, Owner, Place
from woodpecker.errors import Corrupt, Unavailable
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import ChannelStart, stored_start
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.node.upkeep.forks import load_history


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Where one partition begins, and where its log ends and was cut off before."""

    partition: PartitionId
    start: ChannelStart
    end: int
    history: History

    def continues(self, place: Place) -> bool:
        """Whether the partition has everything from a snapshot's place on."""
        if place == NOTHING:
            return not self.start.offset
        origin = PartitionId(place.vcid, created_tick=place.created_tick)
        position = Position(place.seq, place.index, term=place.term).of(origin)
        return (
            self.history.refusal_of_origin(position, self.partition, "") is None
            and not self.start.is_missed_from(position)
            and place.seq <= self.end
            and self.history.refusal(position) is None
        )


class Channels:
    """The partitions of a store at one moment.

    Args:
        counts: how many partitions each channel has.
    """

    def __init__(self, counts: Mapping[str, int]) -> None:
        self._counts = counts
        self._bounds: dict[str, Bounds] = {}

    async def add(self, log: Log, fold: Fold) -> None:
        """Note the partitions of one log."""
        history = await load_history(log)
        for vcid, one in fold.vchannels.items():
            start = stored_start(fold, vcid, max(one.seq, one.trim_before))
            self._bounds[one.name] = Bounds(
                partition=PartitionId(vcid, created_tick=one.tick),
                start=start,
                end=fold.next_seq,
                history=history,
            )

    def continue_from(self, owner: Owner, places: tuple[Place, ...]) -> bool | None:
        """Whether a replica can go on from these places, or None if its channel is not here."""
        first = owner.channel if owner.is_whole else owner.channel.removesuffix(":0")
        if (
            first not in self._bounds
            or self._bounds[first].partition.created_tick != owner.created_tick
        ):
            return None
        count = self._counts.get(first, 1) if owner.is_whole else 1
        found = [self._bounds.get(partition_name(first, number)) for number in range(count)]
        places += (NOTHING,) * (count - len(places))
        # A partition is unknown only if its log is damaged, which is reported on its own.
        return len(places) == count and all(
            bounds is None or bounds.continues(place)
            for bounds, place in zip(found, places, strict=True)
        )


async def read_channels(env: Environment) -> Channels:
    """Fold the service's logs up to their tails. Raises: Corrupt, NotFound, Unavailable."""
    records = StreamRecords(env.catalog.store, env.runtime)
    stored = await records.all(codec.VCHANNELS)
    channels = Channels({name: one.record.partitions for name, one in stored.items()})
    for one in (await records.all(codec.PCHANNELS)).values():
        manifest = await env.catalog.read(one.record.log)
        log = Log(env, manifest.name, manifest.log_id)
        fold = await checkpoints.load_checkpoint(records, log, env.runtime)
        end = max(fold.next_seq, await acknowledged_tail(env, log.name, log.log_id))
        await checkpoints.fold_rest(log, fold, end, checkpoints.Progress())
        await channels.add(log, fold)
    return channels


async def is_usable(log: SnapshotLog, head: Head, channels: Channels) -> bool:
    """Whether a snapshot fits its channel, and its parts are intact."""
    return channels.continue_from(head.owner, head.places) is not False and await log.is_intact(
        head
    )


async def can_start(
    log: SnapshotLog, listing: Listing, channels: Channels, copied: Container[str] | None = None
) -> bool:
    """Whether a new replica can start from a listed snapshot, or else from the channel alone.

    Args:
        copied: the only objects that count, unless it is None.
    """
    owner = listing.owner
    if channels.continue_from(owner, ()):
        return True
    for one in listing.kept:
        names = [
            channel_snapshots.head_name(owner.name, one),
            *snapshots.part_names(owner.name, one),
        ]
        if copied is None or all(name in copied for name in names):
            head = await log.head_if_intact(owner, one)
            if head is not None and await is_usable(log, head, channels):
                return True
    return False


async def stranded(
    log: SnapshotLog,
    listings: Iterable[Listing],
    channels: Channels,
    copied: Container[str] | None = None,
) -> list[Corrupt]:
    """Return an error for each replica that cannot start."""
    return [
        Corrupt(
            f"log {log.name!r}: {one.owner} cannot start, because no intact snapshot lies between "
            f"the start and the end of its channel: {ADVICE}. If the replica is no longer used, run "
            f"`woodpecker cursor delete {log.name} {snapshots.CURSOR_PREFIX}{one.owner.name} --force`",
            where=f"log {log.name!r}: the snapshots of {one.owner}",
        )
        for one in listings
        # Without snapshots and without its channel, nothing is known against it.
        if one.kept or channels.continue_from(one.owner, ()) is not None
        if not await can_start(log, one, channels, copied)
    ]


async def verify_replicas(log: Log) -> None:
    """Raise Corrupt if a replica that keeps its snapshots in this log cannot start."""
    saved = snapshot_log_of(log)
    listings = await saved.listings()
    for _ in range(REPLACED_TRIES):
        if not listings:
            return
        channels = await read_channels(saved.env)
        failed = [one for one in listings if not await can_start(saved, one, channels)]
        # A list that was the same before and after the folds has allowed no further trim.
        now = await saved.listings()
        for error in await stranded(saved, [one for one in failed if one in now], channels):
            raise error
        owners = {one.owner for one in failed}
        listings = [one for one in now if one.owner in owners and one not in failed]
    raise Unavailable(
        f"log {log.name!r}: its snapshots are replaced faster than they can be verified; try again"
    )
