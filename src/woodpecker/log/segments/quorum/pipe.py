"""Replication of one segment to one replica. ``log/rules/quorum_append.py`` interprets the responses."""

import asyncio
from functools import partial
from typing import Protocol

from woodpecker.base.runtime.retry import delay_ms
from woodpecker.errors import InvalidRequest, Overloaded, WoodpeckerError
from woodpecker.log.formats.messages import Advance, Append, Appended, RefusedReply
from woodpecker.log.rpc.base import Answer, Link
from woodpecker.log.rules import quorum_append as rules
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.segment_copy import CopyVerdict, Target
from woodpecker.log.segments.quorum.links import HARD, Peer

PIPE_BYTES = 16 << 20  # limit on one segment's bytes in flight to one replica
LINK_BYTES = 32 << 20  # limit on a link's unsent bytes, across all segments
REPLY_MS = 10_000  # a node that does not respond for this long is considered dead

_STOPS = (CopyVerdict.FENCED, CopyVerdict.GONE)
_LOSSES = (CopyVerdict.FOREIGN, CopyVerdict.RETIRED, CopyVerdict.MISMATCH)


class PipeOwner(Protocol):
    """The view that a ``CopyPipe`` has of its segment writer."""

    name: str  # of the log
    pipeline: rules.Pipeline

    def buffer(self, number: int) -> memoryview | None:
        """Block ``number``, if it is still kept."""

    def acknowledged(self, pipe: CopyPipe, number: int) -> None:
        """Record that the replica has block ``number`` and all earlier ones."""

    def stopped(self, pipe: CopyPipe) -> None:
        """Handle a FENCED or GONE response from the replica."""

    def lose(self, pipe: CopyPipe, *, has_forgotten: bool) -> None:
        """Give up the replica, which accepts no more blocks of this segment."""

    def linked(self, pipe: CopyPipe) -> None:
        """Record that the replica has become reachable."""

    def suspect(self) -> None:
        """Report a problem with a replica, to check whether the log should roll to other nodes."""

    def chance(self) -> float:
        """Return a random number, uniform in [0, 1)."""


