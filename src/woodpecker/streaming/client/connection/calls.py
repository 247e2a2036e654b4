"""Unary requests, to a pchannel's owner or to the coordinator, until they are answered or time is up."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from woodpecker.errors import Closed, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.streaming.client.connection.failures import HANDLED, as_error
from woodpecker.streaming.client.connection.routing import Route, pause_ms
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.channels.tombstones import REPEAT_MS
from woodpecker.streaming.core.cluster.assignment_map import EMPTY_MAP
from woodpecker.streaming.core.erasure import PROMISED_MS
from woodpecker.streaming.core.refusals import ERASING, NOBODY, ErrorCode, Refusal, Refused
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.requests import CreateChannel, DeleteChannel, Request

# For who has reached nobody of the service yet.
ADVICE = (
    "; does `woodpecker up` or a coordinator run at that address? One with TLS needs tls_ca= in "
    "Python or WOODPECKER_TLS_CA for a command, and one without TLS takes neither"
)
REACH_MS = 3_000


async def ask_owner[Reply](
    env: Environment,
    pchannel: str,
    request: Request[Reply] | Callable[[MapEntry], Request[Reply]],
    what: str,
    *,
    changes: bool = False,
    vcid: int = 0,
    spent_ms: float = 0,
) -> Reply:
    """Ask whoever owns ``pchannel``. ``changes``: doing it twice is no harm, but it does something.

    A request about one partition goes to the log that holds it at the time of each try.

    Args:
        request: or what makes it for the owner that is asked.
        vcid: the partition, if the request has no field that names it.
        spent_ms: how much of the client's timeout the caller has used up.
    Raises: what ``failures.as_error`` makes of refusals; Unavailable, OutcomeUnknown: no answer in time.
    """
    route = Route(env.routing, env.runtime, pchannel, getattr(request, "vcid", vcid))
    question: _Question[Reply] = _Question(env, what, changes=changes)

    async def once() -> Reply:
        entry = await route.next()
        asked: Any = request if isinstance(request, Request) else request(entry)
        if entry.pchannel != pchannel:
            asked = replace(asked, pchannel=entry.pchannel)
        try:
            return await question.put(entry.address, asked)
        except Refused as error:
            route.failed(entry, error.refusal)
            raise

    return await question.until_answered(once, spent_ms)


async def ask_coordinator[Reply](
    env: Environment, request: Request[Reply], what: str, *, changes: bool = False
) -> Reply:
    """Ask the coordinator, through any address. Else as ``ask_owner``."""
    # The coordinator recognizes their repeats only while it has the tombstone [C176].
    is_limited = isinstance(request, CreateChannel | DeleteChannel)
    routing = env.routing
    question: _Question[Reply] = _Question(env, what, changes=changes)
    attempt = 0

    async def once() -> Reply:
        nonlocal attempt
        met = Refusal(kind=ErrorCode.UNAVAILABLE, message="no address is known")
        refused: dict[str, Refusal] = {}
        for address in routing.in_turn():
            try:
                reply = await question.put(address, request)
            except Refused as error:
                met = refused[address] = error.refusal
                if met.kind not in HANDLED:
                    raise
                leader = met.address
                met = refused.get(leader, met)  # who leads was asked: what it said tells more
                routing.trouble = met.message
                routing.lead(leader)
                if leader in refused:
                    break
            else:
                routing.is_anybody_there = True
                routing.trouble = ""
                routing.lead(address)
                return reply
        if not routing.is_anybody_there:
            routing.is_anybody_there = any(refusal.reason != NOBODY for refusal in refused.values())
        attempt += 1
        await env.runtime.sleep_ms(max(pause_ms(attempt, env.runtime.random()), met.after_ms))
        raise Refused(met)

    return await question.until_answered(once, most_ms=REPEAT_MS if is_limited else math.inf)


async def ask_if_reachable[Reply](
    env: Environment, request: Request[Reply], what: str
) -> Reply | None:
    """Like ``ask_coordinator``, but return None instead of waiting for a coordinator to appear."""
    question: _Question[Reply] = _Question(env, what, changes=False)
    is_busy = False
    with suppress(TimeoutError):
        async with asyncio.timeout(min(REACH_MS, env.timeout_ms) / 1000):
            for address in env.routing.in_turn():
                try:
                    return await question.put(address, request)
                except Refused as error:
                    if error.refusal.kind not in HANDLED:
                        raise as_error(error.refusal, what) from None
                    if is_busy := error.refusal.kind is ErrorCode.LATER:
                        break
                    env.routing.lead(error.refusal.address)
    return await ask_coordinator(env, request, what) if is_busy else None


class _Question[Reply]:
    """One request on its way to an answer, and whether it may have been done."""

    def __init__(self, env: Environment, what: str, *, changes: bool) -> None:
        self._env = env
        self._what = what
        self._changes = changes
        self._is_unknown = False
        self._is_out = False
        self._erasing: Refusal | None = None  # what the coordinator last said of an erasure
        self._limit: asyncio.Timeout | None = None
        self._began_ms = env.runtime.monotonic_ms()

    async def put(self, address: str, request: Request[Reply]) -> Reply:
        """Ask there. Raises: Refused. Closed: the client is."""
        if self._env.routing.is_closed:
            raise Closed(f"{self._what}: this client is closed; connect again")
        self._is_out = True
        try:
            return await self._env.dialer.endpoint(address).call(request)
        except Refused as error:
            self._is_out = False
            self._is_unknown = self._is_unknown or error.refusal.kind is ErrorCode.UNKNOWN
            if error.refusal.reason == ERASING:
                self._wait_for_erasure(error.refusal)
            raise

    def _wait_for_erasure(self, refusal: Refusal) -> None:
        """Replace the timeout with the time that an erasure may take, failovers included."""
        self._is_unknown, self._erasing = True, refusal
        if self._limit is not None and not self._limit.expired():
            left_ms = self._began_ms + PROMISED_MS - self._env.runtime.monotonic_ms()
            self._limit.reschedule(asyncio.get_running_loop().time() + left_ms / 1000)

    async def until_answered(
        self,
        once: Callable[[], Awaitable[Reply]],
        spent_ms: float = 0,
        *,
        most_ms: float = math.inf,
    ) -> Reply:
        """Call ``once`` until it gives the reply. Raises: as ``ask_owner``."""
        met: Refusal | None = None
        timeout_ms = min(self._env.timeout_ms, most_ms)
        try:
            async with asyncio.timeout((timeout_ms - spent_ms) / 1000) as self._limit:
                while True:
                    try:
                        return await once()
                    except Refused as error:
                        met = error.refusal
                        if met.kind not in HANDLED:
                            raise as_error(met, self._what) from None
        except TimeoutError:
            raise self._late(met, timeout_ms) from None

    def _late(self, met: Refusal | None, timeout_ms: float) -> WoodpeckerError:
        if self._erasing is not None:
            advice = "The erasure goes on: repeat the call to wait for it"
            return OutcomeUnknown(f"{self._what}: {self._erasing.message}. {advice}")
        because = (self._env.routing.trouble or "nobody answered") if met is None else met.message
        seconds = timeout_ms / 1000
        text = f"{self._what}: not done within {seconds:g} s: {because}"
        is_away = met is None or met.kind is ErrorCode.UNAVAILABLE
        routing = self._env.routing
        if obstacle := routing.obstacle:
            text += "" if obstacle in text else f"; {obstacle}"
        elif is_away and routing.map is EMPTY_MAP and not routing.is_anybody_there:
            text += ADVICE
        if self._changes and (self._is_unknown or self._is_out):
            return OutcomeUnknown(text)
        return Unavailable(text)
