"""The rules for logins with OAuth tokens: whom a token stands for, and for how long. Pure."""

import math
import shlex
from collections.abc import Container
from enum import StrEnum
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.streaming.core.access.names import CLUSTER_USER, GROUP, ISSUER_MARK, check_user_name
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


class TokenVerdict(StrEnum):
    """The result of checking a token, as the metrics name it."""

    ACCEPTED = "accepted"
    EXPIRED = "expired"
    INVALID = "invalid"
    UNKNOWN_USER = "unknown_user"
    UNAVAILABLE = "unavailable"


class TokenRefused(Refused):
    """Refuses a token. The message never quotes the token, or a claim that is not verified."""

    def __init__(self, verdict: TokenVerdict, message: str) -> None:
        kind = ErrorCode.UNAVAILABLE if verdict is TokenVerdict.UNAVAILABLE else ErrorCode.DENIED
        super().__init__(Refusal(kind=kind, message=message))
        self.verdict = verdict


def invalid(why: str) -> TokenRefused:
    """Return the refusal of a token that will never be accepted."""
    return TokenRefused(TokenVerdict.INVALID, f"the token is refused: {why}")


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedToken:
    """What is kept of a token once it is verified.

    Attributes:
        user, groups: their names here, which show the issuer unless it is ``oauth_issuer``.
        signer: the fingerprint of the key that signed it.
        issuer: the label of its issuer.
        missing_groups: says which claim with groups it lacks, or is "".
    """

    user: str
    expires_us: int
    signer: str
    issuer: str = ""
    groups: frozenset[str] = frozenset()
    missing_groups: str = ""

    def left_ms(self, now_us: int) -> float:
        """Return the time until the token expires, which is not positive once it has."""
        return (self.expires_us - now_us) / 1000

    def is_valid(self, now_us: int, signers: Container[str]) -> bool:
        """[C302] Return whether a session may go on, given the keys that the issuer publishes."""
        return now_us < self.expires_us and self.signer in signers

    def renews(self, earlier: VerifiedToken) -> bool:
        """[C302] Return whether this token may take over a session that began with ``earlier``."""
        return self.user == earlier.user and self.expires_us >= earlier.expires_us


class Roster:
    """Decides whom one version of the rules admits, without visiting all of them for each call."""

    def __init__(self, rules: Rules) -> None:
        self.rules = rules
        allowed = (acl.group for acl in rules.acls if acl.group and not acl.is_deny)
        # Open rules let every caller do everything.
        self._groups = frozenset(() if rules.is_open else (*rules.groups, *allowed))
        self._heads = {name.partition(":")[0] for name in rules.users}

    def user_of(self, token: VerifiedToken) -> Who:
        """Return the caller whom a token names. Raises: TokenRefused."""
        who = Who(user=token.user, groups=token.groups)
        if problem := self.problem(who):
            if token.missing_groups:
                problem = f"the token {token.missing_groups}; otherwise {problem}"
            raise TokenRefused(TokenVerdict.UNKNOWN_USER, problem)
        return who

    def problem(self, who: Who) -> str:
        """[C301] Return "" for a stored user and for a member of a group that may do something."""
        name = who.user
        if name.partition(":")[0] == CLUSTER_USER:
            return f"the token names {CLUSTER_USER}, which is reserved: use another account"
        if name in self.rules.users:
            return ""
        unknown = f"the token is valid, but there is no user {name[:200]!r}"
        add = "add that user with `woodpecker user add USER --no-key`"
        if not who.groups:
            return f"{unknown}: {add}"
        if self._groups.isdisjoint(who.groups):
            grant = shlex.join(["woodpecker", "user", "grant", GROUP + min(who.groups)])
            return (
                f"{unknown}, and none of its groups has a permission: give one as "
                f"in `{grant} read CHANNEL`, or {add}"
            )
        try:
            check_user_name(name)
        except InvalidRequest as error:
            return f"the token is valid, but its user cannot log in: {error}; choose another claim"
        # Users "a" and "a:b" could fence each other's producers, which are stored as USER:PRODUCER.
        if not name.startswith(ISSUER_MARK) and (":" in name or name in self._heads):
            return (
                f"{unknown}, and a group cannot admit a name that has a colon, or that a user's name "
                "continues with one: choose another claim, or move the issuer to oauth_issuers"
            )
        return ""


def are_keys_usable(age_ms: float) -> bool:
    """[C303] Return whether keys that were fetched this long ago may still admit a token."""
    return age_ms < KEYS_MAX_AGE_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptKeys:
    """The record of an issuer's public keys, for a process that starts while it is unreachable."""

    issuer: str
    keys: tuple[dict[str, Any], ...]
    fetched_us: int

    def age_ms(self, now_us: int) -> float:
        """[C332] Return the age of the keys, which is infinite if a wrong clock has dated them."""
        age_ms = (now_us - self.fetched_us) / 1000
        return max(age_ms, 0.0) if age_ms >= -CLOCK_SKEW_S * 1000 else math.inf


def keys_to_keep(kept: KeptKeys | None, ours: KeptKeys, now_us: int) -> KeptKeys:
    """[C332] Choose the newer keys. Unchanged ones get a new time only rarely, to save writes."""
    if kept is None:
        return ours
    newer_by_ms = kept.age_ms(now_us) - ours.age_ms(now_us)
    return ours if newer_by_ms > (REFRESH_MS if kept.keys == ours.keys else 0) else kept
