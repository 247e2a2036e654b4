"""Checks that the replicas of a channel can start, for ``log verify`` and ``channel verify``.

It folds the service's logs itself, so no member has to run.
"""

from collections.abc import Container, Iterable, Sequence
from dataclasses import field

from woodpecker.app.stored_replicas import (
    HiddenLogReader,
    Parts,
    StoredReplica,
    how_to_remove,
    with_heads,
)
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, Unavailable
from woodpecker.log.cursor import list_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log
from woodpecker.log.read.reader_start import acknowledged_tail
from woodpecker.log.replicas.channel_snapshots import ChannelSnapshotId
from woodpecker.log.replicas.guests import guest_in
from woodpecker.log.replicas.snapshot_checks import ADVICE, REPLACED_TRIES, SnapshotId
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.copies import (
    followed_name,
    is_old,
    newest_heads,
    replica_text,
    too_old,
)
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.streaming.core.replicas.records import ReplicaRecord
from woodpecker.streaming.core.splits.layout import holders_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.node.upkeep.forks import load_history


@dataclass(slots=True)
class CheckedSnapshots:
    """The snapshots that a check has read, and those that it cannot reach in another store."""

    intact: list[SnapshotId] = field(default_factory=list)
    damaged: list[SnapshotId] = field(default_factory=list)
    elsewhere: list[SnapshotId] = field(default_factory=list)


async def read_channels(env: Environment, only: Iterable[VchannelRecord] | None = None) -> Channels:
    """Fold the logs of some partitions, or of all, up to their tails.

    Raises: Corrupt, NotFound, Unavailable.
    """
    records = StreamRecords(env.catalog.store, env.runtime)
    if only is None:
        only = (stored.record for stored in (await records.all(codec.VCHANNELS)).values())
    partitions, holders = list(only), holders_of(await load_layout(records))
    channels, wanted = Channels(partitions), {holders.of(x.pchannel, x.vcid) for x in partitions}
    for pchannel in (await records.all(codec.PCHANNELS)).values():
        if pchannel.record.name in wanted:
            manifest = await env.catalog.read(pchannel.record.log)
            log = Log(env, manifest.name, manifest.log_id)
            fold = await checkpoints.load_checkpoint(records, log, env.runtime)
            end = max(fold.next_seq, await acknowledged_tail(env, log.name, log.log_id))
            await checkpoints.fold_rest(log, fold, end, checkpoints.ReplayProgress())
            channels.add(fold, await load_history(log))
    return channels


def cannot_start(replica: StoredReplica, faults: Sequence[str]) -> Corrupt:
    """Return the error for a replica of a trimmed channel that has no usable snapshot."""
    reasons = f" ({'; '.join(faults)})" if faults else ""
    return Corrupt(
        f"{replica} cannot start, because no intact snapshot lies between the start and the end of "
        f"its channel{reasons}: {ADVICE}. {how_to_remove(replica.channel, *replica.key)}",
        where=f"the snapshots of {replica}",
    )


def unrecorded(
    channels: Channels, channel: str, known: Container[tuple[str, int]]
) -> list[Corrupt]:
    """Return an error for each replica that holds a trimmed channel, but has no record [C1074]."""
    return [
        Corrupt(
            f"the list of snapshots of {replica_text(channel, *key)} is gone, although that channel "
            f"was trimmed: run `woodpecker repair`. If that finds no snapshot, {ADVICE}",
            where=f"the snapshots of {replica_text(channel, *key)}",
        )
        for key in sorted(channels.holders(channel))
        if key not in known and channels.followed(channel, key[1]).is_trimmed
    ]


