"""The writer's operations on a log's chain of segments: open, fill, roll and close.

This file holds no rules. ``log/rules/rolling.py`` decides when to roll, and ``log/rules/transitions.py``
which changes of the manifest are allowed.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.errors import Corrupt, Fenced, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import PackedBlock, pack, pack_one
from woodpecker.log.rules import journal_proofs
from woodpecker.log.rules.batcher import Draft
from woodpecker.log.rules.commands import CloseSegment, OpenSegment
from woodpecker.log.rules.costs import budget
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.indexing import may_index
from woodpecker.log.rules.manifest import End, Manifest, Options, Segment, placed
from woodpecker.log.rules.register import Register
from woodpecker.log.rules.rolling import (
    is_due,
    is_overgrown,
    next_scale,
    should_prepare,
    young_below,
)
from woodpecker.log.rules.silent_writers import has_ended, may_close_for
from woodpecker.log.rules.space import SHORT_LIVED
from woodpecker.log.rules.staleness import may_be_forgotten
from woodpecker.log.segments.base import ProvesUnfenced, Recovered, SegmentRef, SegmentWriter
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.log.upkeep.written_index import WrittenIndex
from woodpecker.log.write.takeover import TakenOver
from woodpecker.observability.names import Counter, Span

DEFAULT_CUT_BYTES = 4 << 20  # used until a segment is open and provides its own


@dataclass(slots=True, kw_only=True)
class _Open:
    """The segment being written."""

    segment: Segment
    writer: SegmentWriter
    prev_digest: bytes
    opened_ms: float  # once it ``is_ageing``, when that began
    shown_ms: float  # when the last request began that showed it as open and as ours [C821]
    is_staged: bool  # see ``max_age_ms`` in ``log/rules/rolling.py``
    is_ageing: bool = False
    blocks: int = 0
    bytes: int = 0
    next_seq: int = 0
    first_timestamp_us: int = 0
    last_timestamp_us: int = 0
    has_facts: bool = False
    is_left: bool = False  # a roll was requested
    index: WrittenIndex | None = None
    scale: int = 1  # it may hold this many times ``segment_max_bytes``

    @property
    def scaled_bytes(self) -> int:
        """Its size, to compare with ``segment_max_bytes``."""
        return self.bytes // self.scale

    def cut_to(self, found: Recovered) -> End | None:
        """Replace the size and timestamps with those that recovery found, and return the end."""
        self.bytes = found.bytes
        self.first_timestamp_us = found.first_timestamp_us
        self.last_timestamp_us = found.last_timestamp_us
        return found.end


class SegmentChain:
    """Writes one writer's segments in turn. Each open, roll or close is one CAS of the manifest.

    Attributes:
        options: the log's options as last read. They apply from the next segment on.
        dollars: the log's cost budget under these options, or None if it has none.
        seen: the newest manifest that is known, for estimates. Nothing is decided by it.
        may_linger: whether these options can delay a block.
        current: the writer of the open segment, or None. A segment is only opened once an entry is
            waiting.
        has_evidence: whether a block of the newest segment became durable in time [L43].
    """

    def __init__(self, env: Environment, name: str, taken: TakenOver) -> None:
        self.owner = taken.owner
        self._env = env
        self._name = name
        self._open: _Open | None = None
        self._learn(taken.manifest)
        self.current: SegmentWriter | None = None
        self.has_evidence = False
        self._confirmed_ms = 0.0  # when the last request began that showed the segment as open
        self._ahead: tuple[Segment, SegmentWriter] | None = None  # prepared for the next roll
        self._ownership = OwnershipCheck(env.runtime, self._owns)
        self._journals = OwnershipCheck(env.runtime, self._is_unfenced)
        # called when the open segment asks for a roll
        self.on_roll: Callable[[], None] | None = None

    def _learn(self, manifest: Manifest) -> None:
        self._manifest = self.seen = manifest
        self.options: Options = manifest.options
        self.dollars = budget(manifest.options)
        self.may_linger = bool(manifest.options.linger_ms) or self.dollars is not None
        self._set_limits()

    def _set_limits(self) -> None:
        limits = young_below(self.options, is_staged=self.is_staged)
        self._young_bytes, self._young_blocks, self._young_ms = limits

    @property
    def timestamp_us(self) -> int:
        """The timestamp of the last entry in the closed segments, as last read."""
        return self._manifest.timestamp_us

    @property
    def next_seq(self) -> int:
        """The seq after the closed segments, as last read."""
        return self._manifest.next_seq

    @property
    def digest(self) -> str:
        """The digest of the last block in the closed segments, as last read."""
        return self._manifest.digest

    @property
    def is_closed_by_nodes(self) -> bool:
        """Whether the replicas had closed the open segment when the manifest was last read [L58]."""
        return self._open is not None and _was_closed(self._manifest, self._open.segment)

    @property
    def ends_at_loss(self) -> bool:
        """Whether the closed segments end where a person has accepted the loss of entries."""
        return any(loss.from_seq == self.next_seq for loss in self._manifest.losses)

    @property
    def cut_bytes(self) -> int:
        """The current target size of a block."""
        return DEFAULT_CUT_BYTES if self._open is None else self._open.writer.cut_bytes

    @property
    def kind(self) -> Kind:
        """Kind of the open segment, or of the next one."""
        return self.options.mode if self._open is None else self._open.segment.kind

    @property
    def is_staged(self) -> bool:
        """Whether a segment is open on journals, or in a buffer in front of a bucket."""
        return self._open is not None and self._open.is_staged

    @property
    def base_seq(self) -> int:
        """The first seq of the open segment."""
        assert self._open is not None
        return self._open.segment.base_seq

    @property
    def is_stuck(self) -> bool:
        """Whether the open segment can no longer accept blocks."""
        return self._open is not None and self._open.writer.slots == 0

    @property
    def segment_id(self) -> int:
        """Id of the open segment."""
        assert self._open is not None
        return self._open.segment.id

    @property
    def open_bytes(self) -> int:
        """The size of the blocks in the open segment, or 0 if none is open."""
        return 0 if self._open is None else self._open.bytes

    @property
    def has_blocks(self) -> bool:
        """Whether the open segment has any block."""
        return self._open is not None and self._open.blocks > 0

    @property
    def may_index(self) -> bool:
        """Whether large segments in a bucket will be sealed without being rewritten."""
        manifest = self._manifest
        has_class = self._env.has_storage_class(manifest.storages[manifest.storage])
        return may_index(manifest, has_storage_class=has_class)

    # --- writing ---

    def pack(self, draft: Draft, *, base_timestamp_us: int, lac: int) -> PackedBlock:
        """Make the next block of the open segment."""
        at = self._open
        assert at is not None
        return pack(
            draft,
            log_id=self.owner.log_id,
            segment_id=at.segment.id,
            epoch=self.owner.epoch,
            number=at.blocks,
            prev_digest=at.prev_digest,
            base_timestamp_us=base_timestamp_us,
            lac=lac,
            compression=self.options.compression,
            facts_before=at.has_facts,
            allocate=at.writer.allocate,
        )

    def pack_one(self, payload: bytes, seq: int, time_us: int) -> PackedBlock:
        """Make an uncompressed block of one plain entry, when all earlier entries are durable."""
        at, owner = self._open, self.owner
        assert at is not None
        return pack_one(
            payload, owner.log_id, at.segment.id, owner.epoch, at.blocks, seq, time_us,
            at.prev_digest, at.has_facts,
        )  # fmt: skip

    def submit(self, block: PackedBlock) -> asyncio.Future[None]:
        """Submit a block to the open segment and record it as the segment's last block."""
        at, header = self._open, block.header
        assert at is not None
        if not at.is_ageing:
            if at.blocks == 0:
                at.first_timestamp_us = header.base_timestamp_us
            # A staged segment gets a successor. If the empty block of L43 made it age, an idle log
            # would roll for ever.
            at.is_ageing = bool(header.count) or header.has_facts or not at.is_staged
            at.opened_ms = self._env.runtime.monotonic_ms()
        at.blocks += 1
        at.bytes += header.size_bytes
        at.prev_digest = header.digest
        at.next_seq = header.end_seq
        at.last_timestamp_us = block.last_timestamp_us
        if header.has_facts:
            at.has_facts, at.index = True, None
        elif at.index is not None:
            at.index.add(block)
        if at.segment.kind is Kind.OBJECT:
            age_ms = self._env.runtime.monotonic_ms() - at.opened_ms
            at.scale = next_scale(
                self.options, at.scale, size_bytes=at.bytes, age_ms=age_ms, has_facts=at.has_facts
            )
        return at.writer.submit(block)

    # --- rolling ---

    def age_left_ms(self) -> float:
        """Return the time until the open segment is old enough to be closed."""
        at = self._open
        if at is None or not at.is_ageing:
            return self._young_ms
        return self._young_ms - (self._env.runtime.monotonic_ms() - at.opened_ms)

    def is_aged(self) -> bool:
        """Whether the open segment holds something and is old enough to be closed."""
        return self.age_left_ms() <= 0

    def is_young(self, now_ms: float) -> bool:
        """Whether it is too early to roll or prepare a roll. Most blocks need only this check."""
        at = self._open
        return (
            at is not None
            and not (at.is_left or at.writer.wants_roll)
            and at.bytes < self._young_bytes
            and at.blocks < self._young_blocks
            and now_ms - at.opened_ms < self._young_ms
        )

    def is_roll_due(self) -> bool:
        """Whether the open segment is big or old enough to roll, or a roll was requested."""
        at = self._open
        if at is None:
            return False
        is_full = at.is_ageing and is_due(
            self.options,
            size_bytes=at.scaled_bytes,
            blocks=at.blocks,
            age_ms=self._env.runtime.monotonic_ms() - at.opened_ms,
            is_staged=at.is_staged,
        )
        return is_full or at.writer.wants_roll or at.is_left

    def leave(self) -> None:
        """Mark the open segment to be closed, however small it is."""
        if self._open is not None:
            self._open.is_left = True

    def is_overgrown(self) -> bool:
        """Whether the open segment is too big to keep growing while it waits for a roll."""
        at = self._open
        return at is not None and is_overgrown(
            self.options, size_bytes=at.scaled_bytes, blocks=at.blocks
        )

    def should_prepare(self) -> bool:
        """Whether it is time to make the next segment ready."""
        at = self._open
        return (
            at is not None
            and self._ahead is None
            and should_prepare(self.options, size_bytes=at.scaled_bytes, blocks=at.blocks)
        )

    async def confirm(self) -> None:
        """Read the manifest to check that the store responds and this writer still owns the log.

        This makes it safe to choose the segment's end soon afterwards.

        Raises: Unavailable: try again later. Fenced: another writer owns the log.
        """
        manifest = await self._read()
        if not manifest.owned_by(self.owner.log_id, self.owner.epoch, self.owner.token):
            raise Fenced(
                f"log {self._name!r}: epoch {manifest.epoch} owns it now; open a new writer",
                outcome="not_written",
            )
        self._learn(manifest)

    async def prepare(self) -> None:
        """Read the manifest and prepare the next segment, without adding it to the manifest.

        Raises: Unavailable, NotWritten: try again later. Fenced: another writer owns the log.
        """
        await self.confirm()
        manifest = self._manifest
        if self._is_ahead_good(manifest):
            return
        await self._forget_ahead()
        segment = Segment(
            id=manifest.next_segment_id,
            kind=self._next_kind(manifest),
            state=State.OPEN,
            epoch=self.owner.epoch,
            token=self.owner.token,
            base_seq=manifest.next_seq,
            prev_digest=manifest.digest,
            storage=manifest.storage,
            opened_at_ms=self._env.runtime.now_us() // 1000,
        )
        location, writer = await self._env.store_of(manifest, segment).prepare(
            self.owner.log_id,
            segment,
            read_manifest=self._read,
            timeout_ms=manifest.options.append_timeout_ms,
        )
        self._ahead = (placed(segment, location), writer)

    def _next_kind(self, manifest: Manifest) -> Kind:
        storage = manifest.storages[manifest.storage]
        return self._env.adapters.next_kind(manifest.options.mode, storage)

    def _is_ahead_good(self, manifest: Manifest) -> bool:
        """Whether the prepared segment still matches the log's manifest and options."""
        if self._ahead is None:
            return False
        ready, wanted = self._ahead[0], (manifest.next_segment_id, self._next_kind(manifest))
        is_good = (ready.id, ready.kind, ready.storage) == (*wanted, manifest.storage)
        return is_good and not self._ahead[1].wants_roll

    async def open_next(self) -> None:
        """Prepare and open a segment when none is open.

        Raises: as ``prepare``; OutcomeUnknown: the CAS got no response.
        """
        await self.prepare()
        assert self._ahead is not None
        ahead, writer = self._ahead
        # The segment may have been prepared while its predecessor was still open, so set its start
        # to where that one was closed.
        segment = replace(
            ahead, base_seq=self._manifest.next_seq, prev_digest=self._manifest.digest
        )
        command = OpenSegment(owner=self.owner, segment=segment)
        timeout_ms, asked_ms = self.options.append_timeout_ms, self._env.runtime.monotonic_ms()
        self._learn(await self._env.catalog.change(self._name, command, timeout_ms=timeout_ms))
        self._ahead = None
        self._begin(segment, writer, asked_ms)

    @property
    def can_be_stranded(self) -> bool:
        """Whether the open segment can become unable to confirm blocks, yet still be closed."""
        return self._open is not None and self._open.writer.can_be_stranded

    async def stop_sending(self) -> None:
        """Stop sending to the open segment."""
        assert self._open is not None
        await self._open.writer.abandon()

    async def recover_open(self) -> Recovered | None:
        """Fence the open segment after ``stop_sending`` and find its end, as a take-over would.

        Returns None if its replicas have closed it already.

        Raises:
            Unavailable: try again. Fenced: a later opener has closed the segment. Others as in
                ``SegmentStore.recover``.
        """
        assert self._open is not None
        if self.is_closed_by_nodes:
            return None
        segment = self._open.segment
        ref = SegmentRef(log_id=self.owner.log_id, segment=segment, name=self._name)
        store = self._env.store_of(self._manifest, segment)
        try:
            return await store.recover(ref, token=self.owner.token)
        except NotFound, Corrupt:
            # A later opener may have caused the missing or unexpected data. If so, raise Fenced
            # instead.
            await self.confirm()
            if _was_closed(self._manifest, segment):
                return None
            raise

    async def close_open(
        self, register: Register, *, opens_next: bool = False, found: Recovered | None = None
    ) -> None:
        """Close the open segment after its last block, or at the end that recovery ``found``.

        Without ``found``, all blocks must have been acknowledged. Nothing more is sent to the
        segment, even if the CAS fails. A segment without blocks is dropped. With ``opens_next``,
        the same CAS opens the prepared segment.

        If the replicas close the segment first, their end counts, and no segment is opened [L58].
        """
        at = self._open
        assert at is not None
        if self.is_closed_by_nodes:
            self._open = self.current = None
            await at.writer.abandon()
            self._env.hub.moved(self.owner.log_id)
            return
        end = await self._finish(at) if found is None else at.cut_to(found)
        self._open = self.current = None
        if at.index is not None:
            self._env.written.keep(self.owner.log_id, at.segment.id, at.index)
        if not opens_next:
            await self._close_cas(at, end, register, None)
            return
        assert self._ahead is not None
        (ahead, writer), self._ahead = self._ahead, None
        before = at.segment
        seq, digest = (
            (before.base_seq, before.prev_digest) if end is None else (end.seq, end.digest)
        )
        following = replace(ahead, base_seq=seq, prev_digest=digest)
        asked_ms = self._env.runtime.monotonic_ms()
        try:
            with self._env.observer.span(Span.ROLL, log=self._name, segment=before.id):
                await self._close_cas(at, end, register, following)
        except BaseException:
            await writer.abandon()
            raise
        if self._manifest.next_segment_id <= following.id:
            await writer.abandon()
            return
        self._env.observer.count(Counter.ROLLS, kind=str(before.kind))
        self._begin(following, writer, asked_ms)

    async def close(self, register: Register, *, clean: bool) -> None:
        """Release all resources. With ``clean``, close the open segment first."""
        try:
            if clean and self._open is not None:
                await self.close_open(register)
        finally:
            await self._forget_ahead()
            if self._open is not None:
                at, self._open, self.current = self._open, None, None
                await at.writer.abandon()
            await self._ownership.close()
            await self._journals.close()

    async def _finish(self, at: _Open) -> End | None:
        """Stop all appends to the segment and return its end, or None if it has no blocks."""
        if not at.blocks:
            await at.writer.abandon()
            if at.segment.kind is Kind.OBJECT:
                if self.may_be_forgotten():
                    # After a restore, the id may belong to another writer's segment.
                    with suppress(Unavailable):
                        await self.confirm_open()
                # Without an end mark, this segment would hide the later ones from a search [L37].
                await self.recover_open()
            return None
        end = End(block=at.blocks - 1, seq=at.next_seq, digest=at.prev_digest.hex())
        await at.writer.finish(end)
        return end

    async def _close_cas(
        self, at: _Open, end: End | None, register: Register, following: Segment | None
    ) -> None:
        inline, key = register, None
        # A segment without blocks is dropped, which leaves the previous register checkpoint valid.
        if end is not None:
            history = self._env.history(self._manifest)
            inline, key = await history.store_register(self.owner.log_id, at.segment.id, register)
        manifest = await self._env.catalog.change(
            self._name,
            CloseSegment(
                owner=self.owner,
                segment_id=at.segment.id,
                end=end,
                bytes=at.bytes,
                first_timestamp_us=at.first_timestamp_us,
                last_timestamp_us=at.last_timestamp_us,
                now_ms=self._env.runtime.now_us() // 1000,
                register=inline,
                register_key=key,
                ended=register.ended,
                next=following,
                may_be_closed=may_close_for(at.segment),
            ),
            timeout_ms=self.options.append_timeout_ms,
        )
        self._learn(manifest)
        self._env.hub.moved(self.owner.log_id)
        self._env.hub.work(self._name)

    def _begin(self, segment: Segment, writer: SegmentWriter, asked_ms: float) -> None:
        self.has_evidence, self._confirmed_ms = False, asked_ms
        self._open = _Open(
            segment=segment,
            writer=writer,
            prev_digest=bytes.fromhex(segment.prev_digest),
            opened_ms=self._env.runtime.monotonic_ms(),
            shown_ms=asked_ms,
            is_staged=segment.kind is not Kind.OBJECT and not self._is_in_local_store(segment),
            next_seq=segment.base_seq,
            index=WrittenIndex() if self._may_be_sealed_unread(segment) else None,
        )
        self._set_limits()
        self.current = writer
        writer.on_roll = self.on_roll
        writer.begin(segment)
        self._env.hub.moved(self.owner.log_id)

    def _may_be_sealed_unread(self, segment: Segment) -> bool:
        return SHORT_LIVED in self._manifest.attributes and self._is_in_local_store(segment)

    def _is_in_local_store(self, segment: Segment) -> bool:
        """Whether the segment is a file, and will be sealed into a directory of this machine."""
        if segment.kind is not Kind.FILE:
            return False
        objects = self._env.objects_of(self._manifest, segment)
        return objects.local_path(self.owner.log_id) is not None

    async def _forget_ahead(self) -> None:
        ahead, self._ahead = self._ahead, None
        if ahead is not None:
            await ahead[1].abandon()

    # --- reading the manifest ---

    async def _read(self) -> Manifest:
        """Read the manifest linearizably. A tombstone is returned too, as it means fenced."""
        manifest = (await self._env.catalog.load(self._name)).manifest
        if manifest is None:
            raise Fenced(f"log {self._name!r} was deleted", outcome="unknown")
        return manifest

    def may_be_forgotten(self) -> bool:
        """Whether the segment has left no evidence for as long as a restore takes [L43]."""
        unconfirmed_ms = self._env.runtime.monotonic_ms() - self._confirmed_ms
        return may_be_forgotten(unconfirmed_ms, has_evidence=self.has_evidence)

    async def confirm_open(self) -> None:
        """Check that the manifest knows the open segment as ours. Raises: Fenced, Unavailable."""
        at, owner = self._open, self.owner
        asked_ms = self._env.runtime.monotonic_ms()
        # A search for evidence could fail, and so hide a manifest that has gone back.
        now = (await self._env.catalog.load_unchecked(self._name)).manifest
        if at is None or at is not self._open:
            return
        if now is None or not now.owned_by(owner.log_id, owner.epoch, owner.token):
            why = "this writer no longer owns it"
        elif not (_is_open(now, at.segment) or _was_closed(now, at.segment)):
            why = f"its metadata does not show segment {at.segment.id} as open"
        else:
            self._confirmed_ms = asked_ms
            return
        raise Fenced(f"log {self._name!r}: {why}; open a new writer", outcome="not_written")

    async def still_owner(self) -> bool:
        """Check ownership with a read that starts after this call. Concurrent callers share it."""
        return await self._ownership.ask()

    async def _owns(self) -> bool:
        at, owner, asked_ms = self._open, self.owner, self._env.runtime.monotonic_ms()
        try:
            manifest = await self._read()
        except Fenced:
            manifest = None
        is_mine = manifest is not None and manifest.owned_by(owner.log_id, owner.epoch, owner.token)
        if at is not None:
            is_shown = manifest is not None and is_mine and _is_open(manifest, at.segment)
            at.shown_ms = asked_ms if is_shown else -math.inf
        return is_mine

    async def has_no_successor(self) -> bool:
        """Whether the journals prove that no later writer had acknowledged anything at the call.

        False proves nothing, and ``still_owner`` must then decide. Concurrent callers share the
        questions [C820].
        """
        return self.kind is Kind.QUORUM and await self._journals.ask()

    async def _is_unfenced(self) -> bool:
        at = self._open
        if at is None or not isinstance(at.writer, ProvesUnfenced):
            return False
        shown_ago_ms = self._env.runtime.monotonic_ms() - at.shown_ms
        if not journal_proofs.has_lease(shown_ago_ms):
            return False
        if shown_ago_ms >= journal_proofs.RENEW_MS:
            self._ownership.begin()
        return await at.writer.is_unfenced()

    async def find(self, segment_id: int, seq: int) -> Segment | None:
        """Look up a segment in the current manifest, given its id and its first seq.

        Returns None if the segment is gone, or if the log was deleted or created again.
        """
        manifest = (await self._env.catalog.load(self._name)).manifest
        if manifest is None or manifest.is_tombstone or manifest.log_id != self.owner.log_id:
            return None
        try:
            return await on_kept(self._env, manifest, lambda now: self._find(now, segment_id, seq))
        except NotFound:
            return None  # the log was deleted meanwhile

    async def _find(self, manifest: Manifest, segment_id: int, seq: int) -> Segment | None:
        async with closing(self._env.segments(manifest, from_seq=seq)) as segments:
            async for segment in segments:
                if segment.id == segment_id:
                    return segment
        return None


