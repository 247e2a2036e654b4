"""Keeps a writer from using a segment that old metadata may have forgotten.

[L43] An empty segment leaves no evidence [L37], so after a restore neither a takeover nor a repair
would fence it. A segment that stays empty therefore gets a block without entries, before a restore
can have ended. If no block is durable by then, the writer sends and acknowledges nothing until the
manifest shows the segment as open and as its own.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Closed, NotWritten, Unavailable, WoodpeckerError
from woodpecker.log.write.in_flight import InFlight
from woodpecker.log.write.segment_roller import RETRY_MS, BlockSender

# This leaves a third of ``RESTORE_MS`` for the write.
EMPTY_MS = 20_000


class GuardedSender(BlockSender, Protocol):
    """What the guard uses of its ``GroupCommitter``, which documents each member."""

    def can_send_empty(self) -> bool: ...
    def send_empty(self) -> None: ...
    def is_unawaited(self) -> bool: ...
    def settle_held(self, blocks: Sequence[InFlight], cause: WoodpeckerError | None) -> None: ...


class EmptySegmentGuard:
    """Carries out the rule for one writer.

    It is no state of the ``SegmentRoller``, because blocks are also sent while that waits to roll.
    """

    def __init__(self, committer: GuardedSender) -> None:
        self._committer = committer
        self._chain = committer.chain
        self._scope = Scope(committer.env.runtime)
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        # These blocks still count as in flight, which bounds them.
        self._held: list[InFlight] = []
        self._ended_by: WoodpeckerError | None = None

    def watch(self, after_ms: float = EMPTY_MS) -> None:
        """Give the open segment a block later, if it then has none."""
        if self._timer is not None:
            self._timer.cancel()
        if self._chain.current is not None:
            self._timer = self._committer.loop.call_later(after_ms / 1000, self._leave_evidence)

    def _leave_evidence(self) -> None:
        committer, chain = self._committer, self._chain
        if chain.current is None or committer.error is not None:
            return
        if chain.has_blocks and not committer.is_unawaited():
            return
        self.watch(min(RETRY_MS, chain.options.append_timeout_ms / 2))
        if chain.has_blocks:
            # An outage must not end a writer that nobody has asked to write.
            chain.current.restart_timeout()
        elif not committer.can_send_empty():
            return
        elif chain.may_be_forgotten():
            self.check()
        else:
            committer.send_empty()

    def holds(self, sent: InFlight) -> bool:
        """Accept a durable block as evidence or, if it is late, keep it for ``settle_held``."""
        if not (self._held or self._chain.may_be_forgotten()):
            self._chain.has_evidence = True
            return False
        self._held.append(sent)
        self.check()
        return True

    def check(self) -> None:
        """Begin to read the manifest, unless that is under way."""
        if self._ended_by is not None:
            self._release(self._ended_by)
        elif self._task is None:
            name = f"log {self._committer.name}: empty segment"
            self._task = self._scope.task(self._check(), name)
            self._task.add_done_callback(self._on_done)

    async def stop(self) -> None:
        """Cancel all work, because the writer is closing."""
        self._ended_by = Closed(f"log {self._committer.name!r}: the writer was closed meanwhile")
        if self._timer is not None:
            self._timer.cancel()
        self._release(self._ended_by)
        self._task = None
        await self._scope.close()

    async def _check(self) -> None:
        committer = self._committer
        try:
            await self._confirm_in_time()
        except TimeoutError:
            text = (
                f"log {committer.name!r}: the first block of its segment is late, and "
                f"{committer.env.catalog.store.url} does not answer whether that is still open"
            )
            self._release(Unavailable(text))
            if self._chain.may_be_forgotten():
                committer.refuse_waiting(NotWritten(f"{text}; try again later"))
        except WoodpeckerError as error:
            self._end(error)

    async def _confirm_in_time(self) -> None:
        while True:
            try:
                async with asyncio.timeout(self._chain.options.append_timeout_ms / 1000):
                    return await self._confirm()
            except TimeoutError:
                if not self._committer.is_unawaited():
                    raise

    async def _confirm(self) -> None:
        while True:
            with suppress(Unavailable):
                return await self._chain.confirm_open()
            await self._committer.env.runtime.sleep_ms(RETRY_MS)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if task is not self._task:
            return
        committer, self._task = self._committer, None
        if task.cancelled():
            self._end(Closed(f"log {committer.name!r}: this writer's task was cancelled"))
        elif (bug := task.exception()) is not None:
            self._end(committer.broken(bug))
            raise bug
        else:
            self._release(None)
            committer.kick()

    def _end(self, cause: WoodpeckerError) -> None:
        self._release(cause)
        self._committer.end(cause)

    def _release(self, cause: WoodpeckerError | None) -> None:
        held, self._held = [batch for batch in self._held if not batch.is_stranded], []
        if held and cause is not None:
            # No later block may be acknowledged after these have failed.
            self._ended_by = cause
        self._committer.settle_held(held, cause)
