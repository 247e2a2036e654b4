"""Ends the streams that were opened with an OAuth token when it expires, unless it is renewed."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.auth.authorizer import Principal


class StreamEnd(Protocol):
    """The server's end of a stream."""

    principal: Principal

    def cut(self) -> None:
        """Abort the stream."""


class TokenSessions:
    """[C302] Keeps a timer for each such stream. Use it on one event loop.

    A client may name a session in its calls. A call with a newer token of the same user then renews
    all streams of that session. Reconnecting would delay them, and lose ephemeral messages.
    But a stream keeps the groups with which it began, so a token with other groups ends it.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        # The keys are the user and the name of the session.
        self._timers: dict[tuple[str, str], dict[StreamEnd, asyncio.TimerHandle]] = {}

    @contextmanager
    def limit(self, end: StreamEnd, session: str) -> Iterator[None]:
        """Within this block, abort the stream once its token expires, if it has one."""
        if end.principal.token is None:
            yield
            return
        key = end.principal.who.user, session
        timers = self._timers.setdefault(key, {})
        timers[end] = self._start_timer(end)
        try:
            yield
        finally:
            timers.pop(end).cancel()
            if not timers:
                del self._timers[key]

    def renew(self, principal: Principal, session: str) -> None:
        """Move the streams of a session to the token with which a call was just admitted."""
        token = principal.token
        if token is None or not session:
            return
        timers = self._timers.get((principal.who.user, session), {})
        for end, timer in timers.items():
            earlier = end.principal.token
            if earlier is None or token == earlier or not token.renews(earlier):
                continue
            if token.groups != earlier.groups:
                end.cut()
            else:
                timer.cancel()
                end.principal = principal
                timers[end] = self._start_timer(end)

    def _start_timer(self, end: StreamEnd) -> asyncio.TimerHandle:
        assert end.principal.token is not None
        left_ms = end.principal.token.left_ms(self._runtime.now_us())
        return asyncio.get_running_loop().call_later(left_ms / 1000, end.cut)
