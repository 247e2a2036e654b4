"""Sends the rejected messages of a node's queues to their dead-letter channels [C89].

Each dead-letter channel has a task of its own, so one that takes no messages delays no other. The
task reads a queue's letters only once the channel is open, and holds one round of them at a time.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import field
from functools import partial
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.queues.copies import copy_at
from woodpecker.streaming.core.queues.spans import merged
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.letters import Letter, Letters, read_letters
from woodpecker.streaming.node.queues.queue import Queue

# A producer is used for this long. Each one takes a row in the target's table of sessions, and a
# new one notices changes to the channel.
PRODUCER_MS = 60_000.0
PAUSE_MAX_MS = 5_000.0
QUEUES_A_ROUND = 16

# Returns None for each letter that is durable, and the error for each of the others.
Send = Callable[[Sequence[Letter]], Awaitable[Sequence[WoodpeckerError | None]]]

_log = logging.getLogger("woodpecker.streaming")


class Outlet(Protocol):
    """Writes to channels wherever they are served, with the permissions of a member."""

    def producer(self, channel: str) -> AbstractAsyncContextManager[Send]:
        """Open a channel for dead letters. Raises: WoodpeckerError."""

    async def close(self) -> None:
        """Release all connections."""


@dataclass(slots=True)
class _Target:
    """A dead-letter channel, and the queues that have letters for it in the order of their turns."""

    name: str
    queues: dict[Queue, PchannelLeader] = field(default_factory=dict)
    has_work: asyncio.Event = field(default_factory=asyncio.Event)
    trouble: str = ""
    unreadable: dict[Queue, str] = field(default_factory=dict)


class DeadLetters:
    """Runs the tasks that send dead letters. Use it from one event loop.

    Args:
        outlet: with None, rejected messages that have a dead-letter channel stay where they are.
    """

    def __init__(self, runtime: Runtime, outlet: Outlet | None) -> None:
        self._runtime = runtime
        self._outlet = outlet
        self._targets: dict[str, _Target] = {}
        self._scope = Scope(runtime)
        self._is_closed = False

    def watch(self, leader: PchannelLeader) -> None:
        """Send what a serving leader's queues have rejected, now and from now on. Idempotent."""
        if leader.queues.on_rejected is None:
            leader.queues.on_rejected = partial(self.notice, leader)
            for queue in leader.queues.with_rejected():
                self.notice(leader, queue)

    def notice(self, leader: PchannelLeader, queue: Queue) -> None:
        """Give a queue a turn if it has dead letters."""
        if self._is_closed or queue.ended is not None or not (rejected := queue.rejected()):
            return
        name = queue.settings.dead_letters
        if not name:
            queue.finish_rejected(queue.generation, merged(rejected))
            return
        if self._outlet is None:
            return
        if name not in self._targets:
            target = self._targets[name] = _Target(name)
            self._scope.background(self._serve(target, self._outlet), f"dead letters for {name}")
        self._targets[name].queues.setdefault(queue, leader)
        self._targets[name].has_work.set()

    def trouble(self, queue: Queue) -> str:
        """Return why the queue's dead letters cannot be sent, or "" if nothing is wrong."""
        target = self._targets.get(queue.settings.dead_letters)
        if target is None or queue not in target.queues or not queue.rejected():
            return ""
        return target.trouble or target.unreadable.get(queue, "")

    def blocked(self) -> int:
        """Return the number of dead letters in the queues that have trouble sending them."""
        return sum(
            queue.state.rejected.count
            for target in self._targets.values()
            for queue in target.queues
            if queue.ended is None and (target.trouble or queue in target.unreadable)
        )

    async def close(self) -> None:
        """Stop sending. The next leaders send whatever is unfinished."""
        self._is_closed = True
        await self._scope.close()
        if self._outlet is not None:
            await self._outlet.close()

    async def _serve(self, target: _Target, outlet: Outlet) -> None:
        backoff = Backoff(self._runtime, limit_ms=PAUSE_MAX_MS)
        try:
            while self._has_letters(target):
                try:
                    async with outlet.producer(target.name) as send:
                        await self._keep_sending(target, send)
                except WoodpeckerError as error:
                    if not target.trouble:
                        _log.warning("dead letters wait for channel %r: %s", target.name, error)
                        backoff = Backoff(self._runtime, limit_ms=PAUSE_MAX_MS)
                    target.trouble = str(error)
                    await backoff.pause()
        finally:
            del self._targets[target.name]

    def _has_letters(self, target: _Target) -> bool:
        """Drop the queues that need no turn here any more, and return whether any is left."""
        for queue, leader in list(target.queues.items()):
            has_moved = queue.ended is None and queue.settings.dead_letters != target.name
            if has_moved or queue.ended is not None or not queue.rejected():
                del target.queues[queue]
                target.unreadable.pop(queue, None)
            if has_moved:
                self.notice(leader, queue)
        return bool(target.queues)

    async def _keep_sending(self, target: _Target, send: Send) -> None:
        """Send letters until it is time for a new producer. Raises: WoodpeckerError."""
        until_ms = self._runtime.monotonic_ms() + PRODUCER_MS
        while (left_ms := until_ms - self._runtime.monotonic_ms()) > 0:
            target.has_work.clear()
            if self._has_letters(target):
                await self._round(target, send)
            if len(target.unreadable) == len(target.queues):
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(left_ms, PAUSE_MAX_MS) / 1000):
                        await target.has_work.wait()

    async def _round(self, target: _Target, send: Send) -> None:
        """Give a turn to the queues that have waited longest. Raises: WoodpeckerError."""
        turns = list(target.queues.items())[:QUEUES_A_ROUND]
        for queue, _ in turns:
            target.queues[queue] = target.queues.pop(queue)
        async with Scope(self._runtime) as scope:
            tasks = [
                scope.task(_turn(target, leader, queue, send), f"dead letters of {queue.name}")
                for queue, leader in turns
            ]
            errors = [error for error in await asyncio.gather(*tasks) if error is not None]
        if errors:
            raise errors[0]
        target.trouble = ""


async def _waits_for_backup(
    target: _Target, leader: PchannelLeader, queue: Queue, found: Letters
) -> bool:
    """Return whether a copy must stay, because a backup may lack its new letter [C133]."""
    if not any(copy_at(queue.state.copies, offset) for offset in found.offsets):
        return False
    with suppress(WoodpeckerError):
        if not await leader.letter_holds.is_backup_running():
            return False
    target.unreadable[queue] = "redriven jobs have failed again, and a backup may be running"
    return True


async def _turn(
    target: _Target, leader: PchannelLeader, queue: Queue, send: Send
) -> WoodpeckerError | None:
    """Send some of a queue's letters, finish those that are durable, and return the first error."""
    try:
        found = await read_letters(leader, queue)
    except (Refused, WoodpeckerError) as error:
        target.unreadable[queue] = f"the rejected messages cannot be read: {error}"
        return None
    if await _waits_for_backup(target, leader, queue, found):
        return None
    target.unreadable.pop(queue, None)
    outcomes = await send(found.letters)
    if await _waits_for_backup(target, leader, queue, found):
        return None
    sent = [
        (offset, offset + 1)
        for offset, error in zip(found.offsets, outcomes, strict=True)
        if error is None
    ]
    queue.finish_rejected(found.generation, merged([*sent, *found.expired]))
    return next((error for error in outcomes if error is not None), None)
