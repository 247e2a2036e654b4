"""The coordinator's handlers for creating, finding, listing and changing channels."""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from woodpecker.base.runtime.waves import both, in_waves, together
from woodpecker.errors import OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec.records import COUNTERS
from woodpecker.streaming.coordinator.catalog import ChannelCatalog, unfinished
from woodpecker.streaming.coordinator.census import Census
from woodpecker.streaming.coordinator.changing import (
    Changes,
)
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.defaults import Defaults
from woodpecker.streaming.coordinator.deleting import Deletions
from woodpecker.streaming.coordinator.expiring import Expiries
from woodpecker.streaming.coordinator.finishing import FinishGate
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.coordinator.modes import Modes
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE, Partitions
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.coordinator.placing import Placing
from woodpecker.streaming.coordinator.policies import (
    check_expiry,
    checked,
    first_attributes,
    send_policy,
)
from woodpecker.streaming.coordinator.restoring import Restores, given_up
from woodpecker.streaming.coordinator.sweeping import Sweeper
from woodpecker.streaming.coordinator.topic_notes import TopicNotes
from woodpecker.streaming.core.archive.records import DEFAULT_POLICY
from woodpecker.streaming.core.backup.adoption import is_from_backup, partitions_of
from woodpecker.streaming.core.channels.default_retention import following, without_mark
from woodpecker.streaming.core.channels.inheritance import needs_cover
from woodpecker.streaming.core.channels.modes import mode_of, with_mark
from woodpecker.streaming.core.channels.protection import PROTECTED, is_protected
from woodpecker.streaming.core.channels.tombstones import is_repeated_creation, tombstone_of
from woodpecker.streaming.core.channels.topic_attributes import PREFIX, needs_repair, repaired
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.features import CATALOG_INTENTS
from woodpecker.streaming.core.mirror.source import begins_mirrored
from woodpecker.streaming.core.records import Counters, Life, PchannelRecord, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.slots import Holders
from woodpecker.streaming.core.write.deleting import is_pending
from woodpecker.streaming.metadata.catalog_copy import as_channel
from woodpecker.streaming.metadata.features import KnownLevel
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.store import Seen, Stored, StreamRecords
from woodpecker.streaming.requests import (
    AlignTicks,
    AppendControl,
    ChangeChannel,
    Channel,
    Channels,
    CreateChannel,
    Done,
    ListChannels,
    Locate,
    ScopeSubscription,
)
from woodpecker.streaming.requests.backup import (
    AdoptRestore,
    BeginRestore,
    FinishRestore,
    RestoreBegun,
)
from woodpecker.streaming.requests.existing import check_existing
from woodpecker.streaming.requests.finishing import FinishChannel
from woodpecker.streaming.requests.keys import AgreeOnKeys
from woodpecker.streaming.requests.mirror import PromoteMirror, RevertMirror

VCID_BLOCK = 1_000
LIST_LIMIT = 10_000
FINISH_AT_ONCE = 16
COVER_WAIT_MS = 5_000.0
FINISH_AGAIN_MS = 2_000.0


_log = logging.getLogger("woodpecker.streaming")


