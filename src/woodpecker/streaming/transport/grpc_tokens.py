"""Keeps the OAuth token of a native client current."""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.security.tokens import FixedToken, Issuer, TokenLogin, expiry_s
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

LOOK_MS = 500
AFTER_FAILURE_MS = 2_000
# A new token may be refused like the last one, and each costs the issuer a request.
DISCARD_GAP_MS = 5_000

_log = logging.getLogger("woodpecker.access")


class TokenKeeper:
    """Renews a token in the background, so that calls wait only while there is no valid one.

    Args:
        on_token: is called with the current token twice a second.
    Attributes:
        is_fixed: whether the program gave one token, which can never be replaced.
    """

    def __init__(self, issuer: Issuer, runtime: Runtime, on_token: Callable[[str], None]) -> None:
        self.is_fixed = isinstance(issuer, FixedToken)
        self._login = TokenLogin(issuer)
        self._runtime = runtime
        self._on_token = on_token
        self._text = ""
        self._expires_s = -math.inf
        self._discarded_ms = -math.inf
        self._error: WoodpeckerError | None = None
        self._is_wanted = asyncio.Event()
        self._looked = asyncio.Event()
        self._scope = Scope(runtime)
        self._is_closed = False

    async def token(self) -> str:
        """Return the token to send. Only the server decides that it has expired. Raises: Refused."""
        if not self._is_valid and not self._is_closed:
            if not self._scope:
                self._scope.loop(self._follow, "renew the token")
            if self._error is None:
                self._is_wanted.set()
            await self._looked.wait()
        if self._error is not None and not self._is_valid:
            is_passing = isinstance(self._error, Unavailable)
            kind = ErrorCode.UNAVAILABLE if is_passing else ErrorCode.DENIED
            raise Refused(Refusal(kind=kind, message=f"{self._error}; nothing was sent"))
        return self._text

    def discard(self, text: str) -> None:
        """Ask for another token before the next call, because a server has refused this one."""
        now_ms = self._runtime.monotonic_ms()
        if text == self._text and now_ms - self._discarded_ms >= DISCARD_GAP_MS:
            self._discarded_ms, self._expires_s = now_ms, -math.inf
            self._login.discard(text)

    async def close(self) -> None:
        """Stop renewing, and release the calls that wait for a token."""
        self._is_closed = True
        await self._scope.close()
        self._error = Unavailable("this client is closed")
        self._looked.set()

    @property
    def _is_valid(self) -> bool:
        return self._runtime.now_us() / 1e6 < self._expires_s

    async def _follow(self) -> None:
        while True:
            await self._look()
            self._is_wanted.clear()
            looked, self._looked = self._looked, asyncio.Event()
            looked.set()
            with suppress(TimeoutError):
                async with asyncio.timeout((AFTER_FAILURE_MS if self._error else LOOK_MS) / 1000):
                    await self._is_wanted.wait()

    async def _look(self) -> None:
        try:
            self._text = await self._login.token("", self._runtime)
        except WoodpeckerError as error:
            if self._text and self._error is None:
                _log.warning("the token cannot be renewed yet: %s", error)
            self._error = error
            return
        self._error, self._expires_s = self._login.trouble, expiry_s(self._text) or math.inf
        self._on_token(self._text)
