"""Adopts the snapshots that 0.6.0 listed in users' logs. ``core/replicas/adoption.py`` has the rules."""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.channel_snapshots import Owner, logs_in
from woodpecker.streaming.adoption import hand_over
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLogs
from woodpecker.streaming.coordinator.replicas.keeper import Keeper
from woodpecker.streaming.coordinator.replicas.partitions import AT_ONCE, FollowedPartitions
from woodpecker.streaming.core.backup.adoption import is_from_backup
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.replicas import adoption, limits, rules
from woodpecker.streaming.core.replicas.records import (
    WHOLE,
    ReplicaRecord,
    SnapshotFolder,
    SnapshotHead,
)
from woodpecker.streaming.frames import PchannelStatus
from woodpecker.streaming.requests import CursorList, DeleteCursor, GetReadPoint, ListCursors
from woodpecker.streaming.requests.adoption import AdoptionStep, AdoptSnapshots
from woodpecker.streaming.requests.replicas import ReplicaRef

LOOK_MS, LONGEST_WAIT_MS = 5_000, 3_600_000
_OVER = AdoptionStep()

_log = logging.getLogger("woodpecker.replica")


class Keepers(Protocol):
    """The coordinator's table of replicas. Both methods can raise Refused."""

    async def keeper(self, ref: ReplicaRef, *, creates: bool = False) -> Keeper | None:
        """Return a replica's keeper, or None if its channel has no hidden log and gets none."""

    def followed(self, ref: ReplicaRef) -> FollowedPartitions:
        """Return the partitions that a replica follows."""


