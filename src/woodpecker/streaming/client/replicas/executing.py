"""Writes a message, and returns what the replica's ``apply`` has made of it.

A message may be applied before its acknowledgement tells its position. So it carries the name of
its call, and the replica keeps no result that nobody waits for.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from woodpecker.errors import OutcomeUnknown
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.values import Position

CALL = b"woodpecker.call"
MOST_CALLS = 10_000  # of one replica; further ones wait before they write


@dataclass(slots=True)
class _Call:
    """What is known about one message. ``mistake`` says why ``apply`` has given it no result."""

    is_sent: bool = False
    position: Position | None = None
    is_applied: bool = False
    result: object = None
    mistake: str = ""


class Executor:
    """Runs the calls of ``execute`` of one replica.

    Args:
        token: no other replica has it, even after a restart.
        check: raises if the replica has ended.
    """

    def __init__(
        self, token: str, check: Callable[[], None], wait_for: Callable[[Position], Awaitable[None]]
    ) -> None:
        self._names = (f"{token}.{number:x}".encode() for number in itertools.count())
        self._check = check
        self._wait_for = wait_for
        self._room = asyncio.Semaphore(MOST_CALLS)
        self._calls: dict[bytes, _Call] = {}

    async def run(self, producer: Producer, message: Message, timeout_s: float | None) -> object:
        """See ``ChannelReplica.execute``."""
        call, limit = _Call(), asyncio.timeout(timeout_s)
        try:
            async with limit, self._room:
                self._check()
                await self._write(producer, message, call)
        except Exception as error:
            # Only durable messages are applied, so a result outweighs a lost acknowledgement.
            if not call.is_applied:
                if call.position is not None:
                    why = f"the replica has not applied it ({error!r})"
                    raise _without_result(call.position, why) from error
                if limit.expired():
                    raise _too_late(call, timeout_s) from None
                raise
        assert call.position is not None
        if not call.is_applied:
            why = "the replica has passed over it, because of a snapshot or of compaction"
            raise _without_result(call.position, why)
        if call.mistake:
            raise _without_result(call.position, call.mistake)
        if isinstance(call.result, Exception):
            raise call.result
        return call.result

    async def _write(self, producer: Producer, message: Message, call: _Call) -> None:
        name = next(self._names)
        # A message that was received may have the name of an earlier call.
        pairs = [*(pair for pair in message.pairs if pair[0] != CALL), (CALL, name)]
        named = Message(message.payload, key=message.key, properties=pairs, type=message.type)
        self._calls[name], call.is_sent = call, True
        try:
            call.position = position = await producer.send(named)
            if not call.is_applied:
                await self._wait_for(position)
        finally:
            del self._calls[name]

    def note_applied(self, messages: Sequence[Message], results: object) -> None:
        """Give the waiting calls their part of what ``apply`` has returned for these messages."""
        if not self._calls:
            return
        for at, message in enumerate(messages):
            # It is the last property, so those of other messages need no search.
            if not (pairs := message.pairs) or pairs[-1][0] != CALL:
                continue
            call = self._calls.get(pairs[-1][1])
            if call is None or call.is_applied:
                continue
            call.is_applied, call.position = True, message.position
            if isinstance(results, list | tuple) and len(results) == len(messages):
                call.result = results[at]
            elif results is not None:
                call.mistake = _mistake_in(results, len(messages))


def _mistake_in(results: object, count: int) -> str:
    what = f"a value of type {type(results).__name__}"
    if isinstance(results, list | tuple):
        what = f"a list of {len(results)}"
    return f"apply returned {what} for a list of {count}, instead of one result for each message"


def _without_result(position: Position, why: str) -> OutcomeUnknown:
    error = OutcomeUnknown(
        f"execute has written its message durably at position {position.to_string()}, but has no "
        f"result: {why}. Do not write it again"
    )
    error.position = position
    return error


def _too_late(call: _Call, timeout_s: float | None) -> Exception:
    if call.is_sent:
        return OutcomeUnknown(
            f"execute got no answer to its write within timeout_s={timeout_s:g}, so it may have "
            "been written. Look for it in the state before you write it again"
        )
    return TimeoutError(
        f"execute has written nothing within timeout_s={timeout_s:g}, because {MOST_CALLS:,} "
        "earlier calls were waiting: call it again"
    )
