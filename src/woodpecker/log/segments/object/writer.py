"""The writer of ``object`` segments. It carries out the effects of ``log/rules/object_append.py``."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from msgspec.structs import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import Backoff, delay_ms
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import (
    AlreadyExists,
    Closed,
    Fenced,
    NotFound,
    NotWritten,
    OutcomeUnknown,
    WoodpeckerError,
)
from woodpecker.log.formats import endmark, keys
from woodpecker.log.formats.block import HEADER_BYTES, PackedBlock
from woodpecker.log.rules import object_append as rules
from woodpecker.log.rules.manifest import End, Manifest, Segment
from woodpecker.log.rules.window import REQUEST_BYTES
from woodpecker.log.segments.base import TAKEN_OVER, ReadManifest
from woodpecker.log.segments.object.link import BucketLink
from woodpecker.log.segments.object.tail import ObjectTail, Tails
from woodpecker.log.storage.base import Buffer, ObjectStore


@dataclass(slots=True)
class _Sent:
    """An unacknowledged block that was sent to the store, or the end mark if ``block`` is None."""

    data: Buffer
    future: asyncio.Future[None]
    block: PackedBlock | None
    since_ms: float
    repeats: int = 0


class ObjectSegmentWriter:
    """Creates one object per block concurrently, acknowledges in order and ends with a mark."""

    cut_bytes = REQUEST_BYTES
    partial_slots = 1
    can_be_stranded = False
    wants_roll = False
    on_roll: Callable[[], None] | None = None

    def __init__(
        self,
        objects: ObjectStore,
        runtime: Runtime,
        *,
        log_id: str,
        segment: Segment,
        link: BucketLink,
        tails: Tails,
        read_manifest: ReadManifest,
        timeout_ms: int,
    ) -> None:
        self._objects = objects
        self._runtime = runtime
        self._log_id = log_id
        self._segment = segment
        self._link = link
        self._tails = tails
        self._tail: ObjectTail | None = None  # set by ``begin``
        self._read_manifest = read_manifest
        self._timeout_ms = timeout_ms
        self._pipeline = rules.Pipeline()
        self._sent: dict[int, _Sent] = {}
        self._scope = Scope(runtime)
        self._last_trouble = ""
        self._ended: WoodpeckerError | None = None  # the error for blocks submitted after the end
        self._is_watched = False

    @property
    def slots(self) -> int:
        """The width of the window, which follows the link."""
        return self._link.window.slots

    def begin(self, segment: Segment) -> None:
        """Let readers in this process follow the segment, now that this writer surely owns it."""
        self._tail = self._tails.open(self._log_id, segment)

    def allocate(self, size_bytes: int) -> memoryview | None:
        """Return None, because the packer's own buffer can be sent to the store as it is."""
        return None

    def reserve(self, size_bytes: int, *, leave_headroom: bool = False) -> None:
        """Do nothing, because a bucket is never full."""

    def submit(self, block: PackedBlock) -> asyncio.Future[None]:
        """Start creating the object of the next block."""
        number = block.header.number
        if self._ended is not None:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            future.set_exception(self._ended)  # the block is not sent to the store
            return future
        future = self._hand_over(number, block.buffer, block)
        self._advance(rules.Submit(number=number))
        return future

    def restart_timeout(self) -> None:
        """See ``SegmentWriter``."""
        for sent in self._sent.values():
            sent.since_ms = self._runtime.monotonic_ms()

    async def finish(self, end: End) -> None:
        """Create the end mark at E + 1, so that nobody can add another block [L8]."""
        if self._ended is not None:
            raise self._ended
        number = end.block + 1
        mark = endmark.encode(
            log_id=self._log_id,
            segment_id=self._segment.id,
            epoch=self._segment.epoch,
            token=self._segment.token,
        )
        future = self._hand_over(number, mark, None)
        self._advance(rules.Finish(number=number))
        try:
            await future
        finally:
            await self.abandon()

    async def abandon(self) -> None:
        """Stop the writer. Requests in flight are cancelled but may still take effect."""
        gone = OutcomeUnknown(f"{self._where()}: the writer was abandoned before an answer came")
        self._end(self._pipeline.acked, NotWritten(f"{self._where()}: the writer was abandoned"))
        self._fail_from(0, lambda _number: gone)
        if self._tail is not None:
            self._tail.close()
        await self._scope.close()

    # --- effects ---

    def _hand_over(
        self, number: int, data: Buffer, block: PackedBlock | None
    ) -> asyncio.Future[None]:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._sent[number] = _Sent(data, future, block, self._runtime.monotonic_ms())
        if not self._is_watched:
            self._is_watched = True
            self._spawn(self._watch(), "watch")
        return future

    def _advance(self, event: rules.Event) -> None:
        self._pipeline, effects = rules.step(self._pipeline, event)
        for effect in effects:
            self._carry_out(effect)

    def _carry_out(self, effect: rules.Effect) -> None:
        match effect:
            case rules.Create(number=number):
                self._spawn(self._create(number), f"create {number}")
            case rules.Judge(number=number):
                self._spawn(self._judge(number), f"judge {number}")
            case rules.Acknowledge(first=first, until=until):
                for number in range(first, until):
                    self._acknowledge(self._sent.pop(number))
            case rules.Marked():
                future = self._sent.popitem()[1].future
                if not future.done():
                    future.set_result(None)
            case rules.Fail(first=first, not_written_from=proven):
                self._ended = self._ended or self._fenced(first, first)
                self._fail_from(first, lambda number: self._fenced(number, proven))

    def _acknowledge(self, sent: _Sent) -> None:
        assert sent.block is not None and self._tail is not None
        self._tail.publish(sent.block)
        if not sent.future.done():
            sent.future.set_result(None)

    def _fenced(self, number: int, proven: int | None) -> Fenced:
        outcome = "not_written" if proven is not None and number >= proven else "unknown"
        return Fenced(
            f"{self._where()}: {TAKEN_OVER}",
            outcome=outcome,  # type: ignore[arg-type]
        )

    async def _create(self, number: int) -> None:
        """Create the object, retrying while it was certainly not sent, and report the result."""
        backoff = Backoff(self._runtime)
        while number in self._sent:  # stop if the block has failed meanwhile
            sent, slots = self._sent[number], self.slots
            try:
                latency_ms = await self._link.create(self._key(number), sent.data, self._may_send)
            except (AlreadyExists, OutcomeUnknown) as error:
                self._last_trouble = str(error)
                self._advance(rules.Unclear(number=number))
                return
            except WoodpeckerError as error:
                # The request certainly had no effect (the store is unreachable, or the permission
                # or bucket is missing), so repeat it.
                await self._back_off(error, backoff)
            else:
                if sent.block is not None:
                    self._link.stored(
                        latency_ms=latency_ms,
                        size_bytes=sent.block.header.raw_body_bytes,
                        slots_then=slots,
                        in_flight=len(self._sent),
                    )
                self._advance(rules.Stored(number=number))
                return

    def _may_send(self) -> bool:
        return not self._pipeline.failed

    async def _judge(self, number: int) -> None:
        """Resolve an unclear create by reading the object, then the manifest unless it is ours.

        Both reads are retried until they succeed or the block times out.
        """
        sent = self._sent.get(number)
        found = await self._retry_read(number, lambda: self._look(number))
        fate = None
        if sent is None or found is None:
            return
        if found is not rules.Found.MINE:
            manifest = await self._retry_read(number, self._read_manifest)
            if manifest is None:
                return
            fate = self._fate(manifest)
            # Pause, so that repeating the create does not become a busy loop.
            if found is rules.Found.NOTHING:
                sent.repeats += 1
                await self._runtime.sleep_ms(delay_ms(1 + sent.repeats, self._runtime.random()))
        self._advance(rules.Judged(number=number, found=found, fate=fate))

    async def _look(self, number: int) -> rules.Found:
        sent = self._sent[number].data
        try:
            data, info = await self._objects.get(self._key(number), start=0, length=HEADER_BYTES)
        except NotFound:
            return rules.Found.NOTHING
        head = memoryview(sent)[:HEADER_BYTES]
        if info.size == len(sent) and memoryview(data) == head:
            # The header contains the block's digest or our token, so the whole object is ours.
            return rules.Found.MINE
        return rules.Found.MARK if endmark.is_mark_size(info.size) else rules.Found.FOREIGN

    def _fate(self, manifest: Manifest) -> rules.Fate:
        mine = manifest.owned_by(self._log_id, self._segment.epoch, self._segment.token)
        if manifest.log_id == self._log_id and not manifest.is_tombstone:
            for segment in manifest.segments:
                if segment.id == self._segment.id:
                    end = None if segment.end is None else segment.end.block
                    return rules.Fate(state=segment.state, mine=mine, end_block=end)
        return rules.Fate(state=None, mine=False)

    async def _retry_read[T](self, number: int, ask: Callable[[], Awaitable[T]]) -> T | None:
        """Retry ``ask`` until it succeeds. Return None if block ``number`` fails meanwhile.

        A failed read never counts as a result, not even for a manifest in a newer format.
        """
        backoff = Backoff(self._runtime)
        while number in self._sent:
            try:
                return await ask()
            except WoodpeckerError as error:
                await self._back_off(error, backoff)
        return None

    async def _back_off(self, error: WoodpeckerError, backoff: Backoff) -> None:
        """Back off before the next attempt. ``_watch`` enforces the timeout."""
        self._last_trouble = str(error)
        if isinstance(error, Closed):
            self._give_up(f"{self._where()}: the client was closed before its writer")
            return
        await backoff.pause()

    async def _watch(self) -> None:
        """End the writer when the oldest block has had no response for too long."""
        while self._sent:
            oldest = next(iter(self._sent.values()))
            left_ms = oldest.since_ms + self._timeout_ms - self._runtime.monotonic_ms()
            if left_ms <= 0:
                self._give_up(f"{self._where()}: no answer within {self._timeout_ms} ms")
                break
            await self._runtime.sleep_ms(left_ms)
        self._is_watched = False

    def _give_up(self, what: str) -> None:
        if self._last_trouble:
            what += f"; last trouble: {self._last_trouble}"
        self._end(self._pipeline.acked, NotWritten(f"{what}; nothing later was sent"))
        error = OutcomeUnknown(
            f"{what}; call writer.resolve() to find out whether the entries were written"
        )
        self._fail_from(0, lambda _number: error)

    def _end(self, limit: int, error: WoodpeckerError) -> None:
        """Stop sending, and stop waiting for the blocks from ``limit`` on."""
        self._ended = self._ended or error
        self._pipeline = replace(self._pipeline, limit=limit)

    def _fail_from(self, first: int, error_of: Callable[[int], WoodpeckerError]) -> None:
        for number in [n for n in self._sent if n >= first]:
            future = self._sent.pop(number).future
            if not future.done():
                error: WoodpeckerError = error_of(number)
                future.set_exception(error)
                # Mark the error as retrieved, because a writer that is being dropped may never
                # await this future.
                future.exception()

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        task = self._scope.background(work, f"segment {self._segment.id}: {name}")
        task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        # ``asyncio.run`` cancels all tasks at its end, and then waits for whoever closes the writer.
        if task.cancelled() or task.exception() is not None:
            self._is_watched = False
            if self._sent:
                how = "was cancelled" if task.cancelled() else "has failed"
                self._give_up(f"{self._where()}: this writer's task {how}")

    def _key(self, number: int) -> str:
        return keys.block(self._log_id, self._segment.id, number)

    def _where(self) -> str:
        return f"{self._objects.url}: log {self._log_id}, segment {self._segment.id}"
