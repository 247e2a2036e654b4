"""Gives a restored channel the snapshots that its replicas have in the backup.

[C1203] They are copied into the new channel's hidden log before the service adopts the channel, also
from a user's log. So the channel is never visible without them, and shares nothing with its original.
"""

import logging
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import replace

from woodpecker.app.replica_checks import cannot_start, unrecorded
from woodpecker.app.stored_replicas import (
    Parts,
    StoredReplica,
    damaged,
    records_in,
    with_heads,
)
from woodpecker.base.runtime.waves import in_pool, together
from woodpecker.errors import Corrupt
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.records import decode_snapshot_head
from woodpecker.log.metadata.cursors import StoredCursor
from woodpecker.log.objects import LogObjects, check_headroom
from woodpecker.log.replicas.snapshot_checks import older_listings
from woodpecker.log.rules.channel_snapshots import Listing, Owner, head_name, logs_in
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLog, HiddenLogs, SeenRecord
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.replicas import adoption, names, rules
from woodpecker.streaming.core.replicas.copies import in_hidden_log, with_only
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.streaming.core.replicas.records import (
    WHOLE,
    ReplicaRecord,
    SnapshotFolder,
    SnapshotHead,
)
from woodpecker.tools.backup.extracting import BackedUpService
from woodpecker.tools.backup.problems import Losses
from woodpecker.tools.backup.replicas import in_other_store
from woodpecker.tools.backup.stored_logs import StoredLog

PUTS_AT_ONCE = 16
LOST = "a replica cannot start"

_log = logging.getLogger("woodpecker.backup")


class RestoredReplicas:
    """The replicas that one channel has in a backup.

    Attributes:
        found: is filled by ``load``.
        replaced: the subscriptions of 0.6.0 whose snapshots are among them, and which stay behind.
    """

    def __init__(
        self, backup: BackedUpService, partitions: Sequence[VchannelRecord], losses: Losses
    ) -> None:
        self.found: list[StoredReplica] = []
        self.replaced: set[str] = set()
        self._backup = backup
        self._partitions = partitions
        self._topic = partitions[0].name
        self._hidden = names.hidden_log(partitions[0].vcid)
        self._channels = Channels(partitions)
        self._losses = losses

    async def load(self, now_ms: int) -> None:
        """Read the records and heads, and also the lists of 0.6.0.

        Raises: Corrupt: a trimmed channel lacks a record.
        """
        for holder in sorted({self._backup.holder(partition) for partition in self._partitions}):
            self._channels.add(await self._backup.fold(holder), await self._backup.history(holder))
        if self._hidden in self._backup.contents.hidden_logs:
            try:
                cursors = (await self._backup.stored_log(self._hidden)).cursors.items()
                stored = (StoredCursor(name=name, cursor=x, version=None) for name, x in cursors)
                records = [x for x in records_in(stored) if not (x.is_deleting or x.is_adopting)]
            except Corrupt as error:
                self._losses.note("the snapshots of its replicas are lost", [error])
            else:
                self.found = [await with_heads(self._read, self._topic, x) for x in records]
        for number, partition in enumerate(self._partitions):
            fold = await self._backup.fold(self._backup.holder(partition))
            for _, subscription in fold.subscriptions.keys_of(partition.vcid):
                if logs_in(subscription) and subscription not in self.replaced:
                    await self._adopt(subscription, number, now_ms)
        known = {replica.key for replica in self.found}
        self._losses.note(LOST, unrecorded(self._channels, self._topic, known))

    async def _adopt(self, subscription: str, number: int, now_ms: int) -> None:
        """Add the replica that a subscription of 0.6.0 stands for, if the backup has its list."""
        bounds = self._channels.followed(self._topic, number).partitions[0]
        assert bounds is not None
        tick = bounds.partition.created_tick
        for name in filter(self._backup.contents.logs.__contains__, logs_in(subscription)):
            log = await self._backup.stored_log(name)
            lists = older_listings(((x, y.data) for x, y in log.cursors.items()), fenced=True)
            for old in (listing.owner for listing in lists):
                if (old.subscription_in(name), old.created_tick) == (subscription, tick):
                    partition = WHOLE if old.is_whole else number
                    owner = adoption.owner_of(old.replica, self._topic, partition, tick)
                    own = adoption.lists_for(owner, name, lists)
                    await self._add_adopted(log, owner, partition, own, now_ms)
                    self.replaced.add(subscription)
                    return
        if not number or subscription.endswith(f":{number}"):
            _log.warning(
                "the backup lacks the snapshots for subscription %r of channel %r. If their log is "
                "in another store, give it as snapshots= before the original replaces them",
                subscription, self._topic,
            )  # fmt: skip

    async def _add_adopted(
        self, log: StoredLog, owner: Owner, partition: int, lists: Sequence[Listing], now_ms: int
    ) -> None:
        empty = ReplicaRecord(
            name=owner.replica, partition=partition, id=adoption.id_of(owner, log.name)
        )
        if any(replica.record.id == empty.id for replica in self.found):
            return
        for other in [replica for replica in self.found if replica.key == (empty.name, partition)]:
            if adoption.is_taken(other.record):
                empty = replace(empty, name=adoption.second_name(owner.replica, log.name))
            else:
                self.found.remove(other)
        followed = self._channels.followed(self._topic, partition)
        heads, faults = list[SnapshotHead](), list[str]()
        # A channel that was restored under a new name may still depend on its original's [C1153].
        for listing in lists:
            if not heads:
                offered, faults = await _older_heads(log, listing)
                heads = [head for head in offered if followed.continues(head.positions)]
        folder = SnapshotFolder(prefix=heads[0].folder.prefix if heads else "", log=log.name)
        record, heads = adoption.adopted(empty, folder, heads, now_ms)
        self.found.append(
            StoredReplica(channel=self._topic, record=record, heads=heads, faults=faults)
        )

    async def _read(self, log: str, name: str) -> Buffer:
        return await (await self._backup.stored_log(log or self._hidden)).read_object(name)

    async def copy(self, env: Environment, vcid: int) -> None:
        """Fill the hidden log of the new channel. Raises: Corrupt, and the errors of the store."""
        if self.found:
            hidden = await HiddenLogs(env).create(vcid)
            for replica in self.found:
                await self._copy_replica(hidden, replica)

    async def _copy_replica(self, hidden: HiddenLog, replica: StoredReplica) -> None:
        runtime, replica_id = hidden.env.runtime, hidden.env.runtime.token()
        followed = self._channels.followed(self._topic, replica.record.partition)
        copier = _PartCopier(hidden, Parts(runtime, self._read), names.own_prefix(replica_id))
        heads, faults = [], [*replica.faults]
        for head in replica.heads:
            if followed.continues(head.positions):
                if fault := await copier.copy(head):
                    faults.append(fault)
                else:
                    heads.append(in_hidden_log(head, replica_id))
        self._report(replica, heads, faults, is_trimmed=followed.is_trimmed)
        record = replace(with_only(replica.record, heads), id=replica_id, folders=())
        size_bytes = rules.stored_bytes(record, {head.number: head for head in heads})
        record = replace(record, stored_bytes=size_bytes)
        await hidden.change(*replica.key, lambda _: record, SeenRecord())
        # A head without its record would count as a sign of old metadata [C1202].
        await in_pool(hidden.put_head, heads, PUTS_AT_ONCE)

    def _report(
        self,
        replica: StoredReplica,
        heads: Sequence[SnapshotHead],
        faults: Sequence[str],
        *,
        is_trimmed: bool,
    ) -> None:
        # A good backup has a replica without snapshots if the store had none either.
        if (
            is_trimmed
            and not heads
            and (faults or self._hidden in self._backup.contents.short_logs)
        ):
            self._losses.note(LOST, [cannot_start(replica, faults)])
        elif is_trimmed and not heads:
            _log.warning("in the backup, %s", cannot_start(replica, faults))
        elif is_trimmed and all(head.folder.store for head in heads):
            self._losses.note(LOST, [cannot_start(replica, [*faults, *map(in_other_store, heads)])])
        else:
            for fault in faults:
                _log.warning("%s is restored without one snapshot: %s", replica, fault)
        for folder in dict.fromkeys(head.folder for head in heads if head.folder.store):
            _log.warning(
                "the snapshots of %s are in log %r of %s, and were not copied. The original deletes "
                "them as it saves new ones, so start the restored channel's replica and save soon",
                replica, folder.log, folder.store,
            )  # fmt: skip