class ChannelManager:
    """Manages the records of channels, and finishes interrupted creations and deletions.

    A creation has three steps, each safe to repeat. It writes the record as CREATING, which fixes
    the vcid, appends ``vc-create`` through the pchannel's leader, and writes the record as ACTIVE.
    For a channel with one partition, an intent in the catalog's head replaces the first [C174].
    A deletion writes DELETING, appends ``vc-delete``, deletes the cursors and snapshots, and writes
    a tombstone.

    A new coordinator loads the catalog, and finishes the channels that it finds between two steps.
    Operations whose caller gave up are finished in the same way. Use it on one event loop.

    Args:
        pchannels: returns the current pchannels by name.
        maker: creates more pchannels.
        announce: tells all clients that the channel with this vcid has gained partitions.
        zone_of: returns the zone in which a pchannel is served, or "".
        drop_snapshots: deletes what the replicas of the channel with this vcid have stored.
        level: returns the feature level as far as it is known.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        pchannels: Callable[[], Mapping[str, PchannelRecord]],
        maker: Pchannels,
        announce: Callable[[int], None],
        *,
        zone_of: Callable[[PchannelRecord], str],
        bytes_s: Callable[[PchannelRecord], float],
        drop_snapshots: Callable[[int], Coroutine[Any, Any, None]],
        level: Callable[[], int],
    ) -> None:
        self._drop_snapshots = drop_snapshots
        self._records = context.records
        self._runtime = context.runtime
        self._stamps = context.stamps
        self._notes = ServiceNotes(context.records, context.stamps, context.runtime)
        self._unnoted: set[str] = set()  # topics whose protection may lack its note
        self._owners = owners
        self._level = KnownLevel(context.records)
        self.modes = Modes(context)
        self.catalog = ChannelCatalog(context, self._adopt)
        self._known_level = level
        self._placing = Placing(
            context, pchannels, maker, zone_of, bytes_s, self.modes, self.catalog
        )
        self._vcids = _Vcids(context.records)
        self._unfinished: dict[str, None] = {}
        self._cover_due_ms: dict[str, float] = {}
        self._announce = announce
        self.census = Census(self.catalog)
        self.sweeper = Sweeper(
            context, self.catalog, level=level, last_epoch=self._placing.last_epoch
        )
        self._topic_notes = TopicNotes(context, self.catalog)
        self._jobs = Jobs(context.runtime, at_once=FINISH_AT_ONCE)
        self._add_operations(context, owners, maker)

    def _add_operations(
        self, context: CoordinatorContext, owners: Owners, maker: Pchannels
    ) -> None:
        """Create the parts that delete, restore and change channels, which call each other."""
        self.deletions = Deletions(
            context,
            owners,
            self.catalog,
            begin=self._unfinished.setdefault,
            finish=self._finish,
            append=self._append,
            turn=lambda name: self._changes.turn(name),  # noqa: PLW0108  it is created later
        )
        self._partitions = Partitions(
            self.catalog,
            context.runtime,
            context.scheduler,
            self._made,
            self.deletions.delete_partition,
            self._placing.spread,
        )
        self._restores = Restores(context.records, self.catalog, maker, self._placing, self._finish)
        self.defaults = Defaults(context.records, self.catalog, self._repair)
        self._changes = Changes(
            context, owners, self._partitions, self.catalog, self.defaults, self._announce
        )
        self.expiries = Expiries(context, owners, self.catalog, self.deletions.expire)

    @property
    def counts(self) -> Mapping[str, int]:
        """The number of channels in each pchannel. It is correct once the catalog is loaded."""
        return self._placing.counts

    def note_splits(self, before: Holders) -> None:
        """Count the channels that have changed logs since ``before`` where they are now."""
        for record in self.catalog.channels.values():
            self._placing.counts[before.of(record.pchannel, record.vcid)] -= 1
            self._placing.counts[self._placing.holder(record)] += 1
            if before.of(record.pchannel, record.vcid) != self._placing.holder(record):
                self.expiries.note(record)

    def _described(self, record: VchannelRecord) -> Channel:
        """Name the channel's holder, so that clients that know nothing of splits go straight there."""
        channel, holder = as_channel(record), self._placing.holder(record)
        return channel if holder == record.pchannel else replace(channel, pchannel=holder)

    # --- finding ---

    async def locate(self, request: Locate) -> Channels:
        """Return those of the named channels that exist. Raises: Unavailable."""
        found = await self.catalog.find(request.names)
        if not request.names:
            await self._level.read()
        if not request.cached:
            await together(self._await_cover, [record for record in found if needs_cover(record)])
        channels = [self._described(record) for record in found]
        return Channels(channels=channels, announces_growth=True, feature_level=self._level.known)

    async def _await_cover(self, record: VchannelRecord) -> None:
        """Complete the subscriptions of an earlier version's channel before a client uses them.

        If a log is down, only the callers of the first few seconds wait for that.
        """
        if record.covered or not needs_cover(record):
            return
        name, now_ms = record.name, self._runtime.monotonic_ms()
        if name not in self._cover_due_ms:
            self._cover_due_ms[name] = now_ms + COVER_WAIT_MS
            self._changes.to_repair[name] = None
            self._jobs.start(f"repair channel {name}", self._changes.repair(name))
        await self._jobs.wait(f"repair channel {name}", max(self._cover_due_ms[name] - now_ms, 0))

    async def list(self, request: ListChannels) -> Channels:
        """Return one page of channels, sorted by name. Raises: Unavailable."""
        limit = max(1, min(request.limit, LIST_LIMIT))
        await self.catalog.wait_loaded()
        if not request.start_after:
            await self.catalog.confirm_all(request.prefix)
        under = self.census.mirrors if request.mirrors else self.catalog.under
        wanted = (
            record
            for record in under(request.prefix, request.start_after)
            if record.state is Life.ACTIVE and (request.parts or not record.topic)
        )
        found = list(islice(wanted, limit + 1))
        shown = [self._described(record) for record in found[:limit]]
        return Channels(channels=shown, more=len(found) > limit)

    # --- creating ---

    async def create(self, request: CreateChannel) -> Channel:
        """Create the channel, or return it if the request is a repeat or has ``exist_ok``.

        Raises:
            Refused: EXISTS, INVALID, or GONE for a repeat after a deletion. LATER if nothing was
                done. UNKNOWN if the creation has begun and will be finished.
            Unavailable: nothing was done.
        """
        _check_retention(request)
        request = asked = checked(request)
        await check_expiry(self._level, request.name, request.attributes, request.partitions)
        attributes, age_s = repaired(
            with_mark(without_mark(first_attributes(request))), request.retention_age_s
        )
        if request.default_retention:
            attributes, age_s = following(attributes, await self.defaults.load())
        request = replace(request, attributes=attributes, retention_age_s=age_s)
        if request.partitions != 1 or request.own_log or request.name.startswith("_"):
            await self._partitions.check(request.name, request.partitions)
        await self._check_hides_nothing(request.name)
        # Only the id tells our own creation from somebody else's, and a caller need not give one.
        request = replace(request, request=request.request or self._runtime.token())
        made = await self._made(request)
        if request.exist_ok and made.request != request.request:
            check_existing(asked, (made.attributes, made.retention_age_s))
        if request.exist_ok or made.request == request.request:
            await self._await_cover(made)
            if is_protected(request.attributes) and is_protected(made.attributes):
                await self._note_protection(made)
            return self._described(made)
        raise _refused(
            ErrorCode.EXISTS, f"channel {request.name!r} exists; pass exist_ok=True to open it"
        )

    async def _check_hides_nothing(self, name: str) -> None:
        """Refuse a new channel ``orders:0`` if that name means partition 0 of ``orders``."""
        topic, _, number = name.rpartition(":")
        if not topic or number != "0":
            return
        found = await self.catalog.find([name, topic])
        if [(record.name, record.topic) for record in found] == [(topic, "")]:
            text = f"{name!r} is partition 0 of channel {topic!r}: open it, or use another name"
            raise _refused(ErrorCode.EXISTS, text)

    async def _made(self, request: CreateChannel, topic: str = "") -> VchannelRecord:
        """Return the channel's record, creating the channel if needed. Raises: as ``create``."""
        while True:
            # A name that the catalog lacks is most likely free, so the check need not wait for it.
            is_checked = (
                not topic and self.catalog.is_loaded and request.name not in self.catalog.channels
            )
            reading = self.catalog.load(request.name)
            if is_checked:
                seen, _ = await both(reading, self._stamps.check(needs_bucket=False))
            else:
                seen = await reading
            if seen.record is not None and seen.record.state is Life.DELETING:
                await self._finish(request.name, seen)
                continue
            if seen.record is None or seen.record.state is Life.DELETED:
                _check_not_made_before(request, seen.record)
                if not (topic or is_checked):
                    await self._stamps.check(needs_bucket=False)
                seen = await self._begin(request, seen, topic)
            made = await self._finish(request.name, seen)
            # If the channel was deleted in the meantime, start again.
            if made is not None and made.state is Life.ACTIVE:
                return made

    async def _begin(
        self, request: CreateChannel, seen: Seen[VchannelRecord], topic: str
    ) -> Seen[VchannelRecord]:
        """Store a record with a new vcid, or return that of a request that won."""
        mode = mode_of(request.attributes)
        if not topic:
            await self.modes.require(mode)
        vcid = await self._vcids.take()
        pchannel = await self._placing.take(request.pchannel, mode, is_own=request.own_log)
        new = VchannelRecord(
            name=request.name,
            vcid=vcid,
            pchannel=pchannel,
            state=Life.CREATING,
            retention_age_s=request.retention_age_s,
            request=request.request,
            deletion="" if seen.record is None else seen.record.deletion,
            attributes=request.attributes,
            epoch=self._placing.epoch_after(seen.record, pchannel, vcid),
            first_epoch=self._placing.epoch_at(seen.record, 0),
            partitions=request.partitions,
            covered=request.partitions,
            first_partitions=0 if topic else request.partitions,
            own_log=request.own_log,
            topic=topic,
        )
        self._unfinished[request.name] = None
        if (stored := await self._create_at_once(new, seen)) is not None:
            return Seen(record=stored.record, version=stored.version)

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            return new if before is None or before.state is Life.DELETED else before

        try:
            stored = await self.catalog.change(request.name, decide, seen=seen)
        except Unavailable, StoreRefused:  # nothing was written
            self._placing.counts[pchannel] -= 1
            raise
        if stored.record.vcid != new.vcid:
            self._placing.counts[pchannel] -= 1
        return Seen(record=stored.record, version=stored.version)

    async def _create_at_once(
        self, new: VchannelRecord, seen: Seen[VchannelRecord]
    ) -> Stored[VchannelRecord] | None:
        """Take all steps with a single write of the record, or return None if that is not possible."""
        if new.topic or new.partitions > 1 or self._known_level() < CATALOG_INTENTS:
            return None

        async def prepare() -> None:
            await self._append(new, "vc-mirror" if begins_mirrored(new.attributes) else "vc-create")
            await self._send_first_policy(new)

        async def confirm() -> None:
            steps = (self._stamps.stamp(needs_bucket=False), self._topic_notes.note(new))
            await together(lambda step: step, steps)

        def uncount() -> None:
            self._placing.counts[new.pchannel] -= 1

        stored = await self.catalog.create(
            new, seen, prepare=prepare, confirm=confirm, on_nothing_done=uncount
        )
        if stored is not None and self.defaults.is_outdated(new):
            await self._repair([new.name], 0)
        return stored

    async def _send_first_policy(self, record: VchannelRecord) -> None:
        if policy_of(record.attributes) != DEFAULT_POLICY:
            others = await self._partitions.of(record) if record.partitions > 1 else ()
            policy = policy_of(record.attributes, record.policy_version)
            await send_policy(self._owners, [record, *others], policy)

    # --- restoring ---

    async def begin_restore(self, request: BeginRestore) -> RestoreBegun:
        """Check that a topic could be created, and reserve its vcids. Raises: as ``create``."""
        await self._partitions.check(request.name, request.partitions)
        await self._check_hides_nothing(request.name)
        seen = await self.catalog.load(request.name)
        if seen.record and seen.record.state is Life.CREATING and is_from_backup(seen.record):
            await self._finish(request.name, seen)  # an abandoned attempt may still hold the name
        await self.modes.require(request.mode)
        await self._stamps.check()
        return RestoreBegun(vcid=await self._vcids.take(request.partitions + request.more_vcids))

    async def adopt_restore(self, request: AdoptRestore) -> Done:
        """Begin to create the topics that share a restored log [C246]. Raises: as ``create``."""
        try:
            await self._restores.adopt_all(request)
        finally:
            self._unfinished.update(dict.fromkeys(topic.name for topic in request.topics))
        return Done()

    async def finish_restore(self, request: FinishRestore) -> Channel:
        """Create a topic on the log that a restore has written [C245]. Raises: as ``create``."""
        self._unfinished[request.name] = None
        made = await self._finish(request.name, await self._restores.begin(request))
        if made is None or (made.vcid, made.state) != (request.vcid, Life.ACTIVE):
            raise given_up(request.name)
        if needs_cover(made):
            await self._repair([made.name], 0)
        if is_protected(made.attributes):
            await self._note_protection(made)
        return self._described(made)

    async def _add_restored(self, topic: VchannelRecord) -> None:
        """Store the records of a restored topic's partitions. Raises: Refused: EXISTS, GONE."""
        try:
            await self._restores.add_partitions(topic)
        except Refused as error:
            # Deleting the topic would miss the partitions that have no record.
            if error.refusal.kind in (ErrorCode.EXISTS, ErrorCode.GONE):
                delete = partial(self._append, kind="vc-delete")
                await in_waves(delete, [topic, *partitions_of(topic)], CHANGED_AT_ONCE)
            raise

    async def purge_deleted(self) -> None:
        """Remove the deleted channels from the snapshot and the notes. Raises: WoodpeckerError."""
        await self.catalog.purge()
        await self._topic_notes.purge()

    # --- changing ---

    async def change(self, request: ChangeChannel) -> Channel:
        """Apply the requested changes to a channel. The request is safe to repeat.

        Raises: Refused: NOT_FOUND, INVALID, EXISTS, or UNKNOWN if part of it was done. Unavailable.
        """
        request = checked(request)
        await check_expiry(self._level, request.name, request.attributes, 1)
        changed = await self._changes.apply(request)
        if PREFIX + PROTECTED in (*dict(request.attributes), *request.without):
            await self._note_protection(changed)
        return await self._noted(changed)

    async def _noted(self, topic: VchannelRecord) -> Channel:
        """Describe a topic that has changed, once a repair would know of that [C1401]."""
        await self._topic_notes.note(topic)
        return self._described(topic)

    async def _note_protection(self, topic: VchannelRecord) -> None:
        """Tell a later repair whether a topic is protected [C1014]. Raises: OutcomeUnknown."""
        notes = self._notes
        if not is_protected(topic.attributes):
            await notes.if_possible(notes.forget_protected(topic.vcid))
            # Another request may have protected it again meanwhile.
            self._unnoted.add(topic.name)
            return
        self._unnoted.add(topic.name)
        try:
            await notes.require(notes.note_protected([topic.vcid]))
        except Unavailable as error:
            raise OutcomeUnknown(f"channel {topic.name!r} is protected, but {error}") from error

    async def _note_protections(self) -> None:
        """Write the notes that an outage, a restore or an older version has left out."""
        names, self._unnoted = self._unnoted, set()
        found = filter(None, map(self.catalog.channels.get, names))
        try:
            if vcids := {record.vcid for record in found if is_protected(record.attributes)}:
                await self._notes.note_protected(vcids - await self._notes.protected())
        except WoodpeckerError:
            self._unnoted |= names
            raise

    async def scope(self, request: ScopeSubscription) -> Channel:
        """Note which partitions a subscription is for. Raises: as ``Changes.scope``."""
        return await self._noted(await self._changes.scope(request))

    async def align_ticks(self, request: AlignTicks) -> Done:
        """Make the ticks of a channel's logs agree. Raises: as ``Changes.align``."""
        return await self._changes.align(request)

    async def finish(self, gate: FinishGate, request: FinishChannel) -> Done:
        """Close a channel to further messages. The request is safe to repeat."""
        return await self._changes.finish(gate, request)

    async def agree_on_keys(self, request: AgreeOnKeys) -> Done:
        """Keep every key of a channel in its own partition. Raises: as ``Changes.agree_on_keys``."""
        await self._changes.agree_on_keys(request)
        return Done()

    async def promote(self, request: PromoteMirror) -> Channel:
        """Make a mirrored topic writable. Raises: as ``Changes.promote``."""
        return await self._noted(await self._changes.promote(request))

    async def revert(self, request: RevertMirror) -> Channel:
        """Make a promoted topic a mirror again. Raises: as ``Changes.revert``."""
        return await self._noted(await self._changes.revert(request))

    # --- finishing ---

    async def _finish(self, name: str, seen: Seen[VchannelRecord]) -> VchannelRecord | None:
        """Carry out the remaining steps of a creation or deletion, and return the new record.

        Raises: Refused, OutcomeUnknown: the steps will be finished later.
        """
        try:
            return await self._finish_once(name, seen)
        except (Unavailable, StoreRefused) as error:
            raise unfinished(name, error) from error

    async def _finish_once(self, name: str, seen: Seen[VchannelRecord]) -> VchannelRecord | None:
        if is_pending(seen.record):
            seen = await self.deletions.conditional.settle(name)
        record = seen.record
        is_restoring = (
            record is not None and record.state is Life.CREATING and is_from_backup(record)
        )
        if record is not None and is_restoring and not await self._restores.adopt(record):
            # No log and no client knows of it.
            seen = await self._advance(name, seen, Life.DELETED)
            self._placing.counts[record.pchannel] -= 1
        elif record is not None and record.state is Life.CREATING:
            await self._create_in_logs(name, seen)
            await self._send_first_policy(record)
            seen = await self._advance(name, seen, Life.ACTIVE)
            if self.defaults.is_outdated(record):
                await self._repair([name], 0)
        elif record is not None and record.state is Life.DELETING:
            if not record.topic:
                await self._partitions.delete(record)
            steps = [self.deletions.delete_in_log(record)]
            if not record.topic:
                steps.append(self._drop_snapshots(record.vcid))
            await together(lambda step: step, steps)
            seen = await self._advance(name, seen, Life.DELETED)
            self._placing.counts[self._placing.holder(record)] -= 1
        if not is_pending(self.catalog.channels.get(name)):
            self._unfinished.pop(name, None)
        return seen.record

    async def _create_in_logs(self, name: str, seen: Seen[VchannelRecord]) -> None:
        """Create all partitions, or delete the topic if that can never succeed.

        Raises: Refused: EXISTS if a partition's name is taken. GONE if the creation has taken so
            long that a log no longer accepts its vcid [C11].
        """
        assert seen.record is not None
        try:
            if is_from_backup(seen.record):
                await self._add_restored(seen.record)
            elif seen.record.partitions > 1:
                await self._partitions.make(seen.record, 1, seen.record.partitions)
            is_mirror = begins_mirrored(seen.record.attributes)
            steps = [self._append(seen.record, "vc-mirror" if is_mirror else "vc-create")]
            if not seen.record.topic:
                # Any coordinator could finish the topic from the records that exist now [C450].
                steps.append(self._stamps.stamp(needs_bucket=False))
                steps.append(self._topic_notes.note(seen.record))
            await together(lambda step: step, steps)
        except Refused as error:
            if error.refusal.kind in (ErrorCode.EXISTS, ErrorCode.GONE):
                await self._finish_once(name, await self._advance(name, seen, Life.DELETING))
            raise

    async def _append(self, record: VchannelRecord, kind: str) -> None:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=record.pchannel,
                term=term,
                kind=kind,
                vcid=record.vcid,
                name=record.name,
                retention_age_s=record.retention_age_s,
                retention_bytes=record.retention_bytes,
            )

        await self._owners.call(record.pchannel, make)

    async def _advance(
        self, name: str, seen: Seen[VchannelRecord], state: Life
    ) -> Seen[VchannelRecord]:
        """Move the record to ``state``, unless its vcid or state has changed in the meantime."""
        assert seen.record is not None
        waiting, now_ms = seen.record, self._runtime.now_us() // 1000

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or (before.vcid, before.state) != (waiting.vcid, waiting.state):
                return before or tombstone_of(waiting, now_ms)
            if state is Life.DELETED:
                return tombstone_of(before, now_ms)
            return replace(before, state=state)

        stored = await self.catalog.change(name, decide, seen=seen)
        return Seen(record=stored.record, version=stored.version)

    # --- recovery of interrupted operations ---

    async def run(self) -> None:
        """Load the catalog, then keep finishing interrupted operations until cancelled."""
        try:
            await self.catalog.open()
            self._survey()
            self._topic_notes.begin()
            self.sweeper.begin()
            while True:
                self._jobs.start("maintain the catalog", self.catalog.maintain())
                if not self.defaults.is_loaded:
                    self._jobs.start("load the default retention", self.defaults.load())
                if self._unnoted:
                    self._jobs.start("note the protected channels", self._note_protections())
                if self.sweeper.is_due:
                    self._jobs.start("remove the records of deleted channels", self.sweeper.sweep())
                if self._topic_notes.is_due:
                    self._jobs.start("note the topics", self._topic_notes.catch_up())
                await self._repair(list(self._changes.to_repair), 0)
                # An operation that has only just begun is still being finished by its caller.
                waiting = list(self._unfinished)
                await self._runtime.sleep_ms(FINISH_AGAIN_MS)
                for name in [earlier for earlier in waiting if earlier in self._unfinished]:
                    self._jobs.start(f"finish channel {name}", self._finish_again(name))
        finally:
            await self._jobs.stop()
            await self._partitions.stop()

    async def _repair(self, names: Sequence[str], wait_ms: float) -> None:
        """Repair channels in the background until that succeeds, and wait for the first attempt."""
        for name in names:
            self._changes.to_repair[name] = None
            self._jobs.start(f"repair channel {name}", self._changes.repair(name))
        until_ms = self._runtime.monotonic_ms() + wait_ms
        for name in names:
            if (left_ms := until_ms - self._runtime.monotonic_ms()) > 0:
                await self._jobs.wait(f"repair channel {name}", left_ms)

    def _survey(self) -> None:
        """Count the channels, and note those to finish or repair."""
        channels = self.catalog.channels
        self._placing.counts = Counter(map(self._placing.holder, channels.values()))
        for record in channels.values():
            if record.state is not Life.ACTIVE or record.pending_deletion:
                self._unfinished[record.name] = None
            if is_protected(record.attributes):
                self._unnoted.add(record.name)
            has_wrong_age = needs_repair(record.attributes, record.retention_age_s)
            is_unfinished = record.is_policy_unsettled or record.growing_to or needs_cover(record)
            if has_wrong_age or is_unfinished:
                self._changes.to_repair[record.name] = None
            # Older releases changed an age without marking the record.
            topic = channels.get(record.topic, record)
            if record.state is Life.ACTIVE and topic.retention_age_s != record.retention_age_s:
                self._changes.to_repair[topic.name] = None

    def _adopt(self, record: VchannelRecord) -> None:
        """Follow up on a write that has arrived late, or whose reply was lost."""
        if record.state is not Life.ACTIVE or record.pending_deletion:
            self._unfinished[record.name] = None
        elif not record.topic:
            self._changes.to_repair[record.name] = None
            if record.partitions > 1:
                self._announce(record.vcid)

    async def _finish_again(self, name: str) -> None:
        await self._finish(name, await self.catalog.load(name))


