"""The driver for ``log/rules/segment_life.py``, which decides when a writer changes segments."""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Protocol

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Closed, Corrupt, NotWritten, Unavailable, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.rules.manifest import End
from woodpecker.log.rules.register import Register
from woodpecker.log.rules.segment_life import (
    Effect,
    EndKnown,
    Event,
    Life,
    Ready,
    RetryLater,
    Signal,
    Unanswered,
    Wanted,
    step,
)
from woodpecker.log.segments.base import Recovered
from woodpecker.log.write.in_flight import InFlight, register_at
from woodpecker.log.write.queue import AppendQueue
from woodpecker.log.write.segment_chain import SegmentChain
from woodpecker.log.write.sessions import Sessions
from woodpecker.observability import names

RETRY_MS = 500  # between attempts while a store is unreachable
AGE_LOOK_MS = 1_000  # minimum interval between checks of a segment's age
STRANDED_MS = 5_000  # how long blocks may stay in flight once the next segment is ready


class BlockSender(Protocol):
    """What the roller uses of its ``GroupCommitter``, which documents each member."""

    name: str
    env: Environment
    loop: asyncio.AbstractEventLoop
    chain: SegmentChain
    queue: AppendQueue
    sessions: Sessions
    error: WoodpeckerError | None
    visible: int

    def kick(self) -> None: ...
    async def drain(self) -> None: ...
    def settle(self) -> None: ...
    def strand(self) -> Sequence[InFlight]: ...
    def settle_stranded(
        self, blocks: Sequence[InFlight], end: End | None, time_us: int
    ) -> None: ...
    def fail_stranded(self, blocks: Sequence[InFlight], cause: WoodpeckerError) -> None: ...
    def refuse_waiting(self, error: NotWritten) -> None: ...
    def broken(self, error: BaseException) -> WoodpeckerError: ...
    def end(self, cause: WoodpeckerError) -> None: ...


