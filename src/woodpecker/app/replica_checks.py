"""Compares the snapshots of channels' replicas with the channels, for verify, repair and backups.

It folds the service's logs itself, so no member has to run. Snapshots of a channel that is not in
this store are only checked for damage.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Iterable, Mapping
from itertools import chain, repeat

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log, snapshot_log_of
from woodpecker.log.read.reader_start import acknowledged_tail
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.replicas.snapshot_checks import ADVICE, REPLACED_TRIES
from woodpecker.log.rules import channel_snapshots, snapshots
from woodpecker.log.rules.channel_snapshots import NOTHING, Head, Listing, Owner, SnapshotPosition
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import ChannelStart, stored_start
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.node.upkeep.forks import load_history

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Where one partition begins, and where its log ends and was cut off before."""

    partition: PartitionId
    start: ChannelStart
    end: int
    history: History

    def has_passed(self, position: SnapshotPosition) -> bool:
        """Whether messages that follow a snapshot's position were removed."""
        if position == NOTHING:
            return bool(self.start.offset)
        return self.start.is_missed_from(Position(position.seq, position.index, term=position.term))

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
        for vcid, vchannel in fold.vchannels.items():
            start = stored_start(fold, vcid, max(vchannel.seq, vchannel.trim_before))
            self._bounds[vchannel.name] = Bounds(
                partition=PartitionId(vcid, created_tick=vchannel.tick),
                start=start,
                end=fold.next_seq,
                history=history,
            )

    def continue_from(self, owner: Owner, positions: tuple[SnapshotPosition, ...]) -> bool | None:
        """Whether a replica can go on from these positions, or None if its channel is not here."""
        if (found := self._partitions_of(owner)) is None:
            return None
        positions += (NOTHING,) * (len(found) - len(positions))
        # A partition is unknown only if its log is damaged, which is reported on its own.
        return len(positions) == len(found) and all(
            bounds is None or bounds.continues(position)
            for bounds, position in zip(found, positions, strict=True)
        )

    def have_passed(self, owner: Owner, positions: tuple[SnapshotPosition, ...]) -> bool:
        """Whether some partition has removed messages that follow these positions."""
        pairs = zip(
            self._partitions_of(owner) or (), chain(positions, repeat(NOTHING)), strict=False
        )
        return any(bounds is not None and bounds.has_passed(position) for bounds, position in pairs)

    def _partitions_of(self, owner: Owner) -> list[Bounds | None] | None:
        first = owner.channel if owner.is_whole else owner.channel.removesuffix(":0")
        bounds = self._bounds.get(first)
        if bounds is None or bounds.partition.created_tick != owner.created_tick:
            return None
        count = self._counts.get(first, 1) if owner.is_whole else 1
        return [self._bounds.get(partition_name(first, number)) for number in range(count)]


class NeededLogs:
    """Finds the logs of snapshots that trimmed channels need, and that a backup lacks [C1074].

    Only a replica's subscription shows that a channel has snapshots, and in which log.
    """

    def __init__(self) -> None:
        self._created_ticks: dict[str, int] = {}
        self._holds: list[tuple[str, str]] = []  # a trimmed partition, and a subscription of it
        self._listed: set[tuple[str, int]] = set()

    def add_partitions(self, fold: Fold) -> None:
        """Note the partitions of one log."""
        for vcid, vchannel in fold.vchannels.items():
            self._created_ticks[vchannel.name] = vchannel.tick
            names = [x for _, x in fold.subscriptions.keys_of(vcid) if channel_snapshots.logs_in(x)]
            if names and stored_start(fold, vcid, max(vchannel.seq, vchannel.trim_before)).offset:
                self._holds += [(vchannel.name, name) for name in names]

    def add_listings(self, log: str, listings: Iterable[Listing]) -> None:
        """Note the lists of snapshots that a log has."""
        self._listed |= {(x.owner.subscription_in(log), x.owner.created_tick) for x in listings}

    async def problems(self, env: Environment) -> list[NotFound]:
        """Return an error for each log of this store that lacks snapshots, and warn of other logs."""
        lacking: dict[str, set[str]] = {}
        for partition, subscription in self._holds:
            first = partition.rpartition(":")[0]
            ticks = self._created_ticks[partition], self._created_ticks.get(first)
            if all((subscription, tick) not in self._listed for tick in ticks):
                channel = first if first in self._created_ticks else partition
                lacking.setdefault(subscription, set()).add(channel)
        problems = []
        for subscription, channels in sorted(lacking.items()):
            channel, names = min(channels), channel_snapshots.logs_in(subscription)
            others = f" and {len(channels) - 1:,} more" * (len(channels) > 1)
            needs = f"the snapshots that the trimmed channel {channel!r}{others} cannot do without"
            # A deleted log keeps its manifest for 30 days.
            here = [name for name in names if (await env.catalog.load(name)).manifest is not None]
            if not here:
                _log.warning("back up log %r of another store too: it has %s", names[0], needs)
                continue
            problems.append(
                NotFound(
                    f"log {here[0]!r} was deleted, or lacks {needs}: restore it from an earlier "
                    "backup, or save a snapshot from a replica that is still running. If the replica "
                    f"is no longer used, run `woodpecker subscription delete {channel} {subscription}`"
                )
            )
        return problems


