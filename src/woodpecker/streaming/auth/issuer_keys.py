"""Keeps the public keys of one OAuth issuer current, and carries them over a restart."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.auth import jose
from woodpecker.streaming.auth.issuer import IssuerSettings
from woodpecker.streaming.core.access.tokens import (
    FETCH_GAP_MS,
    REFRESH_MS,
    RETRY_MS,
    KeptKeys,
    TokenRefused,
    TokenVerdict,
    are_keys_usable,
)

NO_KEYS = "it publishes no key that can verify a token"
# This is shorter than the time that clients give a login, so that they learn the reason.
WAIT_MS = 8_000
STORE_TIMEOUT_S = 3.0
MOST_WAITING = 1_000

Fetch = Callable[[IssuerSettings], Awaitable[list[dict[str, Any]]]]

_log = logging.getLogger("woodpecker.access")


class KeyRecords(Protocol):
    """Keeps keys for a process that starts during an outage. Methods raise WoodpeckerError."""

    async def load(self, issuer: str, jwks_url: str) -> KeptKeys | None: ...

    async def save(self, ours: KeptKeys, jwks_url: str) -> None: ...


class IssuerKeys:
    """The keys of one issuer, which ``follow`` fetches. Use it on one event loop.

    A token whose key is unknown waits for the next fetch, so the limit on fetches delays the first
    login with a new key, but does not make it fail.

    Args:
        on_withdrawal: is called when the issuer has stopped publishing a key.
    Attributes:
        keys: the keys as last fetched.
        trouble: why the last fetch brought no keys, or "".
    """

    def __init__(
        self,
        issuer: IssuerSettings,
        runtime: Runtime,
        fetch: Fetch,
        records: KeyRecords | None,
        on_withdrawal: Callable[[], None],
    ) -> None:
        self.issuer = issuer
        self.keys: jose.Keys = {}
        self.trouble = ""
        self._runtime = runtime
        self._fetch = fetch
        # A file that is gone must not be replaced by a copy.
        self._records = None if issuer.has_file else records
        self._on_withdrawal = on_withdrawal
        self._fetched_ms = self._saved_ms = self._loaded_ms = -math.inf
        self._dropped: list[str] = []
        self._is_wanted = asyncio.Event()
        self._next_fetch = asyncio.Event()  # is set when a fetch that has not begun yet is over
        self._waiting = 0

    @property
    def usable(self) -> jose.Keys:
        """The keys that may admit a token now."""
        return self.keys if are_keys_usable(self._since_ms(self._fetched_ms)) else {}

    async def wait(self) -> None:
        """[C303] Wait for a fetch that begins from now on. Raises: TokenRefused: none ends."""
        if self._waiting >= MOST_WAITING:
            raise self.unavailable("too many logins are waiting for them")
        self._is_wanted.set()
        self._waiting += 1
        try:
            async with asyncio.timeout(WAIT_MS / 1000):
                await self._next_fetch.wait()
        except TimeoutError:
            raise self.unavailable(self.trouble or "it does not respond") from None
        finally:
            self._waiting -= 1

    def unavailable(self, why: str) -> TokenRefused:
        """Return the refusal after which clients try again."""
        return TokenRefused(
            TokenVerdict.UNAVAILABLE,
            f"the token cannot be verified now, because the keys of the issuer {self.issuer.name} "
            f"cannot be fetched ({why}): try again later",
        )

    async def follow(self) -> None:
        """Fetch the keys now and then, and whenever a login waits for them, until cancelled."""
        while True:
            done, self._next_fetch = self._next_fetch, asyncio.Event()
            self._is_wanted.clear()
            before_ms = self._fetched_ms
            trouble = await self.refresh()
            has_answered = self._fetched_ms > before_ms
            if not has_answered and not self.usable:
                await self._load()
            self._report(trouble)
            done.set()
            # Anyone can cause fetches, so most of them must not cause a request to the store.
            if has_answered and self._since_ms(self._saved_ms) >= REFRESH_MS:
                await self._save()
            await self._runtime.sleep_ms(FETCH_GAP_MS)
            with suppress(TimeoutError):
                async with asyncio.timeout((RETRY_MS if self.trouble else REFRESH_MS) / 1000):
                    await self._is_wanted.wait()

    async def refresh(self) -> str:
        """Replace the keys with those that the issuer publishes now. Return what went wrong."""
        began_ms = self._runtime.monotonic_ms()
        try:
            keys, dropped = jose.signing_keys(await self._fetch(self.issuer))
        except WoodpeckerError as error:
            return str(error)
        except Exception as error:  # noqa: BLE001  if this task ended, no key would be fetched again
            _log.exception("fetching the issuer's keys failed")
            return repr(error)
        if dropped and dropped != self._dropped:
            text = "the issuer %s publishes keys that are not used: %s"
            _log.warning(text, self.issuer.name, "; ".join(dropped[:5]))
        self._dropped = dropped
        if keys.keys() != self.keys.keys():
            _log.info("the issuer %s publishes %d signing keys", self.issuer.name, len(keys))
            self._saved_ms = -math.inf
        self._take(keys, began_ms)
        return "" if keys else NO_KEYS

    def _take(self, keys: jose.Keys, fetched_ms: float) -> None:
        before, self.keys, self._fetched_ms = self.keys, keys, fetched_ms
        if before.keys() - keys.keys():
            self._on_withdrawal()

    async def _save(self) -> None:
        if self._records is None:
            return
        now_us = self._runtime.now_us()
        ours = KeptKeys(
            issuer=self.issuer.name,
            keys=tuple(self.keys[signer].as_dict(private=False) for signer in sorted(self.keys)),
            fetched_us=now_us - int(self._since_ms(self._fetched_ms) * 1000),
        )
        try:
            async with asyncio.timeout(STORE_TIMEOUT_S):
                await self._records.save(ours, self.issuer.jwks_url)
            self._saved_ms = self._runtime.monotonic_ms()
        except (WoodpeckerError, TimeoutError) as error:
            text = "the keys of the issuer %s cannot be stored for a restart: %r"
            _log.warning(text, self.issuer.name, error)

    async def _load(self) -> None:
        """[C332] Take the stored keys, with their age, unless this process knows newer ones."""
        if self._records is None or self._since_ms(self._loaded_ms) < RETRY_MS:
            return
        try:
            async with asyncio.timeout(STORE_TIMEOUT_S):
                kept = await self._records.load(self.issuer.name, self.issuer.jwks_url)
        except (WoodpeckerError, TimeoutError) as error:
            _log.warning("the stored keys of %s cannot be read: %r", self.issuer.name, error)
            return
        self._loaded_ms = self._runtime.monotonic_ms()
        if kept is not None:
            fetched_ms = self._loaded_ms - kept.age_ms(self._runtime.now_us())
            if fetched_ms > self._fetched_ms:
                self._take(jose.signing_keys(kept.keys)[0], fetched_ms)

    def _since_ms(self, then_ms: float) -> float:
        return self._runtime.monotonic_ms() - then_ms

    def _report(self, trouble: str) -> None:
        if trouble and trouble != self.trouble:
            effect = "the previous ones stay in use" if self.usable else "no token is accepted"
            text = "the keys of the issuer %s cannot be fetched, so %s: %s"
            _log.warning(text, self.issuer.name, effect, trouble)
        elif self.trouble and not trouble:
            _log.info("the issuer %s is reachable again", self.issuer.name)
        self.trouble = trouble
