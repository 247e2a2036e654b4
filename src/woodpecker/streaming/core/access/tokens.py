"""The rules for logins with OAuth tokens: whom a token stands for, and for how long. Pure."""

from __future__ import annotations

from collections.abc import Container
from enum import StrEnum

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.acls import CLUSTER_USER
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

# [C300] With a symmetric algorithm, anyone could sign a token with the issuer's public key.
ALGORITHMS = (
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512",
    "Ed25519", "EdDSA",
)  # fmt: skip
TOKEN_MAX_CHARS = 16_000
CLOCK_SKEW_S = 30  # by which the issuer's clock may be ahead; it never extends a token's life

REFRESH_MS = 300_000
RETRY_MS = 10_000
# Anyone can send a token with an unknown key id, so this limits the load on the issuer.
FETCH_GAP_MS = 2_000
# Few tokens last longer, so older keys would bridge little more of an outage.
KEYS_MAX_AGE_MS = 3_600_000


class Verdict(StrEnum):
    """The result of checking a token, as the metrics name it."""

    ACCEPTED = "accepted"
    EXPIRED = "expired"
    INVALID = "invalid"
    UNKNOWN_USER = "unknown_user"
    UNAVAILABLE = "unavailable"


class TokenRefused(Refused):
    """Refuses a token. The message never quotes the token, or a claim that is not verified."""

    def __init__(self, verdict: Verdict, message: str) -> None:
        kind = ErrorCode.UNAVAILABLE if verdict is Verdict.UNAVAILABLE else ErrorCode.DENIED
        super().__init__(Refusal(kind=kind, message=message))
        self.verdict = verdict


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedToken:
    """What is kept of a token once it is verified.

    Attributes:
        signer: the fingerprint of the key that signed it.
    """

    user: str
    expires_us: int
    signer: str

    def left_ms(self, now_us: int) -> float:
        """Return the time until the token expires, which is not positive once it has."""
        return (self.expires_us - now_us) / 1000

    def is_valid(self, now_us: int, signers: Container[str]) -> bool:
        """[C302] Return whether a session may go on, given the keys that the issuer publishes."""
        return now_us < self.expires_us and self.signer in signers

    def renews(self, earlier: VerifiedToken) -> bool:
        """[C302] Return whether this token may take over a session that began with ``earlier``."""
        return self.user == earlier.user and self.expires_us >= earlier.expires_us


def user_of(rules: Rules, token: VerifiedToken) -> Who:
    """[C301] Return the existing user whom a token names. Raises: TokenRefused."""
    if token.user.partition(":")[0] == CLUSTER_USER:
        text = f"the token names {CLUSTER_USER}, which is reserved: use another account"
        raise TokenRefused(Verdict.UNKNOWN_USER, text)
    if token.user not in rules.users:
        text = (
            f"the token is valid, but there is no user {token.user[:200]!r}: add that user with "
            "`woodpecker user add USER --no-key`"
        )
        raise TokenRefused(Verdict.UNKNOWN_USER, text)
    return Who(user=token.user)


def are_keys_usable(age_ms: float) -> bool:
    """[C303] Return whether keys that were fetched this long ago may still admit a token."""
    return age_ms < KEYS_MAX_AGE_MS