async def read_channels(env: Environment) -> Channels:
    """Fold the service's logs up to their tails. Raises: Corrupt, NotFound, Unavailable."""
    records = StreamRecords(env.catalog.store, env.runtime)
    stored = await records.all(codec.VCHANNELS)
    channels = Channels({name: channel.record.partitions for name, channel in stored.items()})
    for pchannel in (await records.all(codec.PCHANNELS)).values():
        manifest = await env.catalog.read(pchannel.record.log)
        log = Log(env, manifest.name, manifest.log_id)
        fold = await checkpoints.load_checkpoint(records, log, env.runtime)
        end = max(fold.next_seq, await acknowledged_tail(env, log.name, log.log_id))
        await checkpoints.fold_rest(log, fold, end, checkpoints.ReplayProgress())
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
    for snapshot in listing.kept:
        names = [
            channel_snapshots.head_name(owner.name, snapshot),
            *snapshots.part_names(owner.name, snapshot),
        ]
        if copied is None or all(name in copied for name in names):
            head = await log.head_if_intact(owner, snapshot)
            if head is not None and await is_usable(log, head, channels):
                return True
    return False


async def is_overtaken(log: SnapshotLog, listing: Listing, channels: Channels) -> bool:
    """Whether trims or retention have left a replica nothing to start from in the store [C885].

    Starts only move forward, so a list that is still the same fits no later state either.
    """
    owner = listing.owner
    if not channels.have_passed(owner, ()):
        return False
    for snapshot in listing.kept:
        head = await log.head_if_intact(owner, snapshot)
        if head is None or not channels.have_passed(owner, head.places):
            return False
    return listing in await log.listings()


def how_to_remove(log: SnapshotLog, owner: Owner) -> str:
    """Return a sentence with the commands that delete all that a replica has left."""
    return (
        f"If the replica is no longer used, run `woodpecker subscription delete {owner.channel} "
        f"{owner.subscription_in(log.name)}` and `woodpecker cursor delete {log.name} "
        f"{snapshots.CURSOR_PREFIX}{owner.name} --force`"
    )


async def stranded(
    log: SnapshotLog,
    listings: Iterable[Listing],
    channels: Channels,
    copied: Container[str] | None = None,
) -> list[Corrupt]:
    """Return an error for each replica that cannot start."""
    return [
        Corrupt(
            f"log {log.name!r}: {listing.owner} cannot start, because no intact snapshot lies "
            f"between the start and the end of its channel: {ADVICE}. "
            f"{how_to_remove(log, listing.owner)}",
            where=f"log {log.name!r}: the snapshots of {listing.owner}",
        )
        for listing in listings
        # Without snapshots and without its channel, nothing is known against it.
        if listing.kept or channels.continue_from(listing.owner, ()) is not None
        if not await can_start(log, listing, channels, copied)
    ]


async def verify_replicas(log: Log) -> None:
    """Raise Corrupt if a replica that keeps its snapshots in this log cannot start."""
    saved = snapshot_log_of(log)
    listings = await saved.listings()
    for _ in range(REPLACED_TRIES):
        if not listings:
            return
        channels = await read_channels(saved.env)
        failed = [listing for listing in listings if not await can_start(saved, listing, channels)]
        # A list that was the same before and after the folds has allowed no further trim.
        now = await saved.listings()
        for error in await stranded(
            saved, [listing for listing in failed if listing in now], channels
        ):
            raise error
        owners = {listing.owner for listing in failed}
        listings = [listing for listing in now if listing.owner in owners and listing not in failed]
    raise Unavailable(
        f"log {log.name!r}: its snapshots are replaced faster than they can be verified; try again"
    )
