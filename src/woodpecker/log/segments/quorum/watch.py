"""Monitoring of all quorum writers of one client, with timers that thousands of them share."""

import asyncio
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.log.rpc.base import Answer
from woodpecker.log.rules.manifest import Ensemble, Manifest
from woodpecker.log.rules.rolling import MOVE_EVERY_MS, MOVES_AT_ONCE, Moves, moved, must_move
from woodpecker.log.segments.quorum.links import Links, Peer

TICK_MS = 250.0
SWEEP_TICKS = 120  # every writer is checked for better nodes once in this many ticks
SWEEP_LEAST = 8  # the minimum number of writers checked per tick
# Segments that begin to move in one tick: thousands at once would overload the nodes.
MOVES_A_TICK = 64
TELL_MS = 1.0  # the LAC is sent this long after an acknowledgement, unless a block has carried it
TELL_AGAIN_MS = 2.0
NEWS_MS = 500.0  # by this time after a segment's end, the closing CAS has probably succeeded
LAST_NEWS_S = 1.0
BEHIND_BYTES = 128 << 20  # limit on acknowledged bytes kept for slow replicas, across all writers


class Writer(Protocol):
    """The view that ``Watch`` has of a quorum writer (``writer.py``)."""

    log_id: str
    ensemble: Ensemble
    manifest: Manifest

    @property
    def key(self) -> tuple[str, int]:
        """(log id, segment id)."""

    @property
    def should_seal_early(self) -> bool:
        """Whether it should be sealed early."""

    @property
    def is_busy(self) -> bool:
        """Whether it has blocks that are not acknowledged."""

    @property
    def wants_roll(self) -> bool:
        """Whether it was told to ``leave``."""

    @property
    def behind_bytes(self) -> int:
        """The bytes of acknowledged blocks that are kept for slow replicas."""

    def look(self, now_ms: float) -> None:
        """See whether a block is overdue."""

    def bad_nodes(self, now_ms: float) -> AbstractSet[str]:
        """Return the nodes that its next segment should avoid."""

    def leave(self) -> None:
        """Request a roll to a new segment."""

    def end(self, why: str) -> None:
        """End the writer. The outcome of the blocks in flight is unknown."""

    def tell(self, now_ms: float, pause_ms: float) -> bool:
        """Send the LAC to the replicas."""

    def give_up_slowest(self) -> None:
        """Stop keeping blocks for the slowest replica."""


