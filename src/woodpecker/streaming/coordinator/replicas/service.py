"""The coordinator's handlers for replicas, and its table of them."""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Container,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import suppress
from dataclasses import replace
from typing import Any
from weakref import WeakValueDictionary

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.changing import no_channel
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.holds import Holds
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.replicas import describing, releasing
from woodpecker.streaming.coordinator.replicas.adopting import Adopting
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLog
from woodpecker.streaming.coordinator.replicas.keeper import LATE_MS, RETRY_MS, Keeper
from woodpecker.streaming.coordinator.replicas.partitions import FollowedPartitions, gone
from woodpecker.streaming.coordinator.replicas.releasing import Postponed
from woodpecker.streaming.core.access.grants import Rules, quotas_of
from woodpecker.streaming.core.access.quotas import SETTLED_MS, QuotaUsage, kept_problem
from woodpecker.streaming.core.cluster.quota_totals import QuotaTotals
from woodpecker.streaming.core.features import OWNERS
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_number
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.replicas import limits, rules
from woodpecker.streaming.core.replicas.nodes import Nodes, size_of
from woodpecker.streaming.core.replicas.records import WHOLE, KeepOptions, KeepPolicy
from woodpecker.streaming.frames import PchannelStatus
from woodpecker.streaming.metadata.features import read_level
from woodpecker.streaming.requests import Done, Request
from woodpecker.streaming.requests import replicas as requests
from woodpecker.streaming.requests.adoption import AdoptSnapshots
from woodpecker.streaming.requests.replicas import LEASE_MS, REPORT_MS, ReplicaRef, ReplicaReport

TICK_MS = 1_000
RESCAN_MS = 24 * 3_600_000
JOBS_AT_ONCE = 8
MOST_REPLICAS = 20_000  # of one channel
REPORTS_BYTES = 64 << 20  # further nodes keep their leases, but are not shown
DESCRIBED_AT_ONCE = 200  # replicas in one reply, unless one channel has more

Key = tuple[str, int]
"""The name and partition of a replica."""

_log = logging.getLogger("woodpecker.replica")


class _Channel:
    """A channel that has a hidden log, and the keepers of its replicas."""

    def __init__(self, topic: VchannelRecord, log: HiddenLog) -> None:
        self.topic = topic
        self.log = log
        self.keepers: dict[Key, Keeper] = {}
        self.strays_ms = math.inf  # when its stray parts are to be swept