def _is_open(manifest: Manifest, segment: Segment) -> bool:
    return manifest.open_segment is not None and manifest.open_segment.id == segment.id


def _was_closed(manifest: Manifest, segment: Segment) -> bool:
    """Whether a manifest that names the segment's writer shows that the replicas have closed it."""
    return may_close_for(segment) and has_ended(manifest, segment.id)


class OwnershipCheck:
    """Runs ``owns`` once for all callers that arrive before it starts. Use it on one event loop."""

    def __init__(self, runtime: Runtime, owns: Callable[[], Coroutine[Any, Any, bool]]) -> None:
        self._runtime = runtime
        self._owns = owns
        self._scope = Scope(runtime)
        self._read: asyncio.Task[bool] | None = None
        self._is_closed = False

    def begin(self) -> None:
        """Start a read without waiting for it, unless one is under way."""
        if not self._is_closed and (self._read is None or self._read.done()):
            self._read = self._scope.task(self._owns(), "still_owner")
            self._read.add_done_callback(mark_error_seen)

    async def ask(self) -> bool:
        """Return the result of a read that starts after this call, even after ``close``."""
        under_way = self._read
        if under_way is not None and not under_way.done():
            await asyncio.gather(share_of(under_way), return_exceptions=True)
        if not self._is_closed:
            if self._read is under_way:
                self.begin()
            assert self._read is not None
            try:
                return await share_of(self._read)
            except asyncio.CancelledError:
                caller = asyncio.current_task()
                if not self._is_closed or (caller is not None and caller.cancelling()):
                    raise
        # Closing cancels the shared read, and nothing would cancel one that starts afterwards.
        return await self._owns()

    async def close(self) -> None:
        """Cancel the shared read. From now on, each caller reads in its own task."""
        self._is_closed = True
        await self._scope.close()
