"""Verifies OAuth tokens, each against the keys of the issuer that it names."""

from __future__ import annotations

import asyncio
import hashlib
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from woodpecker.errors import InvalidRequest
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.auth.issuer import IssuerSettings, fetch_keys
from woodpecker.streaming.core.access.tokens import Verdict, VerifiedToken

if TYPE_CHECKING:
    from woodpecker.streaming.auth.issuer_keys import Fetch, KeyRecords
    from woodpecker.streaming.auth.jose import UnverifiedToken

NEEDS_EXTRA = "oauth_issuer needs the oauth extra: pip install 'woodpecker-wal[oauth]'"
_KNOWN_TOKENS = 10_000  # cached, because a native client sends its token with every call


class TokenVerifier:
    """Verifies the tokens of all issuers. Use it on one event loop, from ``start`` until ``close``.

    Args:
        fetch: replaces the requests to the issuers in a simulation.
        records: carries the keys over a restart.
    Attributes:
        issuers: the keys of each issuer, by the value of its claim ``iss``.
        verdicts: counts the tokens that were checked.
        on_withdrawal: is called when an issuer has stopped publishing a key.
    Raises: InvalidRequest: the extra ``oauth`` is not installed.
    """

    def __init__(
        self,
        issuers: Sequence[IssuerSettings],
        runtime: Runtime,
        fetch: Fetch | None = None,
        records: KeyRecords | None = None,
    ) -> None:
        try:
            from woodpecker.streaming.auth import issuer_keys, jose  # noqa: PLC0415  an extra
        except ImportError as error:
            raise InvalidRequest(NEEDS_EXTRA) from error
        self.issuers = {
            one.name: issuer_keys.IssuerKeys(
                one, runtime, fetch or _fetch, records, self._withdrawn
            )
            for one in issuers
        }
        self.verdicts: Counter[Verdict] = Counter()
        self.on_withdrawal: Callable[[], None] = lambda: None
        self._parse: Callable[[str], UnverifiedToken] = lambda text: jose.UnverifiedToken(
            text, issuers, runtime.now_us()
        )
        self._runtime = runtime
        self._known: dict[bytes, VerifiedToken] = {}  # by the token's hash
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def reads_groups(self) -> bool:
        """Whether any issuer's tokens name groups."""
        return any(one.issuer.groups_claim for one in self.issuers.values())

    def start(self) -> None:
        """Begin to fetch the keys. This does not wait, so other logins work without an issuer."""
        self._tasks = [
            self._runtime.spawn(one.follow(), "fetch the issuer's keys")
            for one in self.issuers.values()
        ]

    async def close(self) -> None:
        """Stop fetching."""
        await cancel_and_wait(*self._tasks)

    async def verify(self, text: str) -> VerifiedToken:
        """Return what a valid token says. Raises: TokenRefused."""
        digest = hashlib.sha256(text.encode(errors="replace")).digest()
        found, now_us = self._known.get(digest), self._runtime.now_us()
        if found is not None and found.is_valid(now_us, self.issuers[found.issuer].usable):
            return found
        token = self._parse(text)
        keys = self.issuers[token.issuer.name]
        found = token.verify(keys.usable)
        if found is None:
            # The issuer may have a new key, also under the id of an old one.
            await keys.wait()
            # This checks the claims again, because the token may have expired meanwhile.
            found = self._parse(text).verify(keys.usable)
        if found is None:
            raise keys.unavailable(keys.trouble) if keys.trouble else token.refusal(keys.usable)
        if len(self._known) >= _KNOWN_TOKENS:
            self._known.clear()
        self._known[digest] = found
        return found

    def is_current(self, token: VerifiedToken) -> bool:
        """[C302] Return whether a session with this token may continue."""
        return token.is_valid(self._runtime.now_us(), self.issuers[token.issuer].keys)

    def forget_expired(self) -> None:
        """Free the memory of the tokens that have expired."""
        now_us = self._runtime.now_us()
        self._known = {key: one for key, one in self._known.items() if one.left_ms(now_us) > 0}

    def _withdrawn(self) -> None:
        self.on_withdrawal()


async def _fetch(issuer: IssuerSettings) -> list[dict[str, Any]]:
    return await asyncio.to_thread(fetch_keys, issuer)