class SegmentRoller:
    """Opens, prepares, rolls and closes the segments of one writer.

    It runs a task only while there is work, and carries out one effect at a time. The
    ``GroupCommitter`` keeps sending blocks meanwhile, unless ``is_stopped`` is set.
    """

    def __init__(self, committer: BlockSender) -> None:
        self.is_stopped = False
        self._committer = committer
        self._chain = committer.chain
        self._chain.on_roll = self.look
        self._life = Life()
        self._scope = Scope(committer.env.runtime)
        self._task: asyncio.Task[None] | None = None
        self._age_timer: asyncio.TimerHandle | None = None
        self._trouble: WoodpeckerError | None = None  # why the last effect must be retried
        # The blocks that were in flight, kept while their segment is being recovered.
        self._stranded: Sequence[InFlight] | None = None
        self._found: Recovered | None = None

    # --- events ---

    def open(self) -> None:
        """Request a segment, because entries are waiting and none is open."""
        self._tell(Wanted(self._committer.env.runtime.monotonic_ms()))

    def look_ahead(self) -> None:
        """Roll or prepare a roll if one is due. Called after each block unless ``is_young``."""
        if self._task is not None:
            if self._chain.is_overgrown():
                self._tell(Signal.OVERGROWN)
        elif self._chain.is_roll_due():
            self._tell(Signal.DUE)
        elif self._chain.should_prepare():
            self._tell(Signal.NEARLY_FULL)

    def look(self) -> None:
        """Check whether a roll has become due although no block was sent."""
        if self._chain.is_roll_due():
            self._tell(Signal.DUE)
        self._committer.kick()

    def end(self) -> None:
        """Notify the state machine that the writer has failed."""
        self._tell(Signal.FAILED)

    async def stop(self, *, at_once: bool) -> None:
        """Stop the roller. Unless ``at_once``, let a segment that is being closed finish first."""
        self._tell(Signal.LEAVING)
        if self._age_timer is not None:
            self._age_timer.cancel()
        if self._task is not None:
            if at_once or not self._life.is_choosing_end:
                self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def _tell(self, event: Event) -> None:
        effect = self._step(event)
        if effect is not None:
            assert self._task is None
            self._task = self._scope.background(
                self._run(effect), f"log {self._committer.name}: segment"
            )
            self._task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        # A task that is cancelled before its first step runs none of the handlers in ``_run``.
        if task is self._task:
            self._task = None
            self._on_cancelled()

    def _on_cancelled(self) -> None:
        # Unless the writer is closing, a cancellation means that the event loop is shutting down.
        if self._stranded is not None or not self._life.is_leaving:
            self._fail(Closed(f"log {self._committer.name!r}: this writer's task was cancelled"))

    def _step(self, event: Event) -> Effect | None:
        self._life, effect = step(self._life, event)
        self.is_stopped = not self._life.can_send
        return effect

    # --- effects ---

    async def _run(self, effect: Effect | None) -> None:
        committer = self._committer
        try:
            while effect is not None:
                effect = self._step(await self._carry_out(effect))
        except WoodpeckerError as error:
            self._fail(error)
        except asyncio.CancelledError:
            self._on_cancelled()
            raise
        except BaseException as error:
            self._fail(committer.broken(error))
            raise
        finally:
            self._task = None
            if not self._life.is_leaving:
                self._arm_age_timer()
                committer.settle()
                self.look()

    def _fail(self, error: WoodpeckerError) -> None:
        if self._stranded is not None:
            self._committer.fail_stranded(self._stranded, error)
        self._committer.end(error)

    async def _carry_out(self, effect: Effect) -> Event:
        match effect:
            case Effect.OPEN:
                return await self._open()
            case Effect.PREPARE:
                return await self._prepare()
            case Effect.CONFIRM:
                return await self._confirm()
            case Effect.WAIT:
                await self._committer.env.runtime.sleep_ms(RETRY_MS)
                return Signal.WAITED
            case Effect.REFUSE:
                self._committer.refuse_waiting(self._refusal())
                return Signal.REFUSED
            case Effect.DRAIN:
                return await self._drain()
            case Effect.RECOVER:
                return await self._recover()
            case Effect.GIVE_UP:
                assert self._trouble is not None
                raise self._trouble
            case Effect.ROLL | Effect.CLOSE:
                await self._close(opens_next=effect is Effect.ROLL)
                is_short = effect is Effect.ROLL and self._chain.current is None
                return Signal.NOT_ROLLED if is_short else Signal.CLOSED

    async def _open(self) -> Event:
        try:
            await self._chain.open_next()
        except WoodpeckerError as error:
            is_futile = isinstance(error, NotWritten) or not self._committer.queue.drafts
            return self._retry_later(error, is_futile=is_futile)
        return Signal.OPENED

    async def _prepare(self) -> Event:
        try:
            await self._chain.prepare()
        except WoodpeckerError as error:
            return self._retry_later(error)
        return Ready(self._chain.is_roll_due())

    async def _confirm(self) -> Event:
        try:
            await self._chain.confirm()
            if self._chain.is_staged:
                # With a successor, the next append need not wait for the metadata store.
                with contextlib.suppress(WoodpeckerError):
                    await self._chain.prepare()
                    return Ready(is_due=True)
                # Without one the entries must still reach the bucket, unless the store has failed.
                await self._chain.confirm()
        except WoodpeckerError as error:
            return self._retry_later(error)
        return Signal.CONFIRMED

    def _retry_later(self, error: WoodpeckerError, *, is_futile: bool = False) -> RetryLater:
        """Turn a retryable error into a ``RetryLater`` event, and raise any other error."""
        if not error.retryable:
            raise error
        self._trouble = error
        return RetryLater(
            now_ms=self._committer.env.runtime.monotonic_ms(),
            timeout_ms=self._chain.options.append_timeout_ms,
            is_due=self._chain.is_roll_due(),
            is_stuck=self._chain.is_stuck,
            is_futile=is_futile,
        )

    def _refusal(self) -> NotWritten:
        """Build the error for queued entries that cannot be sent because no segment opens."""
        if self._chain.current is not None:
            return NotWritten(
                f"log {self._committer.name!r}: the open segment is full and the next one cannot be "
                f"opened: {self._trouble}; try again later"
            )
        if isinstance(self._trouble, NotWritten):
            return self._trouble
        return NotWritten(f"log {self._committer.name!r}: {self._trouble}")

    # --- the end of a segment ---

    async def _drain(self) -> Event:
        committer = self._committer
        retries = STRANDED_MS / 1000 if self._chain.can_be_stranded else None
        if self._chain.is_closed_by_nodes:
            retries = 0  # the manifest decides on the blocks in flight
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(retries):
                await committer.drain()
                return EndKnown(self._register().ended)
        return Unanswered(committer.env.runtime.monotonic_ms())

    async def _recover(self) -> Event:
        """Recover the open segment as a take-over would, as its blocks cannot be confirmed.

        This runs only once the next segment is ready. Nothing in the old segment is acknowledged
        until it is closed [L7]. Entries beyond its end are packed again and keep their seqs.
        """
        if self._stranded is None:
            self._stranded = self._committer.strand()
            await self._chain.stop_sending()
        try:
            self._found = await self._chain.recover_open()
        except Unavailable as error:
            return self._retry_later(error)
        return EndKnown(self._register().ended)

    async def _close(self, *, opens_next: bool) -> None:
        committer, chain, found = self._committer, self._chain, self._found
        segment_id = chain.segment_id
        await chain.close_open(self._register(), opens_next=opens_next, found=found)
        if chain.next_seq < committer.visible:
            raise Corrupt(
                f"log {committer.name!r}: segment {segment_id} was closed at seq {chain.next_seq}, "
                f"but entries up to {committer.visible - 1} were acknowledged: too many of its "
                "replicas have lost data. Open a new writer to continue without these entries",
                where=committer.name,
            )
        if self._stranded is None:
            return
        stranded, self._stranded, self._found = self._stranded, None, None
        committer.settle_stranded(stranded, _end_among(stranded, chain.digest), chain.timestamp_us)
        committer.env.observer.event(
            names.Event.SEGMENT_RECOVERED,
            log=committer.name,
            segment=segment_id,
            end_seq=chain.next_seq,
        )

    def _register(self) -> Register:
        """Return the register as it stands at the end of the segment."""
        settled = self._committer.sessions.settled()
        if self._stranded is None or self._found is None:
            return settled
        return register_at(self._found.end, settled, self._stranded)

    # --- age ---

    def _arm_age_timer(self) -> None:
        """Set the timer that closes an idle writer's old segment, so that it can be sealed."""
        if self._age_timer is not None:
            self._age_timer.cancel()
            self._age_timer = None
        if self._chain.current is not None and self._committer.error is None:
            left_ms = max(self._chain.age_left_ms(), AGE_LOOK_MS)
            self._age_timer = self._committer.loop.call_later(left_ms / 1000, self._aged)

    def _aged(self) -> None:
        self._age_timer = None
        if self._chain.is_aged():
            self._tell(Signal.AGED)
        # A running task sets the timer itself when it ends.
        if self._task is None:
            self._arm_age_timer()


def _end_among(blocks: Sequence[InFlight], digest: str) -> End | None:
    """Return the end of a closed segment with this last digest, or None if it precedes the blocks.

    The writer's own recovery may have found another end than the one that was recorded [L58].
    """
    for sent in blocks:
        header = sent.block.header
        if header.digest.hex() == digest:
            return End(block=header.number, seq=header.end_seq, digest=digest)
    return None
