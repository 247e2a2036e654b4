"""Verifies OAuth tokens, each against the keys of the issuer that it names."""

import hashlib
import logging
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.thread_starts import in_thread
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.auth.issuer import IssuerSettings, fetch_keys
from woodpecker.streaming.core.access.tokens import (
    TokenRefused,
    TokenVerdict,
    VerifiedToken,
    invalid,
)
from woodpecker.streaming.core.access.unmatched import token_prefixes

if TYPE_CHECKING:
    from woodpecker.streaming.auth.issuer_keys import Fetch, KeyRecords
    from woodpecker.streaming.auth.jose import UnverifiedToken

NEEDS_EXTRA = "oauth_issuer needs the oauth extra: pip install 'woodpecker-wal[oauth]'"
_KNOWN_TOKENS = 10_000  # cached, because a native client sends its token with every call

_log = logging.getLogger("woodpecker.access")


class TokenVerifier:
    """Verifies the tokens of all issuers. Use it on one event loop, from ``start`` until ``close``.

    Args:
        fetch: replaces the requests to the issuers in a simulation.
        records: carries the keys over a restart.
    Attributes:
        issuers: the keys of each issuer, by its label.
        prefixes: how the principals begin that its tokens can name.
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
            issuer.label: issuer_keys.IssuerKeys(
                issuer, runtime, fetch or _fetch, records, self._withdrawn
            )
            for issuer in issuers
        }
        self.prefixes = token_prefixes({issuer.label: issuer.groups_claim for issuer in issuers})
        self.verdicts: Counter[TokenVerdict] = Counter()
        self.on_withdrawal: Callable[[], None] = lambda: None
        self._parse: Callable[[str], list[UnverifiedToken]] = lambda text: jose.readings(
            text, issuers, runtime.now_us()
        )
        self._runtime = runtime
        self._known: dict[bytes, VerifiedToken] = {}  # by the token's hash
        self._scope = Scope(runtime)
        self._reported: set[tuple[str, str]] = set()

    def start(self) -> None:
        """Begin to fetch the keys. This does not wait, so other logins work without an issuer."""
        for issuer in self.issuers.values():
            self._scope.loop(issuer.follow, "fetch the issuer's keys")

    async def close(self) -> None:
        """Stop fetching."""
        await self._scope.close()

    async def verify(self, text: str) -> VerifiedToken:
        """Return what a valid token says. Raises: TokenRefused."""
        digest = hashlib.sha256(text.encode(errors="replace")).digest()
        found, now_us = self._known.get(digest), self._runtime.now_us()
        if found is not None and found.is_valid(now_us, self.issuers[found.issuer].usable):
            return found
        readings = self._parse(text)
        found = self._verified(readings) or await self._with_new_keys(text, readings)
        if found.missing_groups and (found.issuer, found.missing_groups) not in self._reported:
            self._reported.add((found.issuer, found.missing_groups))
            _log.warning(
                "%s: the token of user %.200r %s, so no grant or DENY for those groups applies",
                self.issuers[found.issuer].issuer.setting("groups_claim"),
                found.user,
                found.missing_groups,
            )
        if len(self._known) >= _KNOWN_TOKENS:
            self._known.clear()
        self._known[digest] = found
        return found

    def _verified(self, readings: Sequence[UnverifiedToken]) -> VerifiedToken | None:
        """[C300] Return the one reading that its issuer has signed. Raises: TokenRefused."""
        results = (
            reading.verify(self.issuers[reading.issuer.label].usable) for reading in readings
        )
        found = [result for result in results if result is not None]
        if len(found) > 1:
            raise invalid("it fits several issuers, which share a key: give each its own keys")
        return found[0] if found else None

    async def _with_new_keys(self, text: str, readings: Sequence[UnverifiedToken]) -> VerifiedToken:
        """An issuer may have a new key, also under the id of an old one. Raises: TokenRefused."""
        sources = [self.issuers[reading.issuer.label] for reading in readings]
        outage = None
        for keys in sources:
            try:
                await keys.wait()
            except TokenRefused as error:
                outage = error
                continue
            # This checks the claims again, because the token may have expired meanwhile.
            if found := self._verified(self._parse(text)):
                return found
            if keys.trouble:
                outage = keys.unavailable(keys.trouble)
        raise outage or readings[0].refusal(sources[0].usable)

    def is_current(self, token: VerifiedToken) -> bool:
        """[C302] Return whether a session with this token may continue."""
        return token.is_valid(self._runtime.now_us(), self.issuers[token.issuer].keys)

    def forget_expired(self) -> None:
        """Free the memory of the tokens that have expired."""
        now_us = self._runtime.now_us()
        self._known = {
            key: token for key, token in self._known.items() if token.left_ms(now_us) > 0
        }

    def _withdrawn(self) -> None:
        self.on_withdrawal()


async def _fetch(issuer: IssuerSettings) -> list[dict[str, Any]]:
    return await in_thread(fetch_keys, issuer)
