"""The writer of ``quorum`` segments. It carries out the effects of ``log/rules/quorum_append.py``."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from msgspec import Struct, structs

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import (
    Closed,
    Fenced,
    NotWritten,
    OutcomeUnknown,
    Overloaded,
    WoodpeckerError,
)
from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.rules import quorum_append as rules
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.manifest import End, Ensemble, Manifest, Segment
from woodpecker.log.rules.object_append import Fate
from woodpecker.log.rules.segment_copy import Target
from woodpecker.log.rules.silent_writers import has_ended
from woodpecker.log.segments.base import TAKEN_OVER, ReadManifest
from woodpecker.log.segments.quorum.links import Peer
from woodpecker.log.segments.quorum.pipe import CopyPipe
from woodpecker.log.segments.quorum.reports import are_unfenced
from woodpecker.log.segments.quorum.watch import Watch

# Half this size costs a tenth of the throughput, and twice this size gains nothing.
CUT_BYTES = 512 << 10
WINDOW_BYTES = 16 << 20  # limit on unacknowledged bytes
PRESSED_WINDOW_BYTES = 1 << 20  # the same while a replica is above its soft watermark
WINDOW_BLOCKS = 512
BEHIND_BYTES = 32 << 20  # limit on acknowledged bytes kept for lagging replicas
SMALL_SEGMENT_BYTES = 64 << 20  # segment size with two replicas, to limit the data at risk
LOW_SPACE_ROLL_BYTES = 8 << 20  # seal this early if a replica is above its soft watermark
LATE_MS = 3_000.0  # a replica that leaves a block unanswered for this long should be replaced


class _Block(Struct, eq=False):
    """A block that is kept because some replica may still lack it."""

    buffer: memoryview
    future: asyncio.Future[None]
    end_seq: int
    since_ms: float


class QuorumSegmentWriter:
    """The ``SegmentWriter`` that replicates each block to an ensemble of nodes.

    It has no timer or permanent task. Responses drive it, and ``watch.py`` monitors all writers of
    a client. A block is kept until every replica that is not lost has it. When the slowest replicas
    lag by too many bytes, they are given up.

    Attributes:
        ensemble: the replicas, in the order of the indexes that ``pipeline`` uses.
        manifest: the log's manifest without its segments, as needed for placement.
        pipeline: the state of the rules in ``log/rules/quorum_append.py``.
        visible_seq: the seq after the last confirmed entry.
    """

    cut_bytes = CUT_BYTES
    partial_slots = 2
    can_be_stranded = True  # the remaining replicas may suffice to fence but not to confirm

    def __init__(
        self,
        watch: Watch,
        peers: tuple[Peer, ...],
        *,
        manifest: Manifest,
        segment: Segment,
        ensemble: Ensemble,
        read_manifest: ReadManifest,
        timeout_ms: int,
    ) -> None:
        self.name = manifest.name
        self.log_id = manifest.log_id
        self.ensemble = ensemble
        self.manifest = replace(manifest, segments=(), pages=())
        self.pipeline = rules.start(len(peers), ensemble.acks)
        self.visible_seq = segment.base_seq
        self.on_roll: Callable[[], None] | None = None
        self._watch = watch
        self._loop = asyncio.get_running_loop()
        self._segment = segment
        self._read_manifest = read_manifest
        self._timeout_ms = timeout_ms
        self._pipes = tuple(
            CopyPipe(self, index, peer, self._target(index)) for index, peer in enumerate(peers)
        )
        # The kept blocks by number. They are consecutive up to ``pipeline.sent``.
        self._blocks: dict[int, _Block] = {}
        self._first = 0  # number of the first kept block
        self._resolved = NO_BLOCK  # number of the last block whose future is done
        self._kept_bytes = 0
        self._open_bytes = 0  # kept bytes that are not acknowledged
        self._behind_bytes = 0  # kept bytes that are acknowledged, as reported to the watch
        self._total_bytes = 0  # all bytes ever submitted
        self._sent_ms = 0.0  # when the last block was submitted
        self._missing = frozenset(pipe.index for pipe in self._pipes if not pipe.is_up)
        self._has_begun = False
        self._is_leaving = False  # the segment should be rolled
        self._why = ""  # why the writer ended
        self._ended: WoodpeckerError | None = None  # the error for blocks submitted after the end
        self._scope = Scope(watch.runtime)
        # This future exists while someone waits for the next confirmed block.
        self._moved: asyncio.Future[None] | None = None

    def _target(self, index: int) -> Target:
        return Target(
            log_id=self.log_id,
            segment_id=self._segment.id,
            epoch=self._segment.epoch,
            incarnation=self.ensemble.members[index].incarnation,
        )

    # --- the port ---

    def begin(self, segment: Segment) -> None:
        """Attach to the replicas, now that the CAS has opened the segment."""
        self._segment = segment
        self.visible_seq = segment.base_seq
        self._has_begun = True
        self._watch.add(self)
        for pipe in self._pipes:
            if pipe.peer.is_gone:
                pipe.gone()
            else:
                pipe.peer.join(pipe)
                if pipe.peer.link is not None:
                    pipe.linked(pipe.peer.link)
        if not all(pipe.is_up for pipe in self._pipes):
            self.suspect()

    @property
    def key(self) -> tuple[str, int]:
        """The log id and the segment id."""
        return self.log_id, self._segment.id

    @property
    def slots(self) -> int:
        """How many blocks fit in the window, or 0 once no further block can be confirmed."""
        pipeline = self.pipeline
        count = pipeline.sent - pipeline.lac
        if not count:
            return 0 if pipeline.lost and self._has_lost_quorum() else 1
        window = PRESSED_WINDOW_BYTES if self._is_pressed() else WINDOW_BYTES
        has_room = self._open_bytes + self.cut_bytes <= window and count < WINDOW_BLOCKS
        if self._has_lost_quorum():
            return count
        return count + 1 if has_room else count

    @property
    def wants_roll(self) -> bool:
        """Whether to roll. Before ``begin``, whether a replica has gone down since ``prepare``."""
        if not self._has_begun:
            return any(not p.is_up and p.index not in self._missing for p in self._pipes)
        return self._is_leaving

    def allocate(self, size_bytes: int) -> memoryview | None:
        """Return None, because the packer's own buffer can be sent to all replicas as it is."""
        return None

    def reserve(self, size_bytes: int, *, leave_headroom: bool = False) -> None:
        """Raise Overloaded if too few replicas have disk space."""
        full = [pipe for pipe in self._pipes if pipe.peer.pressure and pipe.peer.is_full()]
        if not full or self._ended is not None:
            return
        usable = sum(not pipe.is_lost for pipe in self._pipes) - sum(not p.is_lost for p in full)
        if usable < self.ensemble.acks:
            nodes = ", ".join(pipe.peer.member.node for pipe in full)
            raise Overloaded(
                f"{self._where()}: the disks of {nodes} are full, so fewer than {self.ensemble.acks} replicas can "
                "accept a block; append again once older segments are sealed, or add nodes"
            )

    def submit(self, block: PackedBlock) -> asyncio.Future[None]:
        """Send the next block to all replicas."""
        future: asyncio.Future[None] = self._loop.create_future()
        if self._ended is not None:
            future.set_exception(self._ended)  # the block is not sent to any node
            return future
        header, size = block.header, len(block.buffer)
        now_ms = self._sent_ms = self._watch.runtime.monotonic_ms()
        self._blocks[header.number] = _Block(block.buffer, future, header.end_seq, now_ms)
        self._kept_bytes += size
        self._open_bytes += size
        self._total_bytes += size
        self._watch.begin_work(self)
        self._advance(rules.Submit(number=header.number))
        for pipe in self._pipes:
            if pipe.told_lac < self.pipeline.lac:
                break
        else:
            self._watch.told(self)
        if len(self._pipes) == 2 and self._total_bytes >= SMALL_SEGMENT_BYTES:
            self._is_leaving = True
        return future

    def restart_timeout(self) -> None:
        """See ``SegmentWriter``."""
        for block in self._blocks.values():
            block.since_ms = self._watch.runtime.monotonic_ms()

    async def is_unfenced(self) -> bool:
        """See ``ProvesUnfenced``."""
        links = [
            (p.peer.link, p.target) for p in self._pipes if p.is_up and p.peer.link is not None
        ]
        acks = self.ensemble.acks
        # ``finish`` and ``abandon`` end the writer before a closing CAS can be sent.
        if self._ended is not None or len(links) < acks or self.pipeline.lac == NO_BLOCK:
            return False
        return await are_unfenced(acks, links) and self._ended is None

    async def finish(self, end: End) -> None:
        """End the segment at E. No fence is needed, because no other writer has this epoch."""
        if self._ended is not None:
            raise self._ended
        assert self.pipeline.lac == self.pipeline.sent == end.block, "finish() comes after the last"
        # If a restore of the metadata undoes the closing CAS, readers depend on the replicas' LAC.
        for pipe in self._pipes:
            pipe.tell()
        self._watch.announce(self.name, (pipe.peer for pipe in self._pipes))
        await self._leave(Closed(f"{self._where()} is closed at seq {end.seq}"))

    async def abandon(self) -> None:
        """Stop the writer. Blocks in flight may still take effect."""
        self._why = self._why or "the writer was abandoned before an answer came"
        await self._leave(NotWritten(f"{self._where()}: the writer was abandoned"))

    async def _leave(self, ended: WoodpeckerError) -> None:
        self._ended = self._ended or ended
        self._advance(rules.TimedOut())
        self._shut_down()
        await self._scope.close()

    def _shut_down(self) -> None:
        """Stop sending and drop all kept blocks. Idempotent."""
        for pipe in self._pipes:
            pipe.stop()
        self._blocks.clear()
        self._kept_bytes = self._open_bytes = 0
        self._count_behind()
        self._watch.remove(self)
        self._wake()

    # --- effects ---

    def _advance(self, event: rules.Event) -> None:
        self.pipeline, effects = rules.step(self.pipeline, event)
        for effect in effects:
            # These tests are several times cheaper than a ``match``, and they run for every block.
            if isinstance(effect, rules.Send):
                for pipe in self._pipes:
                    pipe.pump()
            elif isinstance(effect, rules.Acknowledge):
                self._acknowledge(effect.number)
            elif isinstance(effect, rules.Judge):
                self._scope.loop(partial(self._judge, effect.member), f"judge {self._where()}")
            else:
                self._fail(effect)

    def _acknowledge(self, number: int) -> None:
        """Complete the futures of all blocks up to ``number``, which are now confirmed."""
        for block_number in range(self._resolved + 1, number + 1):
            block = self._blocks[block_number]
            self._open_bytes -= len(block.buffer)
            self.visible_seq = block.end_seq
            if not block.future.done():
                block.future.set_result(None)
        self._resolved = number
        self._watch.tell_soon(self)
        self._wake()

    def _fail(self, effect: rules.Fail) -> None:
        fenced = f"{self._where()}: {TAKEN_OVER}"
        why = f"{self._where()}: {self._why}"
        if self._ended is None:
            self._ended = (
                Fenced(fenced, outcome="not_written")
                if effect.fenced
                else NotWritten(f"{why}; nothing later was sent")
            )
        for number in range(effect.first, self.pipeline.sent + 1):
            error: WoodpeckerError
            if not effect.fenced:
                error = OutcomeUnknown(
                    f"{why}; call writer.resolve() to find out whether the entries were written"
                )
            elif effect.not_written_from is not None and number >= effect.not_written_from:
                error = Fenced(fenced, outcome="not_written")
            else:
                error = Fenced(fenced, outcome="unknown")
            future = self._blocks[number].future
            if not future.done():
                future.set_exception(error)
                # Mark the error as retrieved, because a writer that is being dropped may never
                # await this future.
                future.exception()
        self._shut_down()

    # --- resolving a refusal ---

    async def _judge(self, member: int) -> None:
        """Read the manifest after a replica's permanent refusal, to learn the segment's state."""
        backoff = Backoff(self._watch.runtime)
        while not self.pipeline.has_ended:
            try:
                fate = self._fate(await self._read_manifest())
            except Fenced:
                fate = Fate(state=None, mine=False)
            except Closed:
                self.end("the client was closed before its writer")
                return
            except WoodpeckerError as error:
                # A failed read says nothing about the segment, so retry.
                self._why = f"the manifest cannot be read: {error}"
                await backoff.pause()
                continue
            self._advance(
                rules.Judged(
                    member=member, state=fate.state, mine=fate.mine, end_block=fate.end_block
                )
            )
            self._stop_lost()
            return

    def _fate(self, manifest: Manifest) -> Fate:
        mine = manifest.owned_by(self.log_id, self._segment.epoch, self._segment.token)
        if manifest.log_id == self.log_id and not manifest.is_tombstone:
            for segment in manifest.segments:
                if segment.id == self._segment.id:
                    end = None if segment.end is None else segment.end.block
                    return Fate(state=segment.state, mine=mine, end_block=end)
        # Old metadata that does not know the segment yet may name this writer too.
        return Fate(state=None, mine=mine and has_ended(manifest, self._segment.id))

    def _stop_lost(self) -> None:
        """Stop sending to the replicas that the rules have given up."""
        for pipe in self._pipes:
            if pipe.index in self.pipeline.lost and not pipe.is_lost:
                pipe.peer.trouble = "somebody ended the segment there"
                self._drop_copy(pipe)

    # --- replicas (``PipeOwner``) ---

    def buffer(self, number: int) -> memoryview | None:
        block = self._blocks.get(number)
        return None if block is None else block.buffer

    def acknowledged(self, pipe: CopyPipe, number: int) -> None:
        if pipe.index in self.pipeline.lost:
            return  # a lost replica may have forgotten the block since [L24]
        self._advance(rules.Acked(member=pipe.index, number=number))
        if self.pipeline.lac >= self._first:
            self._release()

    def stopped(self, pipe: CopyPipe) -> None:
        self._advance(rules.Stopped(member=pipe.index))

    def lose(self, pipe: CopyPipe, *, has_forgotten: bool) -> None:
        if pipe.index in self.pipeline.lost:
            return
        self._why = f"too few replicas are left ({pipe.peer.why})"
        self._advance(rules.Lost(member=pipe.index, has_forgotten=has_forgotten))
        self._drop_copy(pipe)

    def _drop_copy(self, pipe: CopyPipe) -> None:
        pipe.stop()
        self._release()
        if self._has_lost_quorum():
            self.leave()
        else:
            self.suspect()

    def linked(self, pipe: CopyPipe) -> None:
        if self.pipeline.lac != NO_BLOCK:
            self._watch.tell_soon(self)

    def suspect(self) -> None:
        if self._has_begun and self._ended is None:
            self._watch.suspect(self)

    def chance(self) -> float:
        return self._watch.runtime.random()

    def _release(self) -> None:
        """Drop the blocks that all remaining replicas have."""
        pipeline = self.pipeline
        until = pipeline.lac
        for index, acked in enumerate(pipeline.acked):
            if acked < until and index not in pipeline.lost:
                until = acked
        while self._first <= until and self._blocks:
            self._kept_bytes -= len(self._blocks.pop(self._first).buffer)
            self._first += 1
        self._count_behind()
        if not self._blocks:
            self._watch.end_work(self)

    def _count_behind(self) -> None:
        behind = self._kept_bytes - self._open_bytes
        if behind != self._behind_bytes:
            self._watch.count_behind(behind - self._behind_bytes)
            self._behind_bytes = behind
            if behind > BEHIND_BYTES:
                self.give_up_slowest()

    @property
    def behind_bytes(self) -> int:
        """The bytes of acknowledged blocks that are kept for lagging replicas."""
        return self._behind_bytes

    def give_up_slowest(self) -> None:
        """Give up the replica that lags most, unless it is needed for a quorum."""
        pipeline = self.pipeline
        slow = [pipe for pipe in self._pipes if pipe.index not in pipeline.lost]
        slow.sort(key=lambda pipe: pipeline.acked[pipe.index])
        if slow and pipeline.acked[slow[0].index] < pipeline.lac:
            without = structs.replace(pipeline, lost=pipeline.lost | {slow[0].index})
            if rules.can_confirm(without, pipeline.sent + 1):
                self.lose(slow[0], has_forgotten=False)

    # --- called by ``watch.py`` ---

    def look(self, now_ms: float) -> None:
        """Check for overdue blocks. Called periodically while any blocks are kept."""
        oldest = self._blocks.get(self.pipeline.lac + 1)
        if oldest is not None and now_ms - oldest.since_ms >= self._timeout_ms:
            missing = "; ".join(pipe.peer.why for pipe in self._pipes if not pipe.is_up)
            self.end(
                f"fewer than {self.ensemble.acks} replicas stored a block within {self._timeout_ms} ms"
                + (f"; {missing}" if missing else "")
            )
        elif any(self._is_late(pipe, now_ms) for pipe in self._pipes):
            self.suspect()

    def bad_nodes(self, now_ms: float) -> frozenset[str]:
        """Return the nodes that the next segment should avoid."""
        return frozenset(
            pipe.peer.member.node
            for pipe in self._pipes
            if pipe.is_lost or self._is_late(pipe, now_ms) or pipe.peer.is_full()
        )

    def _is_late(self, pipe: CopyPipe, now_ms: float) -> bool:
        """Whether a replica has been unreachable, or has left a block unanswered, for too long."""
        if pipe.is_lost:
            return False
        if pipe.peer.is_unreachable(now_ms):
            return True
        waiting = self._blocks.get(self.pipeline.acked[pipe.index] + 1)
        return waiting is not None and now_ms - waiting.since_ms >= LATE_MS

    @property
    def should_seal_early(self) -> bool:
        """Whether to seal early for a replica that is low on space, or at once if one is full."""
        if not self._is_pressed():
            return False
        is_full = any(pipe.peer.is_full() and not pipe.is_lost for pipe in self._pipes)
        return self._total_bytes >= (1 if is_full else LOW_SPACE_ROLL_BYTES)

    @property
    def is_busy(self) -> bool:
        """Whether it has blocks that are not acknowledged."""
        return self._open_bytes > 0

    def leave(self) -> None:
        """Request a roll to a new segment."""
        if not self._is_leaving and self._ended is None:
            self._is_leaving = True
            if self.on_roll is not None:
                self.on_roll()

    def end(self, why: str) -> None:
        """End the writer. The outcome of the blocks in flight is unknown."""
        self._why = why
        self._advance(rules.TimedOut())

    def tell(self, now_ms: float, pause_ms: float) -> bool:
        """Send the LAC to the replicas. Return False to postpone this after a recent block."""
        if now_ms - self._sent_ms < pause_ms:
            return False  # another block will probably follow soon and carry the LAC
        for pipe in self._pipes:
            pipe.tell()
        return True

    def moved(self) -> asyncio.Future[None] | None:
        """Return a future that completes at the next confirmed block or when the writer ends.

        Returns None if the writer has already ended. The future is shared, so do not cancel it.
        """
        if self._ended is not None:
            return None
        if self._moved is None:
            self._moved = self._loop.create_future()
        return self._moved

    def _wake(self) -> None:
        moved, self._moved = self._moved, None
        if moved is not None:
            moved.set_result(None)

    def _has_lost_quorum(self) -> bool:
        """Whether the next block could never be confirmed."""
        pipeline = self.pipeline
        return bool(pipeline.lost) and not rules.can_confirm(pipeline, pipeline.sent + 1)

    def _is_pressed(self) -> bool:
        return any(pipe.peer.pressure and not pipe.is_lost for pipe in self._pipes)

    def _where(self) -> str:
        return f"log {self.name!r} segment {self._segment.id}"
