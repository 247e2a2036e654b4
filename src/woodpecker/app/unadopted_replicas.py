"""Checks the snapshots that 0.6.0 listed in users' logs, until the service has adopted them.

A store keeps them that way below feature level 11, and still needs backups, checks and repairs.
Those of a channel that is not in this store are only checked for damage.
"""

import logging
from collections.abc import Container, Iterable

from woodpecker.app.replica_checks import read_channels
from woodpecker.errors import Corrupt, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log, snapshot_log_of
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.replicas.snapshot_checks import ADVICE, REPLACED_TRIES
from woodpecker.log.rules import channel_snapshots, snapshots
from woodpecker.log.rules.channel_snapshots import Head, Listing, Owner
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import stored_start
from woodpecker.streaming.core.replicas.fitting import Channels, Followed

_log = logging.getLogger("woodpecker.backup")


class NeededLogs:
    """Finds the logs of snapshots that trimmed channels need, and that a backup lacks [C1074].

    Until they are adopted, only the name of a subscription shows that a channel has snapshots.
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


def followed_by(owner: Owner, channels: Channels) -> Followed | None:
    """Return the partitions that a list's replica follows, or None if its channel is not here."""
    channel, _, number = owner.channel.rpartition(":")
    followed = (
        channels.followed(owner.channel)
        if owner.is_whole
        else channels.followed(channel, int(number))
    )
    first = followed.partitions[0] if followed.partitions else None
    return followed if first and first.partition.created_tick == owner.created_tick else None


async def is_usable(log: SnapshotLog, head: Head, channels: Channels) -> bool:
    """Whether a snapshot fits its channel, and its parts are intact."""
    followed = followed_by(head.owner, channels)
    return (followed is None or followed.continues(head.places)) and await log.is_intact(head)


async def can_start(
    log: SnapshotLog, listing: Listing, channels: Channels, copied: Container[str] | None = None
) -> bool:
    """Whether a new replica can start from a listed snapshot, or else from the channel alone.

    Args:
        copied: the only objects that count, unless it is None.
    """
    owner = listing.owner
    if (followed := followed_by(owner, channels)) and not followed.is_trimmed:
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
    if not ((followed := followed_by(owner, channels)) and followed.is_trimmed):
        return False
    for snapshot in listing.kept:
        head = await log.head_if_intact(owner, snapshot)
        if head is None or not followed.has_passed(head.places):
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
        if listing.kept or followed_by(listing.owner, channels) is not None
        if not await can_start(log, listing, channels, copied)
    ]


async def verify_listings(log: Log) -> None:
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
