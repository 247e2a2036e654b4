"""Changes to a channel that exists: more partitions, another age or policy, other attributes.

Repeating an interrupted change finishes it. New partitions become visible with the last write to
the record of the first partition, once all have their cuts [C960]. A change of the age or policy marks that record first. If nobody
repeats it, the coordinator sends the logs what the record says, as it does after a restore [C132].
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from weakref import WeakValueDictionary

from woodpecker.base.runtime.waves import in_waves, together
from woodpecker.base.text import counted
from woodpecker.errors import OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.coordinator import finishing, key_guards
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.defaults import Defaults
from woodpecker.streaming.coordinator.growing import align_ticks, cut_all
from woodpecker.streaming.coordinator.inheriting import Inheriting
from woodpecker.streaming.coordinator.mirrors import (
    align_added,
    check_revert,
    check_same_source,
    promote_partitions,
    revert_partitions,
)
from woodpecker.streaming.coordinator.ordered_queues import (
    FINISHING_MS,
    check_idle,
    ordered_in,
    wait_for_jobs,
)
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE, Partitions
from woodpecker.streaming.coordinator.policies import as_settings, check_lags, send_policy
from woodpecker.streaming.core.archive.records import DEFAULT_POLICY
from woodpecker.streaming.core.channels import default_retention, reconciling, topic_attributes
from woodpecker.streaming.core.channels.expiry import check_partitions
from woodpecker.streaming.core.channels.inheritance import MOST_SINGLES, needs_cover, scoped
from woodpecker.streaming.core.channels.modes import check_same_mode
from woodpecker.streaming.core.channels.reconciling import Retention, retention_of
from woodpecker.streaming.core.channels.topic_policy import RETENTION_BYTES, marked
from woodpecker.streaming.core.features import FINISHES, needs_level
from woodpecker.streaming.core.mirror.source import source_of, with_source, without_source
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name, topic_if_first
from woodpecker.streaming.core.refusals import (
    CONDITIONAL,
    FINISHED,
    ErrorCode,
    Refusal,
    Refused,
    other_number,
)
from woodpecker.streaming.core.write.deleting import check_unmarked
from woodpecker.streaming.metadata.features import KnownLevel, find_level
from woodpecker.streaming.requests import (
    AlignTicks,
    AppendControl,
    ChangeChannel,
    Done,
    ScopeSubscription,
)
from woodpecker.streaming.requests.finishing import FinishChannel, FinishPartition
from woodpecker.streaming.requests.keys import AgreeOnKeys
from woodpecker.streaming.requests.mirror import PromoteMirror, RevertMirror

TURN_WAIT_S = 1.0

_log = logging.getLogger("woodpecker.streaming")

_ONLY_COMPACTED = (
    "topic %r has cleanup.policy=compact, so its retention.ms no longer deletes anything; "
    "set cleanup.policy=compact,delete if its messages should expire"
)


class Changes:
    """Carries out the changes of each channel one after the other.

    Args:
        announce: tells all clients that the channel with this vcid has gained partitions.

    Attributes:
        to_repair: the names of the channels for which an empty change should be applied.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        partitions: Partitions,
        catalog: ChannelCatalog,
        defaults: Defaults,
        announce: Callable[[int], None],
    ) -> None:
        self.to_repair: dict[str, None] = {}
        self._records = context.records
        self._runtime = context.runtime
        self._stamps = context.stamps
        self._defaults = defaults
        self._owners = owners
        self._partitions = partitions
        self._catalog = catalog
        self._announce = announce
        self._inheriting = Inheriting(catalog, owners, partitions)
        self._level = KnownLevel(context.records)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._unsettled: set[str] = set()  # those whose running change may have marked the record

    def turn(self, name: str) -> asyncio.Lock:
        """Return the lock that keeps the changes of a channel apart."""
        return self._turns.setdefault(name, asyncio.Lock())

    async def apply(self, request: ChangeChannel) -> VchannelRecord:
        """Change the channel, and repair a retention age that it must not have [C37].

        Raises: Refused: NOT_FOUND, INVALID, EXISTS; UNKNOWN: some of it was done. Unavailable.
        """
        async with self.turn(request.name):
            try:
                record = await self._cover(await self._apply_or_undo(request))
                # The default may have changed meanwhile.
                while self._defaults.is_outdated(record):
                    self._unsettled.add(request.name)
                    record = await self._apply(ChangeChannel(name=request.name))
                await self._stamps.stamp(needs_bucket=False)
                return record
            except Refused, WoodpeckerError, asyncio.CancelledError:
                if request.name in self._unsettled or request.partitions is not None:
                    self.to_repair[request.name] = None
                raise
            finally:
                self._unsettled.discard(request.name)

    async def scope(self, request: ScopeSubscription) -> VchannelRecord:
        """Note which partitions a subscription is for, between two changes of its channel [C152].

        Raises: Refused: LATER while the channel is being changed; NOT_FOUND, INVALID. Unavailable.
        """

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or before.vcid != request.vcid or before.state is not Life.ACTIVE:
                raise no_channel(request.name)
            after = scoped(before, request.subscription, is_single=request.is_single)
            if len(after.single_subscriptions) > MOST_SINGLES:
                text = (
                    f"{MOST_SINGLES:,} subscriptions are for partition 0 alone: delete some, or "
                    f"subscribe to the whole channel {request.name!r}"
                )
                raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
            return after

        if request.is_single:
            check_name(request.subscription, "subscription")
        turn = self.turn(request.name)
        try:
            async with asyncio.timeout(TURN_WAIT_S):
                await turn.acquire()
        except TimeoutError:
            text = f"channel {request.name!r} is being changed"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from None
        try:
            known = next(iter(await self._catalog.find([request.name])), None)
            wanted = decide(known)
            if wanted != known:
                await self._inheriting.check_owner(wanted, request)
            if request.completes and wanted.partitions > 1:
                name = partition_name(wanted.name, wanted.partitions - 1)
                last = await self._catalog.find([name])
                if last and await self._inheriting.may_lack_any(wanted, last[0]):
                    await self._inheriting.cover(wanted)
            if wanted == known:
                return wanted
            return (await self._catalog.change(request.name, decide)).record
        finally:
            turn.release()

    async def finish(self, gate: finishing.FinishGate, request: FinishChannel) -> Done:
        """Finish a channel between two of its changes, and between two broadcasts [C1805].

        Raises: Refused: NOT_FOUND, INVALID, CONDITION, LATER; UNKNOWN: it may be finished.
        """
        async with self.turn(request.name):
            record = await self._subject_of(ChangeChannel(name=request.name, vcid=request.vcid))
            order = FinishPartition(
                pchannel=record.pchannel, vcid=record.vcid,
                unchanged_since=request.unchanged_since, origin=request.origin,
            )  # fmt: skip
            await self._mark_finish(record)
            async with gate.finishing(record.name):
                return await self._owners.call(record.pchannel, lambda _: order)

    async def _mark_finish(self, record: VchannelRecord) -> None:
        if await self._level.read() < FINISHES:
            text = needs_level("finishing a channel", FINISHES)
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        await finishing.mark(self._catalog, record)

    async def _apply_or_undo(self, request: ChangeChannel) -> VchannelRecord:
        """Apply a change, but take a growth back if a finish has reached the log first [C1803]."""
        try:
            return await self._apply(request)
        except Refused as error:
            if error.refusal.reason != FINISHED:
                raise
            record = await self._subject_of(request)
            if record.partitions > 1 or not record.growing_to:
                raise
            await self._partitions.delete(record)
            await self._catalog.change(
                record.name,
                lambda before: replace(
                    _still(record, before, record.policy_version),
                    growing_to=0,
                    may_be_finished=True,
                ),
            )
            if (request.partitions or 1) > 1:
                raise
        return await self._apply(request)

    async def align(self, request: AlignTicks) -> Done:
        """Let the replicas of a channel that has grown go on [C1702]. Raises: Refused, Unavailable."""
        parts = await self._all_partitions(request.name, request.vcid)
        await align_ticks(self._owners, map(self._owners.holder, parts), force=True)
        return Done()

    async def agree_on_keys(self, request: AgreeOnKeys) -> None:
        """Lead all partitions to the agreement that conditions need [C1239].

        It takes no turn, since it may take long. A partition that has gained a cut refuses its order.

        Raises: Refused. Unavailable.
        """
        own = (await self._catalog.load(request.name)).record
        if own is None or own.vcid != request.vcid:
            raise no_channel(request.name)
        topic = await self._subject_of(ChangeChannel(name=own.topic or own.name))
        if topic.partitions != request.partitions:
            text = f"channel {topic.name!r} has {topic.partitions} partitions, not {request.partitions}"
            reason = "" if topic.growing_to else CONDITIONAL
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text, reason=reason))
        await key_guards.agree(self._owners, await self._in_order(topic, topic.partitions))

    async def promote(self, request: PromoteMirror) -> VchannelRecord:
        """Make all partitions of a mirror writable, and then remove its source from its record.

        Raises: Refused: NOT_FOUND, CONDITION; UNKNOWN: some of it was done. Unavailable.
        """
        async with self.turn(request.name):
            parts = await self._all_partitions(request.name, request.vcid)
            if request.finish:
                await self._mark_finish(parts[0])
            ends = None if request.force else request.ends
            await promote_partitions(self._owners, parts, ends, finish=request.finish)
            return await self._change_source(parts[0], without_source)

    async def revert(self, request: RevertMirror) -> VchannelRecord:
        """Make all partitions of a topic read-only, and then name its source in its record [C287].

        Raises: Refused: NOT_FOUND, INVALID, CONDITION; UNKNOWN: some of it was done. Unavailable.
        """
        async with self.turn(request.name):
            parts = await self._all_partitions(request.name, request.vcid)
            source = check_revert(parts[0], request)
            is_promoted = source_of(parts[0].attributes) is None
            await revert_partitions(
                self._owners, parts, is_promoted=is_promoted, dry_run=request.dry_run
            )
            if request.dry_run:
                return parts[0]
            return await self._change_source(parts[0], lambda old: with_source(old, source))

    async def _all_partitions(self, name: str, vcid: int) -> list[VchannelRecord]:
        """Return the records of a topic's partitions. The first is that of the topic itself."""
        record = (await self._catalog.load(name)).record
        if record is None or record.vcid != vcid or record.state is not Life.ACTIVE:
            raise no_channel(name)
        if record.topic:
            raise is_partition(record)
        return await self._in_order(record, record.partitions)

    async def _in_order(self, topic: VchannelRecord, count: int) -> list[VchannelRecord]:
        found = {record.name: record for record in (topic, *await self._partitions.of(topic))}
        names = [partition_name(topic.name, at) for at in range(count)]
        if not found.keys() >= set(names):
            raise no_channel(topic.name)
        return [found[name] for name in names]

    async def _change_source(
        self,
        record: VchannelRecord,
        change: Callable[[topic_attributes.Attributes], topic_attributes.Attributes],
    ) -> VchannelRecord:
        def decide(before: VchannelRecord | None) -> VchannelRecord:
            before = _still(record, before, record.policy_version)
            if before.partitions != record.partitions:
                raise _overtaken(record.name)
            return replace(before, attributes=change(before.attributes))

        return (await self._catalog.change(record.name, decide)).record

    async def _cover(self, record: VchannelRecord) -> VchannelRecord:
        """Announce added partitions, and give them any subscription that they still lack [C151]."""
        if not needs_cover(record):
            return record
        self._announce(record.vcid)
        return await self._inheriting.cover(record)

    async def repair(self, name: str) -> None:
        """Make the logs agree with the channel's record, and remove an age that breaks C37."""
        record = (await self._catalog.load(name)).record
        if record is not None and not record.topic and record.state in (Life.CREATING, Life.ACTIVE):
            await self.apply(ChangeChannel(name=name))
        del self.to_repair[name]

    async def _subject_of(self, request: ChangeChannel) -> VchannelRecord:
        """Return the record of the channel to change. Raises: Refused: NOT_FOUND, INVALID."""
        record = (await self._catalog.load(request.name)).record
        if record is None or record.state is not Life.ACTIVE:
            raise no_channel(request.name)
        if record.topic:
            raise is_partition(record)
        if request.vcid not in (0, record.vcid):
            raise other_channel(record, request.vcid)
        check_unmarked(record)
        return record

    async def _apply(self, request: ChangeChannel) -> VchannelRecord:
        record = await self._subject_of(request)
        # An old record could bring back a shorter retention [C456].
        await self._stamps.check(needs_bucket=False, may_delete=True)
        request = as_settings(request, record)
        default_ms = await self._defaults.load()
        attributes, age_s = _changed(record, request, default_ms)
        check_lags(request, record.attributes, attributes)
        check_same_source(record.attributes, attributes)
        check_same_mode(record.attributes, attributes)
        most = max(record.partitions, record.growing_to, request.partitions or 0)
        check_partitions(record.name, attributes, most)
        count = await self._grow(record, request)
        names = (*dict(request.attributes), *request.without)
        must_check = (
            request.name in self.to_repair
            or count > record.partitions
            or bool(request.activate)
            or request.retention_age_s is not None
            or topic_attributes.must_set_ages(record.retention_age_s, age_s, names)
        )
        wanted = replace(record, attributes=attributes, retention_age_s=age_s)
        if topic_attributes.PREFIX + RETENTION_BYTES in names:
            # An earlier release stored a size in a field of its own, which the setting replaces.
            wanted = replace(wanted, retention_bytes=None)
        version = record.policy_version
        if reconciling.needs_mark(record, wanted) or (
            must_check and not await self._resend(record)
        ):
            version = await self._change_retention(record, wanted)
        await self._move_keys_after_jobs(record, count, request)

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            before = _still(record, before, version)
            return replace(
                before,
                partitions=max(before.partitions, count),
                growing_to=before.growing_to if before.growing_to > count else 0,
                attributes=attributes
                if before.attributes == attributes
                else _changed(before, request, default_ms)[0],
                retention_age_s=age_s,
                retention_bytes=wanted.retention_bytes,
                is_policy_unsettled=False,
            )

        after = (await self._catalog.change(request.name, decide)).record
        if topic_attributes.needs_repair(record.attributes, record.retention_age_s) and not age_s:
            _log.warning(_ONLY_COMPACTED, record.name)
        if any(name.startswith(topic_attributes.PREFIX) for name in names):
            # Leaders cache the settings of a topic, and read them again when they are told an age.
            told = [after, *await self._partitions.of(after)]
            retention = retention_of(after)
            await in_waves(
                lambda partition: self._tell_leader(partition, retention), told, CHANGED_AT_ONCE
            )
        return after

    async def _resend(self, record: VchannelRecord) -> bool:
        """Send what the record says again, and return False if a partition has a later version."""
        try:
            await self._settle(record, retention_of(record))
        except Refused as error:
            if error.refusal.kind is not ErrorCode.INVALID:
                raise
            return False
        return True

    async def _change_retention(self, record: VchannelRecord, wanted: VchannelRecord) -> int:
        """Bring the age and policy of ``wanted`` into all logs, and return their version."""
        try:
            for shown, retention in reconciling.steps_of(record, wanted):
                record = await self._mark(record, shown)
                await self._settle(record, retention.with_version(record.policy_version))
        except (Unavailable, StoreRefused) as error:
            raise OutcomeUnknown(
                f"channel {record.name!r} may have been changed: {error}"
            ) from error
        return record.policy_version

    async def _mark(self, record: VchannelRecord, shown: VchannelRecord) -> VchannelRecord:
        """Store the settings of ``shown``, with the mark that the logs may differ from them."""
        # A log that an older release restored may know later versions, but none later than now.
        now_ms = self._runtime.now_us() // 1000

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or before.vcid != record.vcid or before.state is not Life.ACTIVE:
                raise no_channel(record.name)
            if (before.attributes, before.policy_version) != (
                record.attributes,
                record.policy_version,
            ):
                raise _overtaken(record.name)
            return replace(
                reconciling.unsettled(before, now_ms),
                attributes=shown.attributes,
                retention_age_s=shown.retention_age_s,
                retention_bytes=shown.retention_bytes,
            )

        self._unsettled.add(record.name)
        stored = await self._catalog.change(record.name, decide)
        return stored.record

    async def _settle(self, topic: VchannelRecord, retention: Retention) -> None:
        """Bring a policy and an age into the logs of those partitions that lack them."""
        others = await self._partitions.of(topic)
        policy = retention.policy
        # The policy goes first, because its version also keeps out delayed orders for an age.
        if policy != DEFAULT_POLICY:
            await send_policy(self._owners, [*others, topic], policy)
        await in_waves(lambda partition: self._keep(partition, retention), others, CHANGED_AT_ONCE)
        await self._tell_leader(topic, retention)

    async def _grow(self, record: VchannelRecord, request: ChangeChannel) -> int:
        """Create the missing partitions, and return how many there are."""
        count = record.partitions if request.partitions is None else request.partitions
        if count < record.partitions:
            text = f"channel {record.name!r} has {counted(record.partitions, 'partition')}; the number can only be increased"
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        least = max(record.partitions, record.growing_to)
        if count > least == 1:
            await finishing.check_unfinished(self._owners, [record], "cannot get more partitions")
        if count > least and not request.force and await ordered_in(self._owners, record):
            parts = await self._in_order(record, record.partitions)
            await check_idle(self._owners, parts, await find_level(self._records))
        if (count := max(count, least)) > record.partitions:
            await self._partitions.check(record.name, count)
            # Without ``first_partitions``, only its being younger tells an added partition.
            align = partial(self._align, [record])
            made = await self._partitions.make(record, record.partitions, count, align)
            await align_added(self._owners, record, made)
            steps = (
                self._inheriting.prepare(record, count),
                self._stamps.stamp(needs_bucket=False),
            )
            await together(lambda step: step, steps)
        return count

    async def _move_keys_after_jobs(
        self, record: VchannelRecord, count: int, request: ChangeChannel
    ) -> None:
        """Cut the partitions, and let ordered queues finish the jobs before the cuts [C965]."""
        if count == record.partitions or request.force:
            await self._move_keys(record, count)
            return
        steps = self._move_keys(record, count), ordered_in(self._owners, record)
        _, ordered = await together(lambda step: step, steps)
        if ordered:
            # A repair is repeated anyway, and must not keep the channel's turn from new workers.
            wait_ms = 0 if request.partitions is None else FINISHING_MS
            parts = await self._in_order(record, record.partitions)
            await wait_for_jobs(self._owners, parts, self._runtime, wait_ms)

    async def _move_keys(self, record: VchannelRecord, count: int) -> None:
        """Make the ticks of all partitions agree [C882], and cut them for their number [C960]."""
        if count == record.partitions and not record.growing_to:
            return

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or before.vcid != record.vcid or before.state is not Life.ACTIVE:
                raise no_channel(record.name)
            if max(before.partitions, before.growing_to) > count:
                raise _overtaken(record.name)
            return replace(before, growing_to=count)

        parts = await self._in_order(record, count)
        await self._align(parts)
        self._unsettled.add(record.name)
        await self._catalog.change(record.name, decide)
        await cut_all(self._owners, parts)

    async def _align(self, parts: list[VchannelRecord], logs: Iterable[str] = ()) -> None:
        await align_ticks(self._owners, [*map(self._owners.holder, parts), *logs])

    async def _keep(self, record: VchannelRecord, retention: Retention) -> None:
        """Set the age of a partition: first in its log, where it takes effect."""

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or before.vcid != record.vcid:
                raise no_channel(record.name)
            return replace(before, retention_age_s=retention.age_s)

        await self._tell_leader(record, retention)
        if record.retention_age_s != retention.age_s:
            await self._catalog.change(record.name, decide)

    async def _tell_leader(self, record: VchannelRecord, retention: Retention) -> None:
        """The leader writes nothing if the partition has this age already."""

        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=record.pchannel,
                term=term,
                kind="vc-keep",
                vcid=record.vcid,
                retention_age_s=retention.age_s,
                version=retention.policy.version,
            )

        await self._owners.call(record.pchannel, make)


