"""What is served at one address: some of the services, found by stream or by request."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, TypeVar

from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.auth.requests import ask_as, members_only
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import (
    ASSIGNMENT_REQUESTS,
    HANDLER_REQUESTS,
    MANAGER_REQUESTS,
    AssignmentServer,
    HandlerServer,
    ManagerServer,
    Stream,
)
from woodpecker.streaming.requests import Prove, Proven, Reach, Reached, Request

Reply = TypeVar("Reply")
Serve = Callable[[Stream[Any, Any]], Awaitable[None]]

_log = logging.getLogger("woodpecker.streaming")


class StreamKind(StrEnum):
    """The streams of the services."""

    PRODUCE = "Produce"
    CONSUME = "Consume"
    WORK = "Work"
    STATUS = "Status"
    DISCOVER = "Discover"


@dataclass(frozen=True, slots=True, kw_only=True)
class Services:
    """Those that one process offers; None: not here.

    Attributes:
        prove: shows which store it has.
        reach: tells whom it reaches.
        guard: judges callers; None: all may do everything.
    """

    handler: HandlerServer | None = None
    manager: ManagerServer | None = None
    assignment: AssignmentServer | None = None
    prove: Callable[[], Awaitable[Proven]] | None = None
    reach: Callable[[Reach], Awaitable[Reached]] | None = None
    authorizer: Authorizer | None = None

    def stream(self, kind: StreamKind) -> Serve:
        """What serves streams of this kind. Raises: Refused(INVALID): nobody here."""
        # Asked for every kind of stream: none is served to a caller whom the transport has not identified.
        is_member = self.authorizer is None or PRINCIPAL.get().who.is_member
        if self.handler is not None and kind is StreamKind.PRODUCE:
            return self.handler.produce
        if self.handler is not None and kind is StreamKind.CONSUME:
            return self.handler.consume
        if self.handler is not None and kind is StreamKind.WORK:
            return self.handler.serve_workers
        if self.manager is not None and kind is StreamKind.STATUS:
            if self.authorizer is not None and not (self.authorizer.is_open or is_member):
                raise members_only()
            return self.manager.status
        if self.assignment is not None and kind is StreamKind.DISCOVER:
            return self.assignment.discover
        raise not_served(kind)

    async def answer(self, request: Request[Reply]) -> Reply:
        """The reply to a unary request, as far as ``PRINCIPAL`` may have it.

        Raises: Refused: by its service; INVALID: it is not served here; UNKNOWN: its service failed.
        """
        if self.authorizer is None:
            return await self._answer(request)
        reply: Reply = await ask_as(self.authorizer, PRINCIPAL.get(), request, self._answer)
        return reply

    async def _answer(self, request: Request[Reply]) -> Reply:
        kind = type(request)
        try:
            if self.prove is not None and kind is Prove:
                return await self.prove()  # type: ignore[return-value]  # of the request's type
            if self.reach is not None and isinstance(request, Reach):
                return await self.reach(request)  # type: ignore[return-value]
            if self.handler is not None and kind in HANDLER_REQUESTS:
                return await self.handler.handle(request)
            if self.manager is not None and kind in MANAGER_REQUESTS:
                return await self.manager.manage(request)
            if self.assignment is not None and kind in ASSIGNMENT_REQUESTS:
                return await self.assignment.assign(request)
        except Refused:
            raise
        except Exception as error:
            raise failed(kind.__name__, error) from error
        raise not_served(kind.__name__)


def not_served(what: str) -> Refused:
    """The caller asked the wrong address."""
    return Refused(
        Refusal(
            kind=ErrorCode.INVALID, message=f"{what} is not served at this address: ask another one"
        )
    )


def failed(what: str, error: Exception) -> Refused:
    """A service raised what it should not: the caller learns that nothing is known; the log says why."""
    _log.error("%s failed", what, exc_info=error)
    text = f"{what} failed at the server: {error}; it is not known whether it took effect"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))


def ended(what: str) -> Refused:
    """A stream is cut."""
    text = f"{what} has ended; the outcome of unanswered requests is unknown"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))
