"""Messages too large for one batch: a transaction of pieces, joined again where it is delivered."""

import asyncio
from contextlib import suppress
from typing import Any

from woodpecker.errors import Aborted, WoodpeckerError
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.write.in_flight import NO_TXN
from woodpecker.streaming.client.write.session import ProducerSession
from woodpecker.streaming.core.values import Position


async def send_large(env: Environment, session: ProducerSession, message: Message) -> Position:
    """Send it in the place of its call [C1022]. Raises, cancellation: as ``Producer.send``.

    If it is aborted, it is sent again whole, unless that would put it behind a later call.
    """
    give_up_ms = env.runtime.monotonic_ms() + env.timeout_ms
    divided_by = session.divided_by if message.key else 0
    while True:
        number, sent = await _queue_pieces(session, message, env.settings.chunk_bytes, divided_by)
        queued = session.queued_calls
        try:
            position: Position = await sent[-1]
        except WoodpeckerError as error:
            is_last = session.queued_calls == queued and not session.room.is_contended
            _abort(session, number, sent)
            failure = _first_failure(sent) or error
            is_late = env.runtime.monotonic_ms() >= give_up_ms
            if is_late or not (is_last and isinstance(failure, Aborted)):
                raise failure from None
        except asyncio.CancelledError:
            _abort(session, number, sent)
            raise
        else:
            return position
        finally:
            session.end_transaction(number)


async def _queue_pieces(
    session: ProducerSession, message: Message, step_bytes: int, divided_by: int
) -> tuple[int, list[asyncio.Future[Any]]]:
    """Return the number of the transaction, which the caller must end, and each piece's future."""
    await session.room.hold()
    try:
        await session.begin_transaction()
        number = NO_TXN
        starts = range(0, len(message.payload), step_bytes)
        sent: list[asyncio.Future[Any]] = []
        try:
            for start in starts:
                piece = message.piece(start, start + step_bytes)
                await session.room.enter(piece.size_bytes, is_in_transaction=True)
                draft = session.draft([piece], piece.size_bytes)
                if not sent:
                    number, draft.begin = session.number_transaction(), True
                draft.txn, draft.divided_by = number, divided_by
                draft.commit = draft.join = start == starts[-1]
                sent.append(session.put(draft))
        except BaseException as error:
            _abort(session, number, sent)
            session.end_transaction(number)
            if isinstance(error, WoodpeckerError):
                raise _first_failure(sent) or error from None
            raise
        return number, sent
    finally:
        session.room.release()


def _abort(session: ProducerSession, number: int, sent: list[asyncio.Future[Any]]) -> None:
    """Say so and do not wait."""
    if sent:
        with suppress(WoodpeckerError):
            draft = session.draft([], 0)
            draft.txn, draft.abort = number, True
            session.put(draft)


def _first_failure(sent: list[asyncio.Future[Any]]) -> BaseException | None:
    """What went wrong with a piece, rather than what followed from it."""
    for future in sent:
        if future.done() and not future.cancelled() and future.exception() is not None:
            return future.exception()
    return None