class Watch:
    """Checks a client's quorum writers a few times per second. Use it on one event loop.

    It looks for overdue blocks, replicas that have been unreachable for too long, and better
    ensembles. Writers with a problem are checked individually, and the others a slice per tick. An
    idle writer costs nothing beyond that. It also sends the LAC when no block carries it, and
    notifies nodes of manifest changes.

    Attributes:
        writers: all open writers, by log id and segment id.
    """

    def __init__(self, links: Links, runtime: Runtime) -> None:
        self.runtime = runtime
        self.writers: dict[tuple[str, int], Writer] = {}
        self._links = links
        self._busy: dict[Writer, None] = {}  # writers with blocks that some replica may lack
        self._suspects: dict[Writer, int] = {}  # with the number of failed attempts to move each
        self._to_sweep: list[tuple[str, int]] = []
        self._moves: dict[str, Moves] = {}  # by log id: those that moved lately
        self._behind_bytes = 0
        self._ticker: asyncio.TimerHandle | None = None
        self._scope = Scope(runtime)
        self._judging: asyncio.Task[None] | None = None
        self._to_tell: dict[Writer, None] = {}
        self._teller: asyncio.TimerHandle | None = None
        self._news: dict[tuple[str, Peer], None] = {}  # pending notifications, by log and node
        self._announcing: asyncio.TimerHandle | None = None

    def now_ms(self) -> float:
        """Return the runtime's monotonic time."""
        return self.runtime.monotonic_ms()

    # --- writers come and go ---

    def add(self, writer: Writer) -> None:
        """Start watching a writer whose segment was opened."""
        self.writers[writer.key] = writer
        if self._ticker is None:
            self._arm()

    def remove(self, writer: Writer) -> None:
        """Stop watching a writer. Idempotent."""
        if self.writers.get(writer.key) is writer:
            del self.writers[writer.key]
        self._busy.pop(writer, None)
        self._suspects.pop(writer, None)
        self._to_tell.pop(writer, None)

    def begin_work(self, writer: Writer) -> None:
        """Record that the writer has blocks that some replica may lack."""
        self._busy[writer] = None

    def end_work(self, writer: Writer) -> None:
        """Record that all replicas have all of the writer's blocks."""
        self._busy.pop(writer, None)

    def suspect(self, writer: Writer) -> None:
        """Record that one of the writer's replicas has a problem."""
        self._suspects.setdefault(writer, 0)

    def count_behind(self, change_bytes: int) -> None:
        """Account for a change in the bytes that are kept for slow replicas."""
        self._behind_bytes += change_bytes
        if change_bytes > 0 and self._behind_bytes > BEHIND_BYTES:
            max(self._busy, key=lambda writer: writer.behind_bytes).give_up_slowest()

    async def close(self) -> None:
        """Stop watching, and end the writers that are still open."""
        for writer in list(self.writers.values()):
            writer.end("the client was closed before its writer")
        for timer in (self._ticker, self._teller, self._announcing):
            if timer is not None:
                timer.cancel()
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_NEWS_S):
                await asyncio.gather(*self._send_announcements(), return_exceptions=True)
        await self._scope.close()

    def bad_nodes(self, manifest: Manifest) -> AbstractSet[str]:
        """Return the nodes that the writer of the log's OPEN segment would avoid, if it is local."""
        segment = manifest.open_segment
        writer = None if segment is None else self.writers.get((manifest.log_id, segment.id))
        return frozenset() if writer is None else writer.bad_nodes(self.now_ms())

    # --- sending the LAC ---

    def tell_soon(self, writer: Writer) -> None:
        """Schedule sending the writer's new LAC, in case no block follows to carry it."""
        self._to_tell[writer] = None
        if self._teller is None:
            self._arm_teller(TELL_MS)

    def told(self, writer: Writer) -> None:
        """Cancel ``tell_soon``, because a block has carried the LAC to all of the writer's replicas.

        Otherwise the timer would interrupt the wait for that block's responses.
        """
        self._to_tell.pop(writer, None)
        if self._teller is not None and not self._to_tell:
            self._teller.cancel()
            self._teller = None

    def _arm_teller(self, pause_ms: float) -> None:
        loop = asyncio.get_running_loop()
        self._teller = loop.call_later(pause_ms / 1000, self._tell, pause_ms)

    def _tell(self, pause_ms: float) -> None:
        self._teller = None
        writers, self._to_tell = self._to_tell, {}
        now_ms = self.now_ms()
        for writer in writers:
            if not writer.tell(now_ms, pause_ms):
                self._to_tell[writer] = None
        if self._to_tell:
            self._arm_teller(TELL_AGAIN_MS)

    # --- announcing manifest changes ---

    def announce(self, name: str, peers: Iterable[Peer]) -> None:
        """Notify nodes of an upcoming change of the log's manifest, after a delay or on close.

        A notified node seals the segment promptly, which restores full redundancy. Other nodes only
        notice at their next periodic check, much later.
        """
        self._news |= dict.fromkeys((name, peer) for peer in peers)
        if self._announcing is None and self._news:
            loop = asyncio.get_running_loop()
            self._announcing = loop.call_later(NEWS_MS / 1000, self._send_announcements)

    def _send_announcements(self) -> list[asyncio.Future[Answer]]:
        self._announcing = None
        news, self._news = self._news, {}
        told = [peer.tell(name) for name, peer in news]
        return [future for future in told if future is not None]

    # --- ticks ---

    def _arm(self) -> None:
        loop = asyncio.get_running_loop()
        self._ticker = loop.call_later(TICK_MS / 1000, self._tick)

    def _tick(self) -> None:
        self._ticker = None
        if self.writers:
            self._arm()
        now_ms = self.now_ms()
        for writer in list(self._busy):
            writer.look(now_ms)
        self._links.look(now_ms)
        self._sweep(now_ms)
        if self._suspects and (self._judging is None or self._judging.done()):
            self._judging = self._scope.background(self._judge(), "quorum: better nodes")

    def _sweep(self, now_ms: float) -> None:
        """Check the next slice of the writers for a better ensemble or an early seal."""
        if not self._to_sweep:
            self._to_sweep = list(self.writers)
            self._forget_moves(now_ms)
        count = max(SWEEP_LEAST, len(self.writers) // SWEEP_TICKS)
        batch, self._to_sweep = self._to_sweep[:count], self._to_sweep[count:]
        for key in batch:
            writer = self.writers.get(key)
            if writer is None or writer.wants_roll:
                continue
            if writer.should_seal_early or self._links.nodes.wanted(
                writer.ensemble, writer.manifest
            ):
                self._move(writer, now_ms)

    async def _judge(self) -> None:
        """Try to move writers away from bad replicas, starting with those tried least often."""
        now_ms = self.now_ms()
        order = sorted(self._suspects.items(), key=lambda item: (item[1], not item[0].is_busy))
        for writer, tries in order[:MOVES_A_TICK]:
            bad = writer.bad_nodes(now_ms)
            if not bad or writer.wants_roll or await self._try_to_move(writer, bad, now_ms):
                self._suspects.pop(writer, None)
            elif writer in self._suspects:
                self._suspects[writer] = tries + 1

    async def _try_to_move(self, writer: Writer, bad: AbstractSet[str], now_ms: float) -> bool:
        try:
            better = await self._links.nodes.choose(writer.manifest, avoid=bad)
        except WoodpeckerError:
            return False
        if any(member.node in bad for member in better.members):
            return False
        able = len(writer.ensemble.members) - len(bad)
        if must_move(is_busy=writer.is_busy, able=able, acks=writer.ensemble.acks):
            writer.leave()
            return True
        return self._move(writer, now_ms)

    def _move(self, writer: Writer, now_ms: float) -> bool:
        """Roll the writer to a new ensemble, unless its log has moved too often recently."""
        moves = moved(self._moves.get(writer.log_id, Moves(at_ms=now_ms)), now_ms)
        if moves is None:
            return False
        self._moves[writer.log_id] = moves
        writer.leave()
        return True

    def _forget_moves(self, now_ms: float) -> None:
        for log_id, moves in list(self._moves.items()):
            if now_ms - moves.at_ms > MOVES_AT_ONCE * MOVE_EVERY_MS:
                del self._moves[log_id]