async def verify_log_replicas(env: Environment, log: Log) -> CheckedSnapshots:
    """Verify the replicas of this store's channels whose snapshots are in a log.

    Raises: as ``verify_replicas``.
    """
    checked = CheckedSnapshots()
    guests = [guest_in(x.name, x.data) for x in await list_cursors(env, log.name, log.log_id)]
    hidden = {log.name, *(guest.hidden_log for guest in guests if guest and guest.log == log.name)}
    if vcids := set(filter(None, map(names.vcid_of, hidden))):
        channels = await read_channels(env)
        for vcid in sorted(vcids & channels.topics.keys()):
            only_in = "" if names.vcid_of(log.name) else log.name
            await _Verification(env, channels.topics[vcid], checked, only_in).run(channels)
    checked.elsewhere += [
        ChannelSnapshotId(replica=guest.replica, seq=snapshot.number, channel=guest.channel)
        for guest in guests
        if guest and not guest.hidden_log
        for snapshot in guest.snapshots
    ]
    return checked


async def verify_replicas(
    env: Environment, partitions: Sequence[VchannelRecord]
) -> CheckedSnapshots:
    """Read the snapshots of the channel with these partitions.

    Raises: Corrupt: a replica cannot start, or the metadata is old. Unavailable, NotFound.
    """
    checked = CheckedSnapshots()
    await _Verification(env, partitions[0], checked, "").run(await read_channels(env, partitions))
    return checked


class _Verification:
    """Verifies the replicas of one channel, or with ``only_in`` those with parts in that log."""

    def __init__(
        self, env: Environment, topic: VchannelRecord, checked: CheckedSnapshots, only_in: str
    ) -> None:
        self._env = env
        self._topic = topic
        self._checked = checked
        self._only_in = only_in

    async def run(self, channels: Channels) -> None:
        hidden, name = await HiddenLogReader.find(self._env, self._topic.vcid), self._topic.name
        newest = newest_heads(await hidden.object_names() if hidden else [])
        records = await hidden.records() if hidden else []
        known = {(record.name, record.partition) for record in records}
        # A replica that is being deleted loses its holds before its record.
        if not self._only_in and unrecorded(channels, name, known):
            for error in unrecorded(await read_channels(self._env), name, known):
                raise error
        for record in records:
            assert hidden is not None
            if is_old(record, newest):
                raise too_old(replica_text(name, record.name, record.partition))
            if not self._only_in or any(x.log == self._only_in for x in record.folders):
                await self._verify(hidden, record, channels)

    async def _verify(
        self, hidden: HiddenLogReader, record: ReplicaRecord, channels: Channels
    ) -> None:
        parts, name, is_later = Parts(self._env.runtime, hidden.read), self._topic.name, False
        for _ in range(REPLACED_TRIES):
            replica = await with_heads(hidden.read, name, record)
            faults = {head.number: await parts.fault(head) for head in replica.heads}
            intact = [head for head in replica.heads if not faults[head.number]]
            followed = channels.followed(name, record.partition)
            if not is_later and any(followed.ends_before(head.positions) for head in intact):
                channels, is_later = await read_channels(self._env), True
                continue
            can_start = not followed.is_trimmed or any(
                followed.continues(head.positions) for head in intact
            )
            if can_start and len(intact) == len(record.snapshots):
                break
            # A list that is still the same has lost no object to garbage, and allowed no new trim.
            now = next((x for x in await hidden.records() if x.id == record.id), None)
            if now is None or now.is_deleting:
                return
            if now.snapshots == record.snapshots:
                if can_start:
                    break
                raise cannot_start(replica, [*replica.faults, *filter(None, faults.values())])
            record, is_later = now, False
        else:
            raise Unavailable(
                f"channel {name!r}: its snapshots are replaced faster than they can be verified; "
                "try again"
            )
        is_elsewhere = {head.number: bool(head.folder.store) for head in intact}
        groups = {
            None: self._checked.damaged,
            False: self._checked.intact,
            True: self._checked.elsewhere,
        }
        channel = followed_name(name, record.partition)
        for entry in record.snapshots:
            found = ChannelSnapshotId(replica=record.name, seq=entry.number, channel=channel)
            groups[is_elsewhere.get(entry.number)].append(found)