def _changed(
    record: VchannelRecord, request: ChangeChannel, default_ms: int
) -> tuple[topic_attributes.Attributes, int | None]:
    attributes, age_s = default_retention.changed(
        (record.attributes, record.retention_age_s),
        default_ms,
        follow=request.default_retention,
        given=request.attributes,
        without=request.without,
        new_age_s=request.retention_age_s,
    )
    return marked(record.attributes, attributes, request.activate), age_s


def _still(record: VchannelRecord, found: VchannelRecord | None, version: int) -> VchannelRecord:
    """Return ``found`` unless the channel was deleted or another coordinator changed its policy."""
    if found is None or found.vcid != record.vcid or found.state is not Life.ACTIVE:
        raise no_channel(record.name)
    if found.policy_version != version:
        raise _overtaken(record.name)
    check_unmarked(found)
    return found


def _overtaken(name: str) -> Refused:
    text = f"another coordinator has changed channel {name!r} meanwhile: try again"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))


def no_channel(name: str) -> Refused:
    """The refusal for a name that no channel has."""
    text = f"there is no channel {name!r}; `woodpecker channel list` lists the existing ones"
    if topic := topic_if_first(name):
        text += f". A partition cannot be changed or deleted by itself, so use the name {topic!r}"
    return Refused(Refusal(kind=ErrorCode.NOT_FOUND, message=text))


def other_channel(record: VchannelRecord, vcid: int) -> Refused:
    """The refusal for a request that was meant for an earlier channel of this name."""
    if record.state is not Life.ACTIVE:
        return no_channel(record.name)
    text = other_number(record.name, record.vcid, vcid)
    return Refused(Refusal(kind=ErrorCode.NOT_FOUND, message=text))


def is_partition(record: VchannelRecord) -> Refused:
    """The refusal for a request that names a partition instead of its topic."""
    text = f"channel {record.name!r} is a partition of {record.topic!r}: use that channel's name"
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
