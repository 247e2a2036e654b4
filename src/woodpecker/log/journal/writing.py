"""The write path of a node: appends, fences and repairs."""

from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, InvalidRequest, Overloaded, Unavailable
from woodpecker.log.formats.header import BlockHeader, parse_header, verify_digest
from woodpecker.log.formats.journal import MAX_REASON_CHARS, Kind, encode_fence
from woodpecker.log.formats.messages import (
    Advance,
    Append,
    Appended,
    Done,
    Fence,
    Repair,
    Stored,
    Voted,
)
from woodpecker.log.journal.answers import by_error, by_verdict
from woodpecker.log.journal.buffers import Buffers
from woodpecker.log.journal.copies import Copies, Copy, HeldLog
from woodpecker.log.journal.journal import LARGE_BYTES, Journal
from woodpecker.log.journal.reading import Reading
from woodpecker.log.journal.settings import NodeSettings
from woodpecker.log.journal.tail_cache import TailCache
from woodpecker.log.journal.upkeep import JournalUpkeep
from woodpecker.log.rpc.base import Responder
from woodpecker.log.rules.ids import NO_BLOCK, check_name
from woodpecker.log.rules.lone_append import STREAK_BLOCKS
from woodpecker.log.rules.node_disk import DiskState
from woodpecker.log.rules.segment_copy import (
    BlockIn,
    CopyState,
    CopyVerdict,
    Decision,
    FenceMark,
    Target,
    answers_writer,
    is_voting,
    on_append,
    on_end,
    on_fence,
    on_lac,
    on_repair,
    on_synced,
    vote,
)

MAX_TOKEN_CHARS = 64
MAX_NUMBER = 1 << 62