class Replicas:
    """Answers the requests of ``requests/replicas.py``, and tends the replicas in the background.

    Use it on one event loop.

    Args:
        quotas: is told what the snapshots take, and knows what the channels keep.
        statuses: returns what the leaders have last reported.
        connections: returns the names of the clients' open streams.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        catalog: ChannelCatalog,
        owners: Owners,
        holds: Holds,
        quotas: QuotaTotals,
        statuses: Callable[[], Iterable[PchannelStatus]],
        connections: Callable[[], Container[str]],
    ) -> None:
        self._context = context
        self._runtime = context.runtime
        self._logs = context.hidden_logs
        self._catalog = catalog
        self._owners = owners
        self._holds = holds
        self._quotas = quotas
        self._statuses = statuses
        self._connections = connections
        self._snapshot_bytes = Counter[str]()  # by the names of a quota
        self._level = 0  # the store's feature level as it was last read
        self.adopting = Adopting(context.runtime, self, self._logs, catalog, owners)
        self._channels: dict[int, _Channel] = {}
        self._nodes: dict[int, dict[Key, Nodes]] = {}  # by vcid
        self._reports_bytes = 0  # counted again at each tick
        self._turns: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._unread: set[int] = set()  # the vcids of hidden logs that are yet to be read
        self._jobs = Jobs(context.runtime, at_once=JOBS_AT_ONCE)
        self._has_work = asyncio.Event()
        self._names: dict[int, str] = {}  # by vcid, of the channels that were last described
        self._scanned = asyncio.Event()
        self._heard_since_ms = context.runtime.monotonic_ms()
        self._counted_by: Rules | None = None  # None once a size has changed

    @property
    def handlers(self) -> Mapping[type[Request[Any]], Callable[[Any], Awaitable[Any]]]:
        """The handler of each request."""
        return {
            requests.RegisterReplica: self._register,
            requests.BeginLoad: self._begin_load,
            requests.EndLoad: self._end_load,
            requests.ReportDamage: self._report_damage,
            requests.BeginSave: self._begin_save,
            requests.FinishSave: self._finish_save,
            requests.AbortSave: self._abort_save,
            requests.ReportReplicas: self._report,
            requests.DescribeReplicas: self.describe,
            requests.DeleteReplica: self._delete,
            AdoptSnapshots: self.adopting.answer,
        }

    # --- finding a replica ---

    def _resolve(self, ref: ReplicaRef) -> tuple[VchannelRecord, Key]:
        """Return the record of a replica's whole channel, and its key. Raises: Refused."""
        channels = self._catalog.channels
        first = channels.get(ref.channel)
        topic = first and channels.get(first.topic or first.name)
        if first is None or topic is None or topic.state is not Life.ACTIVE:
            raise gone(ref.channel) if ref.vcid else no_channel(ref.channel)
        if ref.vcid not in (0, first.vcid):
            raise gone(ref.channel)
        is_whole = ref.is_whole and not first.topic
        return topic, (ref.name, WHOLE if is_whole else partition_number(first))

    async def keeper(self, ref: ReplicaRef, *, creates: bool = False) -> Keeper | None:
        """Return a replica's keeper, or None if its channel has no hidden log and gets none."""
        limits.check_ref(ref)
        await self._catalog.wait_loaded()
        await self._catalog.find([ref.channel])
        topic, key = self._resolve(ref)
        if (channel := await self._channel(topic, creates=creates)) is None:
            return None
        if key not in channel.keepers and len(channel.keepers) >= MOST_REPLICAS:
            raise _invalid(
                f"channel {topic.name!r} has {MOST_REPLICAS:,} replicas: delete those that are no "
                "longer used with `woodpecker replica delete`"
            )
        keeper = self._keeper_in(channel, key)
        keeper.check_owner(ref.standing)
        return keeper

    async def _at_level(self, ref: ReplicaRef) -> ReplicaRef:
        """Leave out the caller below the level at which a record may have an owner."""
        if ref.standing is None:
            return ref
        if self._level < OWNERS:
            self._level = await read_level(self._context.records)
        return (
            ref
            if self._level >= OWNERS
            else replace(ref, standing=replace(ref.standing, caller=""))
        )

    def followed(self, ref: ReplicaRef) -> FollowedPartitions:
        """Return the partitions that a replica follows. Raises: Refused."""
        topic, (_, partition) = self._resolve(ref)
        return self._partitions(topic, partition)

    def _keeper_in(self, channel: _Channel, key: Key) -> Keeper:
        if key not in channel.keepers:
            partitions = self._partitions(channel.topic, key[1])
            nodes = self._nodes_of(channel.topic.vcid, key)
            channel.keepers[key] = Keeper(
                channel.log, partitions, key[0], nodes, self._recount, self._lacks_room
            )
        return channel.keepers[key]

    def _partitions(self, topic: VchannelRecord, partition: int) -> FollowedPartitions:
        return FollowedPartitions(self._catalog, self._owners, self._holds, topic, partition)

    def _nodes_of(self, vcid: int, key: Key) -> Nodes:
        known = self._nodes.setdefault(vcid, {})
        if key not in known:
            known[key] = Nodes()
            self._has_work.set()
        return known[key]

    async def _channel(self, topic: VchannelRecord, *, creates: bool = False) -> _Channel | None:
        vcid = topic.vcid
        if vcid in self._channels:
            return self._channels[vcid]
        async with self._turns.setdefault(vcid, asyncio.Lock()):
            if vcid in self._channels:
                return self._channels[vcid]
            self._partitions(topic, WHOLE).records()
            found = await self._logs.find(vcid)
            log = found or (await self._logs.create(vcid) if creates else None)
            if log is None:
                self._unread.discard(vcid)
                return None
            channel = _Channel(topic, log)
            for seen in await log.first_records() if found else ():
                if seen.record is not None:
                    self._keeper_in(channel, (seen.record.name, seen.record.partition)).note(seen)
            self._channels[vcid] = channel
            self._unread.discard(vcid)
            self._recount()
            return channel

    # --- handlers ---

    async def _register(self, request: requests.RegisterReplica) -> Done:
        limits.check_keep(request.keep)
        await self.adopting.before_use(request.replica)
        keeper = await self.keeper(request.replica, creates=True)
        assert keeper is not None
        await keeper.register(request.keep, (await self._at_level(request.replica)).standing)
        return Done()

    async def _begin_load(self, request: requests.BeginLoad) -> requests.LoadBegun:
        limits.check_session(request.session)
        limits.check_session(request.connection or request.session)
        await self.adopting.before_use(request.replica)
        keeper = await self.keeper(request.replica)
        return requests.LoadBegun() if keeper is None else await keeper.begin_load(request)

    async def _end_load(self, request: requests.EndLoad) -> Done:
        if keeper := await self.keeper(request.replica):
            await keeper.end_load(request.session)
        return Done()

    async def _report_damage(self, request: requests.ReportDamage) -> Done:
        if keeper := await self.keeper(request.replica):
            await keeper.note_damage(request)
        return Done()

    async def _begin_save(self, request: requests.BeginSave) -> requests.SaveBegun:
        limits.check_beginning(request)
        await self.adopting.before_use(request.replica)
        store = None
        if request.log:
            is_here = await self._logs.is_here(request.log, request.log_id)
            store = "" if is_here else rules.clipped(request.store) or "another store"
        keeper = await self.keeper(request.replica, creates=True)
        assert keeper is not None
        over_quota = None if store else self._refusal_of_save(keeper, request.keep)
        request = replace(request, replica=await self._at_level(request.replica))
        return await keeper.begin_save(request, store, over_quota)

    async def _finish_save(self, request: requests.FinishSave) -> requests.SaveEnded:
        limits.check_finish(request)
        keeper = await self.keeper(request.replica)
        return _NOT_LISTED if keeper is None else await keeper.finish_save(request)

    async def _abort_save(self, request: requests.AbortSave) -> requests.SaveEnded:
        keeper = await self.keeper(request.replica)
        return _NOT_LISTED if keeper is None else await keeper.abort_save(request)

    async def _report(self, request: requests.ReportReplicas) -> requests.ReplicasReported:
        limits.check_reports(request)
        await self._catalog.wait_loaded()
        lost = []
        for report in request.reports:
            with suppress(Refused):
                if not self._hear(limits.bounded(report)):
                    lost.append(report.session)
        return requests.ReplicasReported(lost_saves=lost)

    def _hear(self, report: ReplicaReport) -> bool:
        """Note a report, and return False if its save has lost the lease. Raises: Refused."""
        topic, key = self._resolve(report.replica)
        known, now_ms = self._nodes.get(topic.vcid, {}), self._runtime.monotonic_ms()
        is_closed = report.state == requests.CLOSED
        before = known[key].seen.get(report.session) if key in known else None
        added_bytes = size_of(report) - (size_of(before.report) if before else 0)
        if before and is_closed:
            known[key].hear(report, now_ms)
        elif (report.error or not is_closed) and self._reports_bytes + added_bytes <= REPORTS_BYTES:
            self._reports_bytes += added_bytes
            self._nodes_of(topic.vcid, key).hear(report, now_ms)
        # A node that is being seeded has its lease under another name.
        loaded = known.get((report.loading or key[0], key[1]))
        if loaded is not None and is_closed:
            loaded.end_load(report.session)
        elif loaded is not None and report.loading:
            loaded.renew_load(report, now_ms)
        channel = self._channels.get(topic.vcid)
        if channel is None or (keeper := channel.keepers.get(key)) is None:
            return True
        lease = keeper.record.saving if keeper.record else None
        if lease is None or lease.session != report.session:
            # The report may be older than the listing of its save.
            listed = rules.needed(keeper.record) if keeper.record else ()
            return report.saving_number in (0, *(snapshot.number for snapshot in listed))
        if is_closed:
            keeper.nodes.end_save(now_ms)
        elif report.saving_number == lease.number:
            keeper.nodes.renew_save(now_ms)
        return True

    async def describe(self, request: requests.DescribeReplicas) -> requests.ReplicaInfos:
        """Describe the replicas of one channel, or a page of all. Raises: Refused, Unavailable."""
        await self._catalog.wait_loaded()
        if request.channel:
            await self._catalog.find([request.channel])
            topic, _ = self._resolve(ReplicaRef(channel=request.channel, name=""))
            await self._channel(topic)
            return requests.ReplicaInfos(replicas=await self._described([topic], checks=True))
        await self._wait_for_scan()
        known, count = {*self._channels, *self._nodes, *self._unread}, 0
        page: list[VchannelRecord] = []
        for topic in self._topics_of(known):
            if topic.name > request.start_after and topic.state is Life.ACTIVE:
                if count >= DESCRIBED_AT_ONCE:
                    found = await self._described(page)
                    return requests.ReplicaInfos(replicas=found, continues_after=page[-1].name)
                page.append(topic)
                count += max(1, len(self._nodes.get(topic.vcid, ())))
        return requests.ReplicaInfos(replicas=await self._described(page))

    def _topics_of(self, vcids: Collection[int]) -> list[VchannelRecord]:
        """Return these channels' records by name. Only a new vcid takes a pass over all."""
        channels = self._catalog.channels
        if all(vcid in self._names for vcid in vcids):
            self._names = {vcid: self._names[vcid] for vcid in vcids}
        else:
            self._names = {one.vcid: one.name for one in channels.values() if one.vcid in vcids}
        found = filter(None, map(channels.get, sorted(set(self._names.values()))))
        return [topic for topic in found if topic.vcid in vcids]

    async def _wait_for_scan(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_MS / 1000):
                await self._scanned.wait()
        if not self._scanned.is_set():
            text = "the coordinator is still looking for the replicas"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=1_000))

    async def _described(
        self, topics: Sequence[VchannelRecord], *, checks: bool = False
    ) -> list[requests.ReplicaInfo]:
        async def subjects(topic: VchannelRecord) -> list[describing.Subject]:
            if topic.vcid in self._unread:
                await self._channel(topic)
            channel = self._channels.get(topic.vcid)
            keepers = channel.keepers if channel else {}
            return [
                describing.Subject(key[0], self._partitions(topic, key[1]), nodes, keepers.get(key))
                for key, nodes in sorted(self._nodes.get(topic.vcid, {}).items())
            ]

        passed = {vcid for status in self._statuses() for vcid in status.passed_replicas}

        def is_checked(partitions: FollowedPartitions) -> bool:
            with suppress(Refused):
                records = partitions.records() if passed else ()
                return checks or any(record.vcid in passed for record in records)
            return False

        return await describing.describe(
            self._runtime, self._owners, topics, subjects, checks=is_checked
        )

    async def _delete(self, request: requests.DeleteReplica) -> requests.ReplicaDeleted:
        ref = request.replica
        keeper = await self.keeper(ref)
        if keeper is not None:
            await keeper.refresh()
            keeper.check_owner(ref.standing)
        if keeper is None or (record := keeper.record) is None:
            text = (
                f"channel {ref.channel!r} has no replica {ref.name!r} with snapshots or a hold: "
                "`woodpecker replica list` shows those that it has"
            )
            raise Refused(Refusal(kind=ErrorCode.NOT_FOUND, message=text))
        if (channel := self._channels.get(keeper.partitions.vcid)) is None:
            raise gone(ref.channel)
        if not (request.force or record.is_deleting):
            await self._check_unneeded(channel, keeper)
        await keeper.delete()
        keeper.nodes.dismiss()
        channel.strays_ms = self._runtime.monotonic_ms() + LATE_MS
        await keeper.release()
        return requests.ReplicaDeleted(left=[folder for folder in record.folders if folder.store])

    async def _check_unneeded(self, channel: _Channel, keeper: Keeper) -> None:
        """Refuse to delete a replica that runs, or that has the only state of a trimmed channel."""
        record, partition = keeper.record, keeper.partitions.partition
        others = [
            other
            for other in channel.keepers.values()
            if other is not keeper and other.partitions.partition in (WHOLE, partition)
        ]
        has_other = any(other.record and rules.intact(other.record) for other in others)
        if record and record.snapshots and not has_other and await keeper.partitions.misfit(()):
            raise _invalid(
                f"{keeper} was not deleted, because the channel has lost its first messages and no "
                "other replica has a snapshot of them: to lose that state, force the deletion"
            )
        # A new coordinator has not heard the nodes yet.
        quiet_ms = self._heard_since_ms + REPORT_MS + TICK_MS - self._runtime.monotonic_ms()
        if quiet_ms > 0 and self._context.epoch > 1:
            await self._runtime.sleep_ms(quiet_ms)
        if running := keeper.nodes.running(self._runtime.monotonic_ms()):
            raise _invalid(
                f"{keeper} was not deleted, because it runs on {', '.join(running[:3])}: close it "
                f"there, wait {LEASE_MS // 1000} s if it was killed, or force the deletion"
            )

    # --- the life of a channel ---

    def notice(self, vcid: int) -> None:
        """Note that a restore may have brought a hidden log along with a channel."""
        self._unread.add(vcid)
        self._has_work.set()

    def may_keep_deleted(self) -> bool:
        """Whether ``drop`` may have been postponed for a channel, by this coordinator or another."""
        channels = self._catalog.channels.values() if self._unread else ()
        return not self._scanned.is_set() or bool(self._unread - {one.vcid for one in channels})

    async def drop(self, vcid: int) -> None:
        """Delete the snapshots of a deleted channel. Raises: the errors of the store."""
        async with self._turns.setdefault(vcid, asyncio.Lock()):
            self._channels.pop(vcid, None)
            self._nodes.pop(vcid, None)
            self._recount()
            if (log := await self._logs.find(vcid)) is not None:
                try:
                    await releasing.drop(log)
                except Postponed:
                    self.notice(vcid)
                    return
            self._unread.discard(vcid)

    # --- quotas ---

    def _recount(self) -> None:
        self._counted_by = None
        self._has_work.set()

    def _count(self) -> None:
        """Tell the quotas what the snapshots take, if that or the rules have changed."""
        access = self._context.rules()
        if access is None or access is self._counted_by:
            return
        self._counted_by, sizes = access, Counter[str]()
        for channel in self._channels.values() if access.quotas else ():
            records = filter(None, (keeper.record for keeper in channel.keepers.values()))
            size_bytes = sum(record.stored_bytes for record in records)
            for names, quota in quotas_of(access, channel.topic.name):
                sizes[names] += size_bytes if quota.bytes_kept else 0
        uses = [QuotaUsage(names=names, kept_bytes=size) for names, size in sizes.items() if size]
        self._snapshot_bytes = sizes
        self._quotas.report_snapshots(uses)

    def _refusal_of_save(self, keeper: Keeper, given: KeepOptions) -> Refusal | None:
        """A replica that needs more snapshots before messages can go may exceed a quota [C1423]."""
        record, channel = keeper.record, keeper.partitions.channel
        keep = rules.keep_after(record.keep if record else KeepPolicy(), given)
        is_short = record is None or len(record.snapshots) < keep.snapshots
        return self._over_quota(channel, snapshots_only=is_short and self._frees(channel, keep))

    def _frees(self, channel: str, keep: KeepPolicy) -> bool:
        topic = self._catalog.channels.get(channel)
        return topic is not None and rules.frees_messages(
            keep, topic.attributes, topic.retention_age_s
        )

    def _lacks_room(self, keeper: Keeper) -> bool:
        record, channel = keeper.record, keeper.partitions.channel
        if record is None or not self._frees(channel, record.keep):
            return False
        # The logs share their disks, so the one that refuses need not be the channel's.
        if any(status.state == "serving" and status.reason for status in self._statuses()):
            return True
        return bool(self._over_quota(channel)) and not self._over_quota(
            channel, snapshots_only=True
        )

    def _over_quota(self, channel: str, *, snapshots_only: bool = False) -> Refusal | None:
        self._count()
        kept = self._snapshot_bytes.__getitem__ if snapshots_only else self._quotas.kept_bytes
        problems = (
            kept_problem(names, quota, kept(names), SETTLED_MS)
            for names, quota in quotas_of(self._context.rules() or Rules(), channel)
        )
        return next(filter(None, problems), None)

    # --- in the background ---

    async def run(self) -> None:
        """Tend the replicas until the task is cancelled."""
        scan_ms = retry_ms = -math.inf
        try:
            while True:
                began_ms = self._runtime.monotonic_ms()
                if began_ms >= retry_ms and self._catalog.is_loaded:
                    if began_ms >= scan_ms and await self._scan():
                        scan_ms = began_ms + RESCAN_MS
                    if self._unread or began_ms >= scan_ms:
                        retry_ms = began_ms + RETRY_MS
                    self._read_unread()
                self._tick()
                await self._pause(scan_ms)
        finally:
            await self._jobs.stop()

    async def _pause(self, scan_ms: float) -> None:
        if not (self._channels or self._nodes or self._unread) and self._scanned.is_set():
            self._has_work.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(max(scan_ms - self._runtime.monotonic_ms(), 0) / 1000):
                    await self._has_work.wait()
        began_ms = self._runtime.monotonic_ms()
        await self._runtime.sleep_ms(TICK_MS if self._catalog.is_loaded else TICK_MS / 10)
        now_ms = self._runtime.monotonic_ms()
        if not self._context.may_decide() or now_ms - began_ms > REPORT_MS:
            self._heard_since_ms = now_ms
            for known in self._nodes.values():
                for nodes in known.values():
                    nodes.excuse(now_ms)

    async def _scan(self) -> bool:
        """Look for hidden logs, and have every replica tended once. Return whether that worked."""
        try:
            vcids = await self._logs.vcids()
        except WoodpeckerError as error:
            _log.debug("the hidden logs cannot be listed: %s", error)
            return False
        self._unread.update(vcid for vcid in vcids if vcid not in self._channels)
        self._scanned.set()
        for channel in self._channels.values():
            channel.strays_ms = -math.inf
        for keeper in self._keepers():
            keeper.release_ms = -math.inf
        return True

    def _read_unread(self) -> None:
        if self._unread:
            records = self._catalog.channels.values()
            topics = {record.vcid: record for record in records if record.vcid in self._unread}
            for vcid in sorted(self._unread):
                self._jobs.start(f"read the replicas of {vcid}", self._read(vcid, topics.get(vcid)))

    async def _read(self, vcid: int, topic: VchannelRecord | None) -> None:
        if topic is not None:
            if topic.state is Life.ACTIVE and (channel := await self._channel(topic)):
                channel.strays_ms = self._runtime.monotonic_ms() + LATE_MS
            return
        # A restore fills a hidden log before its channel exists, so only marked records count.
        log = await self._logs.find(vcid)
        found = [seen.record for seen in await log.records()] if log else []
        if found and all(record is None or record.is_deleting for record in found):
            await self.drop(vcid)
        else:
            self._unread.discard(vcid)

    def _keepers(self) -> Iterator[Keeper]:
        return (one for channel in self._channels.values() for one in channel.keepers.values())

    def _tick(self) -> None:
        now_ms = self._runtime.monotonic_ms()
        self._count()
        self._forget(now_ms)
        every = (nodes for known in self._nodes.values() for nodes in known.values())
        if loading := [nodes for nodes in every if nodes.has_loads]:
            connections = self._connections()
            for nodes in loading:
                nodes.note_connections(connections, now_ms)
        if not self._context.may_decide():
            return
        for keeper in self._keepers():
            if keeper.is_due():
                self._jobs.start(f"tend {keeper}", keeper.tend())
        for channel in self._channels.values():
            if channel.strays_ms <= now_ms:
                channel.strays_ms = now_ms + LATE_MS
                self._jobs.start(f"sweep {channel.log.name}", self._sweep_strays(channel))

    async def _sweep_strays(self, channel: _Channel) -> None:
        due_ms = channel.strays_ms
        with suppress(Postponed):
            await releasing.sweep_strays(channel.log)
            if channel.strays_ms == due_ms:
                channel.strays_ms = math.inf

    def _forget(self, now_ms: float) -> None:
        """Drop the silent nodes, and the replicas that have neither a node nor a record."""
        self._reports_bytes = 0
        for vcid, known in list(self._nodes.items()):
            channel = self._channels.get(vcid)
            keepers = channel.keepers if channel else {}
            for key, nodes in list(known.items()):
                nodes.forget_silent(now_ms)
                self._reports_bytes += nodes.size_bytes
                if key in keepers and keepers[key].is_unused:
                    del keepers[key]
                if not nodes and key not in keepers:
                    del known[key]
            if not known:
                del self._nodes[vcid]


_NOT_LISTED = requests.SaveEnded(outcome=requests.LATE, problem="the replica was deleted")


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