class _Vcids:
    """Allocates vcids that are never reused.

    They are reserved in the store in blocks of ``VCID_BLOCK``. What is left of a block at the end
    of the term is never used.
    """

    def __init__(self, records: StreamRecords) -> None:
        self._records = records
        self._next = self._end = 0
        self._turn = asyncio.Lock()

    async def take(self, count: int = 1) -> int:
        """Return the first of ``count`` consecutive vcids. Raises: Unavailable, OutcomeUnknown."""
        async with self._turn:
            if self._next + count > self._end:
                size = VCID_BLOCK * math.ceil(count / VCID_BLOCK)
                stored = await self._records.change(COUNTERS, partial(_more_vcids, size))
                self._end = stored.record.next_vcid
                self._next = self._end - size
            self._next += count
            return self._next - count


def _more_vcids(count: int, before: Counters | None) -> Counters:
    before = before or Counters()
    return replace(before, next_vcid=before.next_vcid + count)


def _check_retention(request: CreateChannel) -> None:
    """Reject an age below 1, which would expire every message at once."""
    age_s = request.retention_age_s
    if age_s is not None and age_s < 1:
        raise _refused(ErrorCode.INVALID, f"retention_age_s is {age_s}: give at least 1, or none")


def _check_not_made_before(request: CreateChannel, tombstone: VchannelRecord | None) -> None:
    """Reject a late repeat of a creation, which would bring a deleted channel back."""
    if is_repeated_creation(request.request, tombstone):
        text = f"channel {request.name!r} was made by this request, and deleted since"
        raise _refused(ErrorCode.GONE, text)


def _refused(kind: ErrorCode, message: str, *, after_ms: int = 0) -> Refused:
    return Refused(Refusal(kind=kind, message=message, after_ms=after_ms))
