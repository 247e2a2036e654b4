"""Grants the leases of one replica, and lists its snapshots."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.log.rules.channel_snapshots import covers
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.auth.denials import check_owner
from woodpecker.streaming.coordinator.replicas import releasing
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLog, SeenRecord
from woodpecker.streaming.coordinator.replicas.partitions import FollowedPartitions
from woodpecker.streaming.coordinator.replicas.releasing import Postponed, own_folder, read_heads
from woodpecker.streaming.core.access.ownership import Standing
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.replicas import adoption, copies, names, rules
from woodpecker.streaming.core.replicas.nodes import Nodes
from woodpecker.streaming.core.replicas.records import (
    KeepOptions,
    KeepPolicy,
    ListedSnapshot,
    ReplicaRecord,
    SaveLease,
    SnapshotFolder,
    SnapshotHead,
    entry_of,
)
from woodpecker.streaming.requests import replicas as requests
from woodpecker.streaming.requests.replicas import SaveBegun, SaveEnded, SnapshotFault

RELEASE_WAIT_S = 5.0  # a reply waits this long for what it has released
RETRY_MS = 10_000
# An upload that was in flight when its lease ended has landed or failed by then.
LATE_MS = 120_000

Change = Callable[[ReplicaRecord], ReplicaRecord]

_log = logging.getLogger("woodpecker.replica")


class _Survey(NamedTuple):
    """The valid snapshots, newest first, and the numbers of the listed ones that are not."""

    valid: list[SnapshotHead]
    invalid: set[int]

    @property
    def newest(self) -> SnapshotHead | None:
        return self.valid[0] if self.valid else None


class Keeper:
    """Keeps one replica. Its methods can raise Refused and the errors of the store.

    Only the swaps of the record make it safe, because a deposed coordinator may still have one too.

    Args:
        lacks_room: says whether producers are refused, and moving the hold would help them.

    Attributes:
        release_ms: when ``release`` is due, by the monotonic clock.
        problem: why that has last failed, or "".
    """

    def __init__(
        self,
        log: HiddenLog,
        partitions: FollowedPartitions,
        name: str,
        nodes: Nodes,
        on_resize: Callable[[], None],
        lacks_room: Callable[[Keeper], bool],
    ) -> None:
        self.log = log
        self.partitions = partitions
        self.name = name
        self.nodes = nodes
        self.release_ms = -math.inf
        self.problem = ""
        self._on_resize = on_resize
        self._lacks_room = lacks_room
        self._runtime = log.env.runtime
        self._seen = SeenRecord()
        self._turn, self._releasing = asyncio.Lock(), asyncio.Lock()
        self._late_ms = -math.inf  # garbage may still appear until then
        self._has_holds = False
        self._suspects_loss = False

    def __str__(self) -> str:
        partition, channel = self.partitions.partition, self.partitions.channel
        return f"replica {self.name!r} of channel {channel + f':{partition}' * (partition >= 0)!r}"

    # --- the record ---

    @property
    def record(self) -> ReplicaRecord | None:
        """The record as it was last read or written."""
        return self._seen.record

    @property
    def is_unused(self) -> bool:
        """Whether it has no record and no work, and so may be forgotten."""
        return self.record is None and not (self._turn.locked() or self._releasing.locked())

    def note(self, seen: SeenRecord) -> None:
        """Take a record as the present one."""
        before, self._seen = self.record, seen
        if (before and before.stored_bytes) != (seen.record and seen.record.stored_bytes):
            self._on_resize()
        self.nodes.follow(seen.record, self._runtime.monotonic_ms())

    async def refresh(self) -> None:
        """Read the record again, unless a request is at work on it."""
        if not self._turn.locked():
            async with self._turn:
                await self._read()

    async def _read(self) -> ReplicaRecord | None:
        self.note(await self.log.load(self.name, self.partitions.partition))
        return self.record

    async def _change(self, record: ReplicaRecord, change: Change) -> ReplicaRecord:
        """Change a record, unless it was deleted since. Return it as it then is."""

        def decide(found: ReplicaRecord | None) -> ReplicaRecord | None:
            return change(found) if found and found.id == record.id else None

        self.note(await self.log.change(self.name, record.partition, decide, self._seen))
        now = self.record
        return now if now is not None and now.id == record.id else rules.deleting(record)

    def check_owner(self, standing: Standing | None) -> None:
        """Refuse a caller who may not change this replica [C1010]."""
        owner = None if self.record is None else self.record.owner
        check_owner(standing, f"change {self}", self.name, owner)

    async def _registered(self, keep: KeepOptions, standing: Standing | None) -> ReplicaRecord:
        """Return the record, once it exists and has its holds, and its owner if it is given one."""
        record = self.record if self._has_holds else await self._read()
        self.check_owner(standing)
        owner = standing.caller if standing else ""
        # Otherwise `save` would be enough to remove all messages of the channel.
        if keep.trims and standing and not standing.manages and not (record and record.keep.trims):
            text = f"{self} does not trim yet: the first node with trim=True needs manage on its channel"
            raise Refused(Refusal(kind=ErrorCode.DENIED, message=text))
        if keep.trims and not (self._has_holds and record and record.keep.trims):
            await self.partitions.check_trim()
        if record is None:
            partition, first = self.partitions.partition, rules.keep_after(KeepPolicy(), keep)
            new = ReplicaRecord(
                name=self.name,
                partition=partition,
                id=self._runtime.token(),
                keep=first,
                owner=owner,
            )
            self._has_holds = False
            self.note(await self.log.change(self.name, partition, lambda x: x or new, self._seen))
        if not self._has_holds:
            await self.release()
        if self.record is None or self.record.is_deleting:
            self._has_holds = False
            text = f"{self} is still being deleted, which waits for any running backup"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=1_000))
        self.check_owner(standing)
        if owner and not self.record.owner:
            return await self._change(self.record, lambda x: replace(x, owner=x.owner or owner))
        return self.record

    async def register(self, keep: KeepOptions, standing: Standing | None = None) -> None:
        """Create the record and the holds, unless they exist, and keep at least that much."""
        async with self._turn:
            record = await self._registered(keep, standing)
            if rules.joined(record, keep) != record:
                await self._change(record, partial(rules.joined, given=keep))
                self._release_soon()

    async def adopt(self, record: ReplicaRecord, store: Callable[[], Awaitable[None]]) -> None:
        """List the snapshots of 0.6.0, unless the name has had others [C1152].

        Args:
            store: stores their heads, and whatever else they need.
        """

        async def swap(rule: Callable[..., ReplicaRecord | None]) -> None:
            decide = partial(rule, wanted=record)
            self.note(await self.log.change(self.name, record.partition, decide, self._seen))

        async with self._turn:
            self._has_holds = False
            await self._read()
            await swap(adoption.reserved)
            if adoption.completed(self.record, record) is not None:
                await store()
                await swap(adoption.completed)
        await self.release()

    # --- loading ---

    async def begin_load(self, request: requests.BeginLoad) -> requests.LoadBegun:
        """Choose a snapshot, and pin it."""
        async with self._turn:
            record = await self._read()
            while record is not None and not record.is_deleting:
                head, faults = await self._choose(record, request)
                number = rules.START if head is None else head.number
                now_ms, node = self._runtime.monotonic_ms(), rules.clipped(request.node)
                self.nodes.begin_load(request.session, number, now_ms, node, request.connection)
                record = await self._settle_pins(record)
                if number in (rules.START, *(one.number for one in record.snapshots)):
                    listed = len(record.snapshots)
                    return requests.LoadBegun(head=head, listed=listed, faults=faults)
            return requests.LoadBegun()

    async def _choose(
        self, record: ReplicaRecord, request: requests.BeginLoad
    ) -> tuple[SnapshotHead | None, list[SnapshotFault]]:
        faults: dict[int, SnapshotFault] = {}
        skip = set(request.skip)
        offered = [snapshot for snapshot in record.snapshots if snapshot.number not in skip]
        for one in offered:
            if one.problem:
                faults[one.number] = _damage(one.number, one.problem)
        for snapshot in sorted(offered, key=lambda one: bool(one.problem)):
            number = snapshot.number
            try:
                head = await self.log.head(record.id, snapshot, afresh=True)
            except StaleMetadata:
                raise
            except Corrupt as error:
                faults[number] = _damage(number, str(error))
                await self._change(record, partial(rules.damaged, problems={number: str(error)}))
                continue
            if not rules.is_early_enough(snapshot, head, request.until_us, request.until):
                faults.pop(number, None)
            elif verdict := await self.partitions.misfit(head.positions):
                faults[number] = SnapshotFault(number=number, problem=verdict.message)
            else:
                return head, [fault for fault in faults.values() if fault.number > number]
        return None, list(faults.values())

    async def end_load(self, session: str) -> None:
        """End a session's lease, and release what only that has kept."""
        self.nodes.end_load(session)
        async with self._turn:
            if self.record is not None:
                await self._settle_pins(self.record)
        await self._release_briefly()

    def _with_pins(self, record: ReplicaRecord) -> ReplicaRecord:
        wanted = self.nodes.pins(self._runtime.monotonic_ms())
        if ended := set(record.pinned) - wanted:
            record = rules.unpinned(record, ended)
        for number in sorted(wanted):
            record = rules.pinned(record, number)
        return record

    async def _settle_pins(self, record: ReplicaRecord) -> ReplicaRecord:
        before, now_us = self.record or record, self._runtime.now_us()
        change = (
            await self._with_size(before, self._with_pins) if before.retired else self._with_pins
        )
        after = await self._change(record, change)
        has_moved = rules.held_from(after, now_us) != rules.held_from(before, now_us)
        if has_moved or after.retired != before.retired:
            self._release_soon()
        return after

    async def note_damage(self, request: requests.ReportDamage) -> None:
        """Mark a snapshot, so that the next listing evicts it."""
        async with self._turn:
            if (record := await self._read()) and _is_listed(record, request.number, request.token):
                await self._mark(record, {request.number: request.problem})

    async def _mark(self, record: ReplicaRecord, problems: Mapping[int, str]) -> ReplicaRecord:
        after = await self._change(record, partial(rules.damaged, problems=problems))
        for snapshot in after.snapshots:
            if snapshot.number in problems and snapshot not in record.snapshots:
                _log.warning(
                    "snapshot %d of %s is damaged: %s", snapshot.number, self, snapshot.problem
                )
        return after

    # --- saving ---

    async def begin_save(
        self, request: requests.BeginSave, store: str | None, over_quota: Refusal | None
    ) -> SaveBegun:
        """Grant the lease to save, unless another node has it or has just used it.

        Args:
            store: that of the request's log as in ``SnapshotFolder``, or None if it names none.
            over_quota: the refusal for a snapshot that replaces none.
        """
        async with self._turn:
            await self._registered(request.keep, request.replica.standing)
            while (reply := await self._try_begin(request, store, over_quota)) is None:
                await self._registered(request.keep, request.replica.standing)
        if reply.outcome == requests.NEWER and request.applied:
            await self._release_briefly()
        return reply

    async def _try_begin(
        self, request: requests.BeginSave, store: str | None, over_quota: Refusal | None
    ) -> SaveBegun | None:
        record, now_ms = self.record, self._runtime.monotonic_ms()
        assert record is not None
        if (lease := record.saving) is not None:
            if lease.session != request.session and not self.nodes.has_expired(lease, now_ms):
                return SaveBegun(outcome=requests.BUSY, saver=lease.node)
            await self._end_save(record, lease)
            return None
        heads, _ = await read_heads(self.log, record, record.snapshots)
        has_objects = any(head.objects for head in heads.values())
        # Nodes that only learn of another's save are many, and need no look at the store.
        is_news = request.known not in (0, *heads) or request.known < max(heads, default=0)
        record, found = await self._survey(
            record, lists=bool(request.applied) or (has_objects and not is_news)
        )
        newest, now_us = found.newest, self._runtime.now_us()
        keep = rules.keep_after(record.keep, request.keep)
        reply = SaveBegun(
            outcome=requests.NEWER, newest=_summary(newest), needs_repair=bool(found.invalid)
        )
        if newest is not None:
            is_saved = request.applied and covers(newest.positions, request.applied)
            if is_saved and not found.invalid and not self._repeats(record, heads):
                await self._change_list(record, lambda x: rules.aged(x, keep, now_us))
                return reply
            if newest.number != request.known:
                return reply
        if over_quota and not rules.replaces_one(record, keep, len(found.invalid), now_us):
            raise Refused(over_quota)
        if has_objects and is_news and not request.applied:
            record, found = await self._survey(record, lists=True)
        return await self._grant(record, request, store, found, reply)

    def _repeats(self, record: ReplicaRecord, heads: rules.Heads) -> int:
        """Return how many more snapshots of the same state would make room [C1423]."""
        repeats = rules.repeats_to_release(record, heads)
        return repeats if repeats and self._lacks_room(self) else 0

    async def _grant(
        self,
        record: ReplicaRecord,
        request: requests.BeginSave,
        store: str | None,
        found: _Survey,
        reply: SaveBegun,
    ) -> SaveBegun | None:
        folder, keep = own_folder(record), rules.keep_after(record.keep, request.keep)
        if store is not None:
            prefix = names.guest_prefix(record.id, self.log.log_id)
            folder = SnapshotFolder(prefix=prefix, log=request.log, store=store)
        if (base := rules.base_for(found.valid, keep, folder)) is not None:
            heads, _ = await read_heads(self.log, record, [entry_of(base)], afresh=True)
            base = heads.get(base.number)
        lease = SaveLease(
            number=record.next_number,
            token=self._runtime.token(),
            session=request.session,
            node=rules.clipped(request.node),
            began_ms=self._runtime.now_us() // 1000,
            base=0 if base is None else base.number,
            folder=folder,
        )
        # Another coordinator may have raised what the record keeps since it was read.
        after = await self._change(
            record, lambda x: rules.begun(x, lease, rules.keep_after(x.keep, request.keep))
        )
        if after.saving != lease:
            return None
        if folder.log and not folder.store and all(head.folder != folder for head in found.valid):
            channel = self.partitions.channel
            await self.log.note_guest(copies.guest_of(record, channel, folder, (), self.log.name))
        number, token = lease.number, lease.token
        return replace(
            reply, outcome=requests.GRANTED, number=number, token=token, folder=folder, base=base
        )

    async def _survey(
        self, record: ReplicaRecord, *, lists: bool, sizes: _Sizes | None = None
    ) -> tuple[ReplicaRecord, _Survey]:
        """Find the valid snapshots. If it ``lists`` their folders, it marks the incomplete ones."""
        heads, problems = await read_heads(self.log, record, rules.intact(record))
        sizes = sizes or _Sizes(self.log)
        for number, head in heads.items() if lists else ():
            stored = await sizes.of(own_folder(record))
            if names.head_name(record.id, number, head.token) not in stored:
                problems[number] = "its head is missing"
            elif problem := await sizes.missing(head):
                problems[number] = problem
        if problems:
            record = await self._mark(record, problems)
        valid = [heads[one.number] for one in rules.intact(record) if one.number in heads]
        # A snapshot contains all older ones, so a restore that has spared it has spared them too.
        while valid and await self.partitions.misfit(valid[0].positions):
            del valid[0]
        invalid = {one.number for one in record.snapshots} - {head.number for head in valid}
        return record, _Survey(valid, invalid)

    async def finish_save(self, request: requests.FinishSave) -> SaveEnded:
        """List a snapshot, if its save still has the lease [C1110]."""
        problem = ""
        try:
            async with self._turn:
                record = self.record
                if record is None or not rules.is_saving(record, request.number, request.token):
                    record = await self._read()
                if record is not None and rules.is_saving(record, request.number, request.token):
                    problem = await self._list(record, self._head_of(record, request))
        finally:
            self._release_soon()
        return await self._save_ended(request.number, request.token, problem)

    def _head_of(self, record: ReplicaRecord, request: requests.FinishSave) -> SnapshotHead:
        assert record.saving is not None
        return SnapshotHead(
            replica=record.name,
            partition=record.partition,
            replica_id=record.id,
            number=request.number,
            token=request.token,
            positions=tuple(request.positions),
            messages=request.messages,
            saved_ms=self._runtime.now_us() // 1000,
            size=request.size,
            node=record.saving.node,
            form=request.form,
            keep=record.keep,
            folder=record.saving.folder,
            objects=tuple(request.objects),
            root=request.root,
        )

    async def _list(self, record: ReplicaRecord, head: SnapshotHead) -> str:
        """List the snapshot of the running save, or end that save. Return why it was too late."""
        assert record.saving is not None
        save = head.number, head.token
        base_number, sizes = record.saving.base, _Sizes(self.log)
        bases = [one for one in rules.needed(record) if one.number == base_number]
        base = (await read_heads(self.log, record, bases))[0].get(base_number)
        refusal = None
        if name := rules.foreign_object(head, base):
            text = f"the snapshot names {name[:100]!r}, which is neither its own nor its base's"
            refusal = Refusal(kind=ErrorCode.INVALID, message=text)
        elif problem := await sizes.missing(head):
            refusal = Refusal(kind=ErrorCode.INVALID, message=f"{problem}: save again")
        elif verdict := await self.partitions.misfit(head.positions):
            kind, earliest = ErrorCode.OUT_OF_RANGE, verdict.earliest
            refusal = Refusal(kind=kind, message=verdict.message, earliest=earliest)
        record, found = await self._survey(record, lists=bool(head.objects), sizes=sizes)
        if refusal or (problem := rules.obstacle(head, found.newest)):
            # What was found means nothing if another coordinator has ended the lease before.
            if not rules.is_saving(await self._read() or rules.deleting(record), *save):
                return ""
            await self._give_up(record, *save)
            if refusal:
                raise Refused(refusal)
            return problem
        head, now_us = await self.log.put_head(head), self._runtime.now_us()
        after = await self._change_list(
            record, lambda seen: rules.listed(seen, head, found.invalid, now_us), [head]
        )
        return await self._list(after, head) if rules.is_saving(after, *save) else ""

    async def _change_list(
        self, record: ReplicaRecord, change: Change, new: Sequence[SnapshotHead] = ()
    ) -> ReplicaRecord:
        """Change the list, unless another coordinator has changed the record that was examined."""
        sized = await self._with_size(record, change, new)
        try:
            return await self._change(record, lambda x: sized(x) if x == record else x)
        finally:
            self._release_soon()

    async def _with_size(
        self, record: ReplicaRecord, change: Change, new: Sequence[SnapshotHead] = ()
    ) -> Change:
        """Return a change that also measures the snapshots, if it adds or drops any."""
        heads, _ = await read_heads(self.log, record, rules.needed(record))
        heads.update((head.number, head) for head in new)

        def with_size(found: ReplicaRecord) -> ReplicaRecord:
            after = change(found)
            is_known = rules.needed(found) == rules.needed(record)
            if not is_known or rules.needed(after) == rules.needed(found):
                return after
            return replace(after, stored_bytes=rules.stored_bytes(after, heads))

        return with_size

    async def abort_save(self, request: requests.AbortSave) -> SaveEnded:
        """End a save, and delete its objects."""
        async with self._turn:
            record = await self._read()
            if record and record.saving and rules.is_saving(record, request.number, request.token):
                await self._end_save(record, record.saving)
        self._release_soon()
        return await self._save_ended(request.number, request.token, "")

    async def _end_save(self, record: ReplicaRecord, lease: SaveLease) -> None:
        """End a lease. If a coordinator has stored its head already, list that after all."""
        entry = ListedSnapshot(number=lease.number, token=lease.token)
        heads, _ = await read_heads(self.log, record, [entry], afresh=True)
        if not heads:
            await self._give_up(record, lease.number, lease.token)
            return
        try:
            await self._list(record, heads[lease.number])
        except Refused as error:
            if error.refusal.kind not in (ErrorCode.INVALID, ErrorCode.OUT_OF_RANGE):
                raise

    async def _give_up(self, record: ReplicaRecord, number: int, token: str) -> None:
        self._late_ms = self._runtime.monotonic_ms() + LATE_MS
        ended = partial(rules.ended, number=number, token=token)
        await self._change(
            record, await self._with_size(record, ended) if record.retired else ended
        )
        self._release_soon()

    async def _save_ended(self, number: int, token: str, problem: str) -> SaveEnded:
        await self._release_briefly()
        problem = problem or "its lease has ended"
        if (record := self.record) is None:
            return SaveEnded(outcome=requests.LATE, problem=problem)
        is_listed = _is_listed(record, number, token)
        heads, _ = await read_heads(self.log, record, rules.intact(record))
        return SaveEnded(
            outcome=requests.LISTED if is_listed else requests.LATE,
            problem="" if is_listed else problem,
            newest=_summary(next((heads.get(one.number) for one in rules.intact(record)), None)),
            repeats=self._repeats(record, heads) if is_listed else 0,
            sweeps=await releasing.distant_sweeps(self.log, record),
        )

    # --- deleting ---

    async def delete(self) -> None:
        """Mark the record as deleted. ``release`` then removes it with all that belongs to it."""
        async with self._turn:
            if (record := await self._read()) is not None:
                await self._change(record, rules.deleting)
        self._release_soon()

    # --- work that follows from the record ---

    def is_due(self) -> bool:
        """Whether ``tend`` has something to do."""
        record, now_ms = self.record, self._runtime.monotonic_ms()
        if record is None:
            return False
        has_expired = self.nodes.has_expired(record.saving, now_ms)
        return (
            has_expired
            or self._suspects_loss
            or self.release_ms <= now_ms
            or self._with_pins(record) != record
        )

    async def tend(self) -> None:
        """Remove the leases that have ended, and release what is due."""
        async with self._turn:
            record, now_ms = self.record, self._runtime.monotonic_ms()
            if record and record.saving and self.nodes.has_expired(record.saving, now_ms):
                _log.warning("%s: node %r has not finished its save", self, record.saving.node)
                await self._end_save(record, record.saving)
            if (record := self.record) is not None:
                if self._suspects_loss:
                    self._suspects_loss = False
                    record, _ = await self._survey(record, lists=True)
                record = await self._settle_pins(record)
                now_us = self._runtime.now_us()
                if rules.aged(record, record.keep, now_us) != record:
                    record, found = await self._survey(record, lists=True)
                    if not found.invalid:
                        await self._change_list(record, lambda x: rules.aged(x, x.keep, now_us))
        if self.release_ms <= self._runtime.monotonic_ms():
            await self.release()

    def _suspect_loss(self) -> None:
        self._suspects_loss = True

    def _release_soon(self) -> None:
        self.release_ms = -math.inf

    async def _release_briefly(self) -> None:
        """Release what is due before a reply, but leave a slow or failing attempt to ``tend``."""
        with suppress(TimeoutError, Refused, WoodpeckerError):
            async with asyncio.timeout(RELEASE_WAIT_S):
                await self.release(if_due=True)

    async def release(self, *, if_due: bool = False) -> None:
        """Set the holds, trim, delete garbage, and finish a deletion, unless a backup runs."""
        async with self._releasing:
            began_ms = self._runtime.monotonic_ms()
            if if_due and self.release_ms > began_ms:
                return
            self.release_ms, again_ms = math.inf, began_ms + RETRY_MS
            try:
                await self._release()
                again_ms = self._late_ms if self._late_ms > began_ms else math.inf
                self.problem = ""
            except Postponed:
                self.problem = ""
            except (Refused, WoodpeckerError) as error:
                self.problem = str(error)
                raise
            finally:
                self.release_ms = min(self.release_ms, again_ms)

    async def _release(self) -> None:
        before = self._seen
        trims = before.record is not None and before.record.keep.trims
        seen = await releasing.release(
            self.log, self.partitions, self.name, trims=trims, on_loss=self._suspect_loss
        )
        is_live = seen.record is not None and not seen.record.is_deleting
        if seen.record is not None and not is_live:
            await self.log.remove(seen)
            seen = await self.log.load(self.name, self.partitions.partition)
        # Versions have no order, so this read counts only if nothing was noted meanwhile.
        if self._seen is before:
            self.note(seen)
        self._has_holds = is_live


class _Sizes:
    """Lists each folder in the service's store at most once."""

    def __init__(self, log: HiddenLog) -> None:
        self._log = log
        self._found: dict[SnapshotFolder, dict[str, int]] = {}

    async def of(self, folder: SnapshotFolder) -> Mapping[str, int]:
        if folder not in self._found:
            self._found[folder] = await self._log.sizes(folder)
        return self._found[folder]

    async def missing(self, head: SnapshotHead) -> str:
        """Say which object of a snapshot is not stored with its size, or return ""."""
        if head.folder.store or not head.objects:
            return ""
        stored = await self.of(head.folder)
        for obj in head.objects:
            if stored.get(head.folder.prefix + obj.name) != obj.size:
                return f"object {obj.name} is missing, or has a wrong size"
        return ""


def _is_listed(record: ReplicaRecord, number: int, token: str) -> bool:
    return any((one.number, one.token) == (number, token) for one in rules.needed(record))


def _damage(number: int, problem: str) -> SnapshotFault:
    return SnapshotFault(number=number, problem=problem, is_damage=True)


def _summary(head: SnapshotHead | None) -> SnapshotHead | None:
    return head and replace(head, objects=(), root=b"")