class Adopting:
    """Every step is safe to repeat, and can raise Refused and the errors of the store."""

    def __init__(
        self,
        runtime: Runtime,
        keepers: Keepers,
        logs: HiddenLogs,
        catalog: ChannelCatalog,
        owners: Owners,
    ) -> None:
        self._runtime = runtime
        self._keepers = keepers
        self._logs = logs
        self._catalog = catalog
        self._owners = owners

    # --- what sets an adoption off ---

    async def run(self, statuses: Callable[[], Iterable[PchannelStatus]]) -> None:
        """Adopt for the logs whose leaders report a subscription of 0.6.0, until it is cancelled."""
        # Those for the logs of other stores remain, so each look doubles the wait for the next.
        looks: dict[tuple[str, int], tuple[float, float]] = {}
        while True:
            await self._runtime.sleep_ms(LOOK_MS)
            found = {(one.pchannel, one.unadopted) for one in statuses() if one.unadopted}
            looks = {key: looks.get(key, (0.0, LOOK_MS)) for key in sorted(found)}
            now_ms = self._runtime.monotonic_ms()
            due = [key for key, (due_ms, _) in looks.items() if due_ms <= now_ms]
            if due and self._catalog.is_loaded:
                await self._look_at([pchannel for pchannel, _ in due])
                for key in due:
                    wait_ms = min(2 * looks[key][1], LONGEST_WAIT_MS)
                    looks[key] = now_ms + wait_ms, wait_ms

    async def _look_at(self, pchannels: Sequence[str]) -> None:
        channels = self._catalog.channels.values()
        records = {record.vcid: record for record in channels if record.state is Life.ACTIVE}
        found: list[tuple[VchannelRecord, str]] = []
        for pchannel in pchannels:
            try:
                listed = await self._subscriptions(pchannel, 0)
            except Refused as error:
                _log.debug("the subscriptions of %s cannot be listed: %s", pchannel, error)
                continue
            old = (one for one in listed.cursors if one.vcid in records and logs_in(one.cursor))
            found += [(records[one.vcid], one.cursor) for one in old]
        # A copy comes first, because its original may delete snapshots once it is adopted [C1153].
        for first, subscription in sorted(found, key=lambda pair: not is_from_backup(pair[0])):
            try:
                await self._replace(first, subscription)
            except (Refused, WoodpeckerError) as error:
                text = "the snapshots of %s in channel %r are not adopted yet: %s"
                _log.warning(text, subscription, first.name, error)

    async def before_use(self, ref: ReplicaRef) -> None:
        """Adopt for a name that has no record yet, so that its first node need not wait for ``run``."""
        keeper = await self._keepers.keeper(ref)
        if keeper is not None and keeper.record is not None and not keeper.record.is_adopting:
            return
        for first in self._keepers.followed(ref).records()[:1]:
            for state in (await self._subscriptions(first.pchannel, first.vcid)).cursors:
                if state.cursor.startswith(f"replica.{ref.name.partition('@')[0]}@"):
                    await self._replace(first, state.cursor)

    async def _replace(self, first: VchannelRecord, subscription: str) -> None:
        """Adopt the list that a subscription stands for, if its log is in this store."""
        for name in logs_in(subscription):
            log = await self._logs.users_log(name)
            listed = await log.all_listings() if log else ()
            owners = (
                one.owner for one in listed if one.owner.subscription_in(name) == subscription
            )
            # A replica of the whole channel is adopted for the subscription in its partition 0.
            for replica, is_whole in sorted({(one.replica, one.is_whole) for one in owners}):
                if not (is_whole and first.topic):
                    ref = ReplicaRef(
                        channel=first.name, vcid=first.vcid, name=replica, is_whole=is_whole
                    )
                    await self._from_own_store(AdoptSnapshots(replica=ref, old_name="", log=name))

    async def answer(self, request: AdoptSnapshots) -> AdoptionStep:
        """Answer a client that has found a list in the log of its ``snapshots=``."""
        limits.check_adoption(request)
        ref = request.replica
        await self._keepers.keeper(ref)
        if await self._logs.is_here(request.log, request.log_id):
            await self._from_own_store(replace(request, store=""))
        else:
            store = rules.clipped(request.store) or "another store"
            if (step := await self._step(replace(request, store=store))) != _OVER:
                return step
        second = adoption.second_name(request.old_name, request.log)
        if ref.name != second and await self._record(replace(ref, name=second)) is not None:
            raise InvalidRequest(
                f"replica {ref.name!r} of channel {ref.channel!r} has other snapshots than those "
                f"that an earlier version stored in log {request.log!r}: to continue from those, "
                f"give name={second!r}. If they are not needed, run "
                f"`woodpecker replica delete {ref.channel} {second}`"
            )
        return _OVER

    async def _from_own_store(self, blank: AdoptSnapshots) -> None:
        if (log := await self._logs.users_log(blank.log)) is not None:
            await hand_over(log, await self._owner(blank.replica), blank, self._step)

    # --- one adoption ---

    async def _step(self, request: AdoptSnapshots) -> AdoptionStep:
        ref, partitions = request.replica, self._keepers.followed(request.replica)
        owner = await self._owner(replace(ref, name=request.old_name))
        replica_id, first = adoption.id_of(owner, request.log), partitions.records()[0]
        subscription = owner.subscription_in(request.log)
        listed = await self._subscriptions(first.pchannel, first.vcid)
        is_subscribed = any(state.cursor == subscription for state in listed.cursors)
        record = await self._record(ref)
        if is_subscribed and record and adoption.is_taken(record) and record.id != replica_id:
            ref = replace(ref, name=adoption.second_name(request.old_name, request.log))
            record = await self._record(ref)
        if not adoption.is_taken(record):
            is_trimmed = await partitions.misfit(()) is not None
            if not (
                is_subscribed or request.is_open or is_trimmed or (record and record.is_adopting)
            ):
                return _OVER
            if not request.has_heads:
                return AdoptionStep(needs_heads=True)
            fitting = await _fitting(partitions, request.heads)
            if is_trimmed and not fitting:
                # A copy of the log from a backup may still help, so this one stays as it is.
                _log.warning("log %r has no snapshot from which %s can start", request.log, owner)
                return _OVER
            if request.is_open:
                return AdoptionStep(needs_fence=True)
            await self._list(ref, owner, request, fitting)
        elif request.is_open and record and record.id == replica_id:
            return AdoptionStep(needs_fence=True)  # a repair has built the list again
        if is_subscribed:
            await self._unsubscribe(ref, replica_id, subscription, request)
        return _OVER

    async def _list(
        self, ref: ReplicaRef, owner: Owner, request: AdoptSnapshots, old: Sequence[SnapshotHead]
    ) -> None:
        keeper = await self._keepers.keeper(ref, creates=True)
        assert keeper is not None
        empty = ReplicaRecord(
            name=ref.name,
            partition=keeper.partitions.partition,
            id=adoption.id_of(owner, request.log),
        )
        prefix = snapshots.prefix_of(owner.name)
        own = SnapshotFolder(prefix=prefix, log=request.log, store=request.store)
        record, heads = adoption.adopted(empty, own, old, self._runtime.now_us() // 1000)

        async def store() -> None:
            for head, original in zip(heads, old, strict=False):
                if not head.folder.log:
                    await keeper.log.copy_parts(replace(own, prefix=original.folder.prefix), head)
                await keeper.log.put_head(head)

        size_bytes = rules.stored_bytes(record, {head.number: head for head in heads})
        await keeper.adopt(replace(record, stored_bytes=size_bytes), store)
        _log.info("%s has adopted %d snapshots in log %r", keeper, len(heads), request.log)

    async def _unsubscribe(
        self, ref: ReplicaRef, replica_id: str, subscription: str, request: AdoptSnapshots
    ) -> None:
        """Delete the subscription in each partition that has the replica's hold [C1151]."""
        keeper = await self._keepers.keeper(ref)
        if keeper is None or not (own := keeper.record) or own.id != replica_id or own.is_adopting:
            return
        await keeper.release()
        # A backup that began before the record existed needs the subscription in its cut.
        log = None if request.store else await self._logs.users_log(request.log)
        if log is not None and await log.is_held():
            return
        holder = ref.name, keeper.partitions.partition == WHOLE

        async def delete(record: VchannelRecord) -> bool:
            pchannel, vcid = record.pchannel, record.vcid
            holds = (await self._subscriptions(pchannel, vcid)).holds
            if is_held := holder in [(hold.replica, hold.is_whole) for hold in holds]:
                deletion = DeleteCursor(pchannel=pchannel, vcid=vcid, cursor=subscription)
                await self._owners.call(pchannel, lambda _term: deletion)
            return is_held

        # The first partition comes last, because its subscription has the adoption repeated.
        first, *others = keeper.partitions.records()
        if all(await in_pool(delete, others, AT_ONCE)):
            await delete(first)

    # --- looking things up ---

    async def _record(self, ref: ReplicaRef) -> ReplicaRecord | None:
        if (keeper := await self._keepers.keeper(ref)) is None:
            return None
        await keeper.refresh()
        return keeper.record

    async def _owner(self, ref: ReplicaRef) -> Owner:
        partitions = self._keepers.followed(ref)
        first = partitions.records()[0]
        request = GetReadPoint(pchannel=first.pchannel, vcid=first.vcid)
        point = await self._owners.call(first.pchannel, lambda _term: request)
        channel, partition = partitions.channel, partitions.partition
        return adoption.owner_of(ref.name, channel, partition, point.created_tick)

    async def _subscriptions(self, pchannel: str, vcid: int) -> CursorList:
        request = ListCursors(pchannel=pchannel, vcid=vcid)
        return await self._owners.call(pchannel, lambda _term: request)


async def _fitting(
    partitions: FollowedPartitions, heads: Sequence[SnapshotHead]
) -> list[SnapshotHead]:
    """Return the snapshots that the channel can continue, of the first list that has any."""
    found: list[SnapshotHead] = []
    for head in heads:
        is_next = not found or (head.folder == found[0].folder and head.number < found[-1].number)
        if is_next and not await partitions.misfit(head.positions):
            found.append(head)
    return found