async def _older_heads(log: StoredLog, listing: Listing) -> tuple[list[SnapshotHead], list[str]]:
    """Return the complete snapshots in a list of 0.6.0, and what is wrong with the others."""
    heads, faults = [], []
    sizes = {name: extent.size_bytes for name, extent in log.objects.items()}
    for snapshot in listing.kept:
        name = head_name(listing.owner.name, snapshot)
        try:
            old = decode_snapshot_head(await log.read_object(name), where=f"object {name}")
        except Corrupt as error:
            faults.append(damaged(snapshot.seq, error))
            continue
        if (head := adoption.head_of(old, sizes)) is None:
            faults.append(damaged(snapshot.seq, "it lacks a part"))
        else:
            heads.append(head)
    return heads, faults


class _PartCopier:
    """Copies the parts of one replica's snapshots into its folder of the hidden log."""

    def __init__(self, hidden: HiddenLog, parts: Parts, prefix: str) -> None:
        self._objects = LogObjects(hidden.env, hidden.name, hidden.log_id)
        self._parts = parts
        self._prefix = prefix

    async def copy(self, head: SnapshotHead) -> str:
        """Copy what earlier snapshots do not share. If it is damaged, take that back and say why."""
        storage = await self._objects.current_storage()
        wave, written = list[tuple[str, Buffer]](), list[str]()

        async def flush() -> None:
            await check_headroom(self._objects, storage, sum(len(data) for _, data in wave))
            written.extend(name for name, _ in wave)
            await together(lambda pair: self._objects.put(*pair, storage=storage), wave)
            wave.clear()

        try:
            async with aclosing(self._parts.unread(head)) as parts:
                async for obj, data in parts:
                    wave.append((self._prefix + obj.name, data))
                    if len(wave) == PUTS_AT_ONCE:
                        await flush()
        except Corrupt as error:
            await self._objects.delete(*written)
            return damaged(head.number, error)
        await flush()
        return ""
