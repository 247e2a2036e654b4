"""The services at one address, and the dispatch of streams and requests to them."""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from enum import StrEnum
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.auth.requests import ask_as
from woodpecker.streaming.core.refusals import MEMBERS_ONLY, ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import (
    AssignmentServer,
    HandlerServer,
    ManagerServer,
    Stream,
)
from woodpecker.streaming.requests import (
    CommitCursor,
    OpenCursor,
    Prove,
    Proven,
    Reach,
    Reached,
    Request,
)
from woodpecker.streaming.requests.base import (
    DECLARED,
    Service,
    declaration_of,
    members_only,
    not_served,
)

Serve = Callable[[Stream[Any, Any]], Awaitable[None]]

REQUEST_US = 200  # what remains of a unary call once its transport has received it
_KINDS: dict[type, Kind] = {OpenCursor: Kind.GROUP, CommitCursor: Kind.COMMIT}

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
    """The services that one process offers. Those that it lacks are None.

    Attributes:
        prove: proves which store the process uses.
        reach: reports which other members it can reach.
        authorizer: checks the callers' permissions. With None, everyone may do everything.
        scheduler: gives turns to the requests for the handler. The others keep the cluster running,
            and never wait.
    """

    handler: HandlerServer | None = None
    manager: ManagerServer | None = None
    assignment: AssignmentServer | None = None
    prove: Callable[[], Awaitable[Proven]] | None = None
    reach: Callable[[Reach], Awaitable[Reached]] | None = None
    authorizer: Authorizer | None = None
    scheduler: Scheduler | None = None

    def stream(self, kind: StreamKind) -> Serve:
        """Return the handler for streams of this kind. Raises: Refused(INVALID): there is none."""
        # This is read for every kind of stream, so that it fails if the transport set no caller.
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

    async def wait_for_turn[Reply](self, request: Request[Reply]) -> None:
        """Wait until ``answer`` may be called. A request that is cancelled here is dropped."""
        declared = DECLARED.get(type(request))
        if self.scheduler is not None and declared and declared.service is Service.HANDLER:
            await self.scheduler.turn(_KINDS.get(type(request), Kind.OTHER), REQUEST_US)

    async def answer[Reply](self, request: Request[Reply]) -> Reply:
        """Return the reply to a unary request, within the permissions of ``PRINCIPAL``.

        Raises: Refused: the service refused it, INVALID if it is not served here, or UNKNOWN if the
            service failed.
        """
        if self.authorizer is None:
            return await self._answer(request)
        principal = PRINCIPAL.get()
        try:
            reply: Reply = await ask_as(self.authorizer, principal, request, self._answer)
        except Refused as error:
            if error.refusal.reason == MEMBERS_ONLY and principal.clock_problem:
                raise Refused(replace(error.refusal, message=principal.clock_problem)) from None
            raise
        return reply

    async def _answer[Reply](self, request: Request[Reply]) -> Reply:
        kind, service = type(request), declaration_of(request).service
        try:
            if self.prove is not None and kind is Prove:
                return await self.prove()  # type: ignore[return-value]  # of the request's type
            if self.reach is not None and isinstance(request, Reach):
                return await self.reach(request)  # type: ignore[return-value]
            if self.handler is not None and service is Service.HANDLER:
                return await self.handler.handle(request)
            if self.manager is not None and service is Service.MANAGER:
                return await self.manager.manage(request)
            if self.assignment is not None and service is Service.COORDINATOR:
                return await self.assignment.assign(request)
        except Refused:
            raise
        except Exception as error:
            raise failed(kind.__name__, error) from error
        raise not_served(kind.__name__)


def failed(what: str, error: Exception) -> Refused:
    """Log a service's unexpected error, and return a refusal that leaves the outcome unknown."""
    _log.error("%s failed", what, exc_info=error)
    text = f"{what} failed at the server: {error}; it is not known whether it took effect"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))


def ended(what: str) -> Refused:
    """Return the error of a stream that was aborted."""
    text = f"{what} has ended; the outcome of unanswered requests is unknown"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))
