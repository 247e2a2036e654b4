"""Verifies OAuth tokens against the issuer's keys, and keeps those keys current."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.auth.issuer import IssuerSettings, fetch_keys
from woodpecker.streaming.core.access.tokens import (
    FETCH_GAP_MS,
    REFRESH_MS,
    RETRY_MS,
    TokenRefused,
    Verdict,
    VerifiedToken,
    are_keys_usable,
)

if TYPE_CHECKING:
    from woodpecker.streaming.auth.jose import Keys

NEEDS_EXTRA = "oauth_issuer needs the oauth extra: pip install 'woodpecker-wal[oauth]'"
NO_KEYS = "it publishes no key that can verify a token"
# This is shorter than the time that clients give a login, so that they learn the reason.
WAIT_MS = 8_000
MOST_WAITING = 1_000
_KNOWN_TOKENS = 10_000  # cached, because a native client sends its token with every call

Fetch = Callable[[], Awaitable[list[dict[str, Any]]]]

_log = logging.getLogger("woodpecker.access")


class TokenVerifier:
    """Verifies the tokens of one issuer. Use it on one event loop, from ``start`` until ``close``.

    One task fetches the keys, in a thread. A token whose key is unknown waits for the next fetch, so
    the limit on fetches delays the first login with a new key, but does not make it fail.

    Args:
        fetch: replaces the requests to the issuer in a simulation.
    Attributes:
        keys: the keys as last fetched.
        trouble: why the last fetch brought no keys, or "".
        verdicts: counts the tokens that were checked.
        on_withdrawal: is called when the issuer has stopped publishing a key.
    Raises: InvalidRequest: the extra ``oauth`` is not installed.
    """

    def __init__(
        self, issuer: IssuerSettings, runtime: Runtime, fetch: Fetch | None = None
    ) -> None:
        try:
            from woodpecker.streaming.auth import jose  # noqa: PLC0415  an extra
        except ImportError as error:
            raise InvalidRequest(NEEDS_EXTRA) from error
        self.issuer = issuer
        self.keys: Keys = {}
        self.trouble = ""
        self.verdicts: Counter[Verdict] = Counter()
        self.on_withdrawal: Callable[[], None] = lambda: None
        self._jose = jose
        self._runtime = runtime
        self._fetch = fetch or (lambda: asyncio.to_thread(fetch_keys, issuer))
        self._fetched_ms = -math.inf
        self._known: dict[bytes, VerifiedToken] = {}  # by the token's hash
        self._is_wanted = asyncio.Event()
        self._next_fetch = asyncio.Event()  # is set when a fetch that has not begun yet is over
        self._waiting = 0
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to fetch the keys. This does not wait, so other logins work without the issuer."""
        self._task = self._runtime.spawn(self._follow(), "fetch the issuer's keys")

    async def close(self) -> None:
        """Stop fetching."""
        await cancel_and_wait(self._task)

    @property
    def keys_age_ms(self) -> float:
        """The time since the keys were fetched, which is infinite if they never were."""
        return self._runtime.monotonic_ms() - self._fetched_ms

    async def verify(self, text: str) -> VerifiedToken:
        """Return what a valid token says. Raises: TokenRefused."""
        digest = hashlib.sha256(text.encode(errors="replace")).digest()
        found, now_us = self._known.get(digest), self._runtime.now_us()
        if found is not None and found.is_valid(now_us, self._usable_keys):
            return found
        found = self._check(text)
        if found is None:
            await self._wait_for_keys()
            # This checks the claims again, because the token may have expired meanwhile.
            found = self._check(text)
        if found is None:
            text = (
                f"the token is refused: it is signed with no key that {self.issuer.name} publishes"
            )
            raise TokenRefused(Verdict.INVALID, text)
        if len(self._known) >= _KNOWN_TOKENS:
            self._known.clear()
        self._known[digest] = found
        return found

    def _check(self, text: str) -> VerifiedToken | None:
        token = self._jose.UnverifiedToken(text, self.issuer, self._runtime.now_us())
        return token.verify(self._usable_keys)

    @property
    def _usable_keys(self) -> Keys:
        return self.keys if are_keys_usable(self.keys_age_ms) else {}

    async def _wait_for_keys(self) -> None:
        """[C303] Wait for a fetch that begins from now on. Raises: TokenRefused: it failed."""
        if self._waiting >= MOST_WAITING:
            raise self._unavailable("too many logins are waiting for them")
        self._is_wanted.set()
        self._waiting += 1
        try:
            async with asyncio.timeout(WAIT_MS / 1000):
                await self._next_fetch.wait()
        except TimeoutError:
            raise self._unavailable(self.trouble or "it does not respond") from None
        finally:
            self._waiting -= 1
        if self.trouble:
            raise self._unavailable(self.trouble)

    def _unavailable(self, why: str) -> TokenRefused:
        return TokenRefused(
            Verdict.UNAVAILABLE,
            f"the token cannot be verified now, because the keys of the issuer {self.issuer.name} "
            f"cannot be fetched ({why}): try again later",
        )

    async def _follow(self) -> None:
        while True:
            done, self._next_fetch = self._next_fetch, asyncio.Event()
            self._is_wanted.clear()
            self._report(await self.refresh())
            done.set()
            await self._runtime.sleep_ms(FETCH_GAP_MS)
            with suppress(TimeoutError):
                async with asyncio.timeout((RETRY_MS if self.trouble else REFRESH_MS) / 1000):
                    await self._is_wanted.wait()

    async def refresh(self) -> str:
        """Replace the keys with those that the issuer publishes now. Return what went wrong."""
        began_ms = self._runtime.monotonic_ms()
        try:
            keys = self._jose.signing_keys(await self._fetch())
        except WoodpeckerError as error:
            return str(error)
        except Exception as error:  # noqa: BLE001  if this task ended, no key would be fetched again
            _log.exception("fetching the issuer's keys failed")
            return repr(error)
        before, self.keys, self._fetched_ms = self.keys, keys, began_ms
        if keys.keys() != before.keys():
            _log.info("the issuer %s publishes %d signing keys", self.issuer.name, len(keys))
        if before.keys() - keys.keys():
            self.on_withdrawal()
        return "" if keys else NO_KEYS

    def _report(self, trouble: str) -> None:
        if trouble and trouble != self.trouble:
            effect = (
                "the previous ones stay in use" if self._usable_keys else "no token is accepted"
            )
            text = "the keys of the issuer %s cannot be fetched, so %s: %s"
            _log.warning(text, self.issuer.name, effect, trouble)
        elif self.trouble and not trouble:
            _log.info("the issuer %s is reachable again", self.issuer.name)
        self.trouble = trouble