class CopyPipe:
    """Sends a segment's blocks to one replica, in order and without waiting for each response.

    After a failure it resends from the first block that the replica has not acknowledged. It
    implements ``links.User`` for its peer.
    """

    __slots__ = (
        "_bytes", "_next", "_owner", "_round", "_tries", "index", "is_lost", "peer",
        "target", "timer", "told_lac",
    )  # fmt: skip

    def __init__(self, owner: PipeOwner, index: int, peer: Peer, target: Target) -> None:
        self.index = index
        self.peer = peer
        self.target = target
        self.is_lost = False
        self.timer: asyncio.TimerHandle | None = None  # until the next try, after a refusal
        self._owner = owner
        self._next = 0  # number of the block to be sent next
        # The round increases whenever sending restarts, so that refusals of earlier requests are
        # ignored.
        self._round = 0
        self._bytes = 0  # sent in this round and not answered
        self.told_lac = NO_BLOCK  # the last LAC sent to the replica
        self._tries = 0

    # --- sending ---

    def pump(self) -> None:
        """Send what may be sent now."""
        owner = self._owner
        pipeline = owner.pipeline
        if self._next > pipeline.sent:
            return
        link = self.peer.link
        if link is None or self.is_lost or self.timer is not None or pipeline.is_judging:
            return
        if not link.is_open:
            return  # ``cut`` comes soon
        # Responses to blocks that were sent before a refusal may have arrived after it.
        if self._next <= pipeline.acked[self.index]:
            self._next = pipeline.acked[self.index] + 1
        while self._next <= pipeline.sent and self._bytes < PIPE_BYTES:
            if link.unsent_bytes >= LINK_BYTES:
                self.peer.stall(self)
                return
            buffer = owner.buffer(self._next)
            if buffer is None:
                owner.lose(self, has_forgotten=False)
                return
            request = Append(target=self.target, name=owner.name, lac=pipeline.lac)
            told = partial(self._replied, link, self._round, len(buffer))
            link.call(request, buffer, timeout_ms=REPLY_MS, told=told)
            self._bytes += len(buffer)
            self.told_lac = pipeline.lac
            self._next += 1

    def tell(self) -> None:
        """Send the LAC to the replica, unless a block has already carried it."""
        link, lac = self.peer.link, self._owner.pipeline.lac
        if link is not None and not self.is_lost and lac > self.told_lac:
            link.post(Advance(target=self.target, lac=lac))
            self.told_lac = lac

    def stop(self) -> None:
        """Stop sending permanently. Idempotent."""
        self.is_lost = True
        self._rewind()
        self.peer.leave(self)

    def _rewind(self) -> None:
        """Restart sending after the last block that the replica acknowledged."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        self._next = self._owner.pipeline.acked[self.index] + 1
        self._round += 1
        self._bytes = 0

    def _later(self) -> None:
        """Restart sending after an exponential backoff."""
        self._rewind()
        self._tries += 1
        pause_ms = delay_ms(self._tries, self._owner.chance())
        self.timer = asyncio.get_running_loop().call_later(pause_ms / 1000, self._again)

    def _again(self) -> None:
        self.timer = None
        self.pump()

    # --- answers ---

    def _replied(
        self, link: Link, round_: int, size_bytes: int, outcome: Answer | WoodpeckerError
    ) -> None:
        is_current = round_ == self._round and not self.is_lost
        if not isinstance(outcome, Answer):
            if is_current:
                self._failed(link, outcome)
            return
        if is_current:
            self._bytes -= size_bytes
        message = outcome.message
        if type(message) is Appended:
            self._tries = 0
            self.peer.heard(message.pressure)
            self._owner.acknowledged(self, message.number)
            if is_current and self._next <= self._owner.pipeline.sent:
                self.pump()
        elif isinstance(message, RefusedReply) and is_current:
            self._refused(message)

    def _failed(self, link: Link, error: WoodpeckerError) -> None:
        """Handle a request without a response, because the link broke or the node hangs."""
        if isinstance(error, InvalidRequest):  # this block is too large for that node
            self.peer.trouble = str(error)
            self._owner.lose(self, has_forgotten=False)
        elif link.is_open:
            self.peer.drop(link, str(error))
        else:
            self._rewind()  # ``linked`` resumes sending

    def _refused(self, message: RefusedReply) -> None:
        verdict = message.verdict
        if verdict in _STOPS:
            self._rewind()
            self._owner.stopped(self)
        elif verdict in _LOSSES:
            self.peer.trouble = message.text
            self._owner.lose(self, has_forgotten=True)
        elif verdict is CopyVerdict.GAP:
            self._fill_gap(message.last)
        else:
            self.peer.trouble = message.text
            if message.code == Overloaded.code:
                self.peer.press(HARD)
            self._later()
            self._owner.suspect()

    def _fill_gap(self, last: int) -> None:
        """Handle a replica's report that it only has the blocks up to ``last``."""
        if last < self._owner.pipeline.acked[self.index]:
            self.peer.trouble = "it has lost blocks that it had acknowledged"
            self._owner.lose(self, has_forgotten=True)
        elif self._tries:
            self._later()  # an earlier attempt failed, so back off
        else:
            self._tries = 1
            self._rewind()
            self._next = min(last, self._owner.pipeline.sent) + 1
            self.pump()

    # --- the link (``links.User``) ---

    def linked(self, link: Link) -> None:
        if link.welcome.incarnation != self.target.incarnation:
            self._owner.lose(self, has_forgotten=True)
            return
        self._rewind()
        self.told_lac = NO_BLOCK
        self.pump()
        self._owner.linked(self)

    def cut(self) -> None:
        self._rewind()

    def unreachable(self) -> None:
        self._owner.suspect()

    def gone(self) -> None:
        self._owner.lose(self, has_forgotten=True)

    def resume(self) -> None:
        self.pump()

    @property
    def is_up(self) -> bool:
        """Whether blocks can be sent to the replica now."""
        return not self.is_lost and self.peer.is_usable