class Writing:
    """Handles the requests that change a node's segment copies.

    It holds no rules: ``log/rules/segment_copy.py`` decides how a copy changes and what the response is. Each
    request is validated, put in the journal and applied to the copy, and is answered once the
    journal is synced [L17] [L20].

    Args:
        appeared: called with a log when a copy of it is created or fenced here, or stops being blank.

    Attributes:
        refuses_new: refuse segments that have no block here yet.
        appended, repaired, fenced, refused: request counters.
    """

    def __init__(
        self,
        state: DiskState,
        settings: NodeSettings,
        runtime: Runtime,
        copies: Copies,
        cache: TailCache,
        buffers: Buffers,
        journal: Journal,
        upkeep: JournalUpkeep,
        reading: Reading,
        appeared: Callable[[HeldLog], None],
    ) -> None:
        self.refuses_new = False
        self.appended = self.repaired = self.fenced = self.refused = 0
        self._identity = state.identity
        self._eras = {name: era for era, name in enumerate(state.incarnations)}
        self._settings = settings
        self._runtime = runtime
        self._copies = copies
        self._cache = cache
        self._buffers = buffers
        self._journal = journal
        self._upkeep = upkeep
        self._reading = reading
        self._appeared = appeared
        self._last_log_id = ""
        self._streak = 0  # how many blocks in a row have followed one of the same log

    # --- writers ---

    def append(self, request: Append, payload: memoryview, responder: Responder) -> None:
        """Store a block from the segment's writer."""
        log_id = request.target.log_id
        self._streak = self._streak + 1 if log_id == self._last_log_id else 0
        self._last_log_id = log_id
        if self._streak < STREAK_BLOCKS or not responder.is_last or len(payload) >= LARGE_BYTES:
            self._append(request, payload, responder)
            return
        # Only this log is being written and its connection holds no further block, so waiting for
        # the end of the loop's iteration would add nothing to the group.
        self._journal.cork()
        try:
            self._append(request, payload, responder)
        finally:
            self._journal.uncork()

    def _append(self, request: Append, payload: memoryview, responder: Responder) -> None:
        target = request.target
        header = self._checked(payload, target)
        log = self._copies.logs.get(target.log_id)
        copy = None if log is None else log.copies.get(target.segment_id)
        decision = on_append(
            self._identity,
            0 if log is None else log.floor,
            None if copy is None else copy.state,
            target,
            _block_in(header),
        )
        if decision.verdict is CopyVerdict.STORE:
            if copy is not None:
                # Record that the writer is alive, even if there is no space for its block.
                copy.heard_ms = self._runtime.monotonic_ms()
            self._admit(copy, len(payload), self._upkeep.admits(len(payload)))
            copy = copy or self._new_copy(target, request.name, decision)
            if header.number == 1 and copy.is_blank:
                copy.filled_ms = copy.heard_ms
                self._appeared(copy.log)
            self._store(Kind.BLOCK, copy, decision, header, payload,
                        partial(self._block_synced, copy, header.number, responder))  # fmt: skip
            self.appended += 1
        elif decision.verdict is CopyVerdict.WAIT:
            assert copy is not None
            copy.heard_ms = self._runtime.monotonic_ms()
            self._journal.when_synced(partial(self._block_synced, copy, header.number, responder))
        else:
            self._refuse(responder, target, decision)
            return
        if request.lac > copy.state.lac:
            self._move_lac(copy, request.lac)

    def _block_synced(
        self, copy: Copy, number: int, responder: Responder, error: Exception | None
    ) -> None:
        if error is not None:
            responder.reply(by_error(error))
            return
        copy.state = on_synced(copy.state, block=number)
        if copy.is_dropped:
            self._answer_verdict(responder, copy, CopyVerdict.GONE)
        elif answers_writer(copy.state):
            responder.reply(Appended(number=number, pressure=self._upkeep.pressure))
        else:
            self._answer_verdict(responder, copy, CopyVerdict.FENCED)
        self._reading.progressed(copy)

    def advance(self, request: Advance, _payload: memoryview, responder: Responder) -> None:
        """Record the writer's new LAC."""
        target = request.target
        copy = self._copies.get(target.log_id, target.segment_id)
        if copy is not None and (target.epoch, target.incarnation) == (
            copy.state.epoch,
            copy.state.incarnation,
        ):
            copy.heard_ms = self._runtime.monotonic_ms()
            self._move_lac(copy, request.lac)
        responder.reply(Done())

    def _move_lac(self, copy: Copy, lac: int) -> None:
        copy.state = on_lac(copy.state, lac)
        self._reading.progressed(copy)

    # --- recovery ---

    def fence(self, request: Fence, _payload: memoryview, responder: Responder) -> None:
        """Fence the segment on this node, and respond with a vote once that is synced [L20]."""
        target = request.target
        if len(request.token) > MAX_TOKEN_CHARS or not 0 <= request.epoch < MAX_NUMBER:
            raise InvalidRequest("a fence with an impossible epoch or token")
        mark = FenceMark(
            epoch=request.epoch, token=request.token, reason=request.reason[:MAX_REASON_CHARS]
        )
        copy = self._copies.get(target.log_id, target.segment_id)
        decision = on_fence(
            self._identity,
            self._copies.floor(target.log_id),
            None if copy is None else copy.state,
            target,
            mark,
        )
        if decision.verdict is CopyVerdict.STORE:
            copy = copy or self._new_copy(target, request.name, decision)
            done = partial(self._fence_synced, copy, responder)
            self._put(Kind.FENCE, copy, encode_fence(mark), done)
            assert decision.state is not None
            copy.state = decision.state
            self.fenced += 1
            self._reading.wake_readers(target.log_id, target.segment_id)
            self._appeared(copy.log)
        elif decision.verdict is CopyVerdict.WAIT:
            assert copy is not None
            self._journal.when_synced(partial(self._vote, copy, responder))
        else:
            self._refuse(responder, target, decision)

    def _fence_synced(self, copy: Copy, responder: Responder, error: Exception | None) -> None:
        if error is None:
            copy.state = on_synced(copy.state, fence=True)
        self._vote(copy, responder, error)

    def _vote(self, copy: Copy, responder: Responder, error: Exception | None) -> None:
        if error is not None:
            responder.reply(by_error(error))
        elif copy.is_dropped:
            self._answer_verdict(responder, copy, CopyVerdict.GONE)
        elif not is_voting(copy.state):
            # Repaired blocks are queued after the fence, so wait for them too.
            self._journal.when_synced(partial(self._vote, copy, responder))
        else:
            said = vote(self._identity, copy.state)
            responder.reply(
                Voted(
                    tip=said.tip,
                    complete=said.is_complete,
                    size_bytes=copy.size_bytes,
                    lac=said.lac,
                )
            )

    def repair(self, request: Repair, payload: memoryview, responder: Responder) -> None:
        """Store a block that recovery copies to this node."""
        target = request.target
        header = self._checked(payload, target)
        copy = self._copies.get(target.log_id, target.segment_id)
        decision = on_repair(
            self._identity,
            self._copies.floor(target.log_id),
            None if copy is None else copy.state,
            target,
            _block_in(header),
            request.end,
        )
        if decision.verdict is CopyVerdict.STORE:
            assert copy is not None
            self._admit(copy, len(payload), self._upkeep.admits_repair(len(payload)))
            self._store(Kind.REPAIRED, copy, decision, header, payload,
                        partial(self._repair_synced, copy, header.number, responder))  # fmt: skip
            self.repaired += 1
        elif decision.verdict is CopyVerdict.WAIT:
            assert copy is not None
            self._journal.when_synced(partial(self._repair_synced, copy, header.number, responder))
        else:
            self._refuse(responder, target, decision)

    def _repair_synced(
        self, copy: Copy, number: int, responder: Responder, error: Exception | None
    ) -> None:
        if error is not None:
            responder.reply(by_error(error))
            return
        copy.state = on_synced(copy.state, block=number)
        if copy.is_dropped:
            self._answer_verdict(responder, copy, CopyVerdict.GONE)
        else:
            responder.reply(Stored(number=number))
        self._reading.progressed(copy)

    def set_end(self, copy: Copy, end: int) -> None:
        """Record that the manifest closed the segment at block ``end``. Raises: Unavailable."""
        self._put(Kind.END, copy, b"", None, end)
        copy.state = on_end(copy.state, end)
        self._reading.wake_readers(copy.log.log_id, copy.segment_id)

    # --- blocks and copies ---

    def _checked(self, payload: memoryview, target: Target) -> BlockHeader:
        """Verify that a block is intact and belongs to ``target``, and return its header.

        Raises: Corrupt.
        """
        header = parse_header(payload, where="block")
        if len(payload) != header.size_bytes or not verify_digest(payload):
            raise Corrupt(
                f"node {self._identity.node}: block {header.number} of segment {target.segment_id} of log "
                f"{target.log_id} arrived damaged and was not stored",
                where="block",
            )
        if (header.segment_id, header.epoch, header.log_id) != (
            target.segment_id,
            target.epoch,
            target.log_id,
        ):
            raise Corrupt(
                f"node {self._identity.node}: a block of segment {header.segment_id} of log "
                f"{header.log_id} was sent as one of segment {target.segment_id} of log {target.log_id}",
                where="block",
            )
        return header

    def _admit(self, copy: Copy | None, size_bytes: int, has_room: bool) -> None:  # noqa: FBT001
        """Check that a block is acceptable now. Raises: Overloaded, Unavailable, InvalidRequest."""
        node, settings = self._identity.node, self._settings
        if size_bytes > settings.max_block_bytes:
            raise InvalidRequest(
                f"a block of {size_bytes} bytes: node {node} takes {settings.max_block_bytes} at most; give "
                "it larger journal files, or write smaller entries"
            )
        if self.refuses_new and (copy is None or not copy.size_bytes):
            raise Unavailable(f"node {node} is drained and accepts no more segments")
        if not has_room:
            raise Overloaded(f"node {node} has no room for blocks: {self._upkeep.room_text()}")
        queued = self._journal.queued_bytes
        if queued and queued + size_bytes > settings.queue_max_bytes:
            raise Overloaded(f"node {node}: {queued} bytes are already waiting for its disk")

    def _new_copy(self, target: Target, name: str, decision: Decision) -> Copy:
        """Create the copy of a segment that is new here. Raises: InvalidRequest, Unavailable."""
        _check_target(target)
        check_name(name)
        log = self._copies.logs.get(target.log_id)
        if log is not None and log.name and log.name != name:
            raise InvalidRequest(f"log {target.log_id} is called {log.name} here, not {name}")
        if log is None or not log.name:
            self._journal.put(Kind.NAME, name.encode(), log_id=target.log_id)
            self._copies.log(target.log_id).name = name
        assert decision.state is not None
        fresh = CopyState(incarnation=target.incarnation, epoch=target.epoch)
        copy = self._copies.add(
            target.log_id, target.segment_id, fresh, self._runtime.monotonic_ms()
        )
        self._appeared(copy.log)
        return copy

    def _store(
        self,
        kind: Kind,
        copy: Copy,
        decision: Decision,
        header: BlockHeader,
        payload: memoryview,
        done: Callable[[Exception | None], None],
    ) -> None:
        assert decision.state is not None
        address = self._journal.put_block(
            kind, payload, done, is_placed=self._buffers.owns(payload),
            era=self._eras[copy.state.incarnation], log_id=header.log_id,
            segment_id=header.segment_id, epoch=header.epoch, block=header.number,
        )  # fmt: skip
        copy.state = decision.state
        self._copies.stored(copy, header, address)
        self._cache.put(copy, header.number, payload)

    def _put(
        self,
        kind: Kind,
        copy: Copy,
        payload: bytes,
        done: Callable[[Exception | None], None] | None,
        block: int = NO_BLOCK,
    ) -> None:
        self._journal.put(
            kind, payload, done, era=self._eras[copy.state.incarnation], log_id=copy.log.log_id,
            segment_id=copy.segment_id, epoch=copy.state.epoch, block=block,
        )  # fmt: skip

    def _refuse(self, responder: Responder, target: Target, decision: Decision) -> None:
        self.refused += 1
        responder.reply(by_verdict(self._identity.node, target, decision.verdict, decision.last))

    def _answer_verdict(self, responder: Responder, copy: Copy, verdict: CopyVerdict) -> None:
        self.refused += 1
        state = copy.state
        target = Target(
            log_id=copy.log.log_id,
            segment_id=copy.segment_id,
            epoch=state.epoch,
            incarnation=state.incarnation,
        )
        responder.reply(by_verdict(self._identity.node, target, verdict, state.last))


def _block_in(header: BlockHeader) -> BlockIn:
    return BlockIn(
        number=header.number,
        end_seq=header.end_seq,
        prev_digest=header.prev_digest,
        digest=header.digest,
    )


def _check_target(target: Target) -> None:
    """Raise InvalidRequest if the target's log id, segment id or epoch is malformed."""
    try:
        is_id = bytes.fromhex(target.log_id).hex() == target.log_id and len(target.log_id) == 32
    except ValueError:
        is_id = False
    if not is_id or not 0 <= target.segment_id < MAX_NUMBER or not 0 <= target.epoch < MAX_NUMBER:
        raise InvalidRequest(
            f"segment {target.segment_id} of log {target.log_id[:64]!r}, epoch {target.epoch}: there is no "
            "such segment"
        )
