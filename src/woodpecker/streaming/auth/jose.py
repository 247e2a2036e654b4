"""Checks the signature and the claims of a JSON Web Token with joserfc, from the extra ``oauth``."""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from joserfc import jwk, jws, jwt
from joserfc.errors import ClaimError, JoseError

from woodpecker.streaming.auth.issuer import IssuerSettings
from woodpecker.streaming.core.access.claims import claim_at, groups_in, missing_groups, user_in
from woodpecker.streaming.core.access.names import ISSUER_MARK, qualified
from woodpecker.streaming.core.access.tokens import (
    ALGORITHMS,
    CLOCK_SKEW_S,
    TOKEN_MAX_CHARS,
    TokenRefused,
    TokenVerdict,
    VerifiedToken,
    invalid,
)

MOST_KEYS = 100
_RSA_MIN_CHARS = 342  # a modulus of 2,048 bits in base64
_NUMBERS = ("n", "e", "x", "y")
_LATEST_S = 1 << 36  # keeps an absurd expiry within the range of timers and of Kafka's fields
# On malformed input, the library also raises built-in errors.
_MALFORMED = (JoseError, ValueError, TypeError, LookupError, AttributeError, RecursionError)

Keys = Mapping[str, jwk.Key]
"""The issuer's public keys, by their fingerprints."""


class _Registry(jws.JWSRegistry):
    """Accepts the large headers of issuers that include their certificate."""

    max_header_length = TOKEN_MAX_CHARS


_REGISTRY = _Registry(algorithms=ALGORITHMS, strict_check_header=False)


def signing_keys(published: Iterable[dict[str, Any]]) -> tuple[Keys, list[str]]:
    """Return the keys that can verify a token, and why each other key for signatures cannot."""
    found: dict[str, jwk.Key] = {}
    dropped = []
    for data in published:
        if data.get("use", "sig") != "sig":
            continue
        try:
            key = _strong_key(data)
            if len(found) >= MOST_KEYS:
                raise ValueError(f"only {MOST_KEYS} keys are used")
            found[f"{key.thumbprint()} {key.kid} {key.alg}"] = key
        except _MALFORMED as error:
            dropped.append(f"{str(data.get('kid'))[:100]!r} ({str(error)[:100]!r})")
    return found, dropped


def _strong_key(data: dict[str, Any]) -> jwk.Key:
    # Some issuers pad their numbers, which the standard forbids.
    data = data | {name: data[name].rstrip("=") for name in _NUMBERS if name in data}
    if data.get("kty") not in ("EC", "OKP", "RSA"):
        raise ValueError("its type is not RSA, EC or OKP")
    if data["kty"] == "RSA" and len(data.get("n", "")) < _RSA_MIN_CHARS:
        raise ValueError("it has fewer than 2,048 bits")
    return jwk.import_key(data)


def readings(text: str, issuers: Sequence[IssuerSettings], now_us: int) -> list[UnverifiedToken]:
    """Read a token once for each issuer that accepts its claims. Raises: TokenRefused: none does."""
    signed, claims = _parsed(text)
    named = [candidate for candidate in issuers if candidate.name == claims.get("iss")]
    if not named:
        names = dict.fromkeys(candidate.name for candidate in issuers)
        raise invalid(f"it is not from the issuer {' or '.join(names)}")
    audiences = dict.fromkeys(audience for candidate in named for audience in candidate.audiences)
    found, refusal = [], invalid(f"it is not meant for the audience {' or '.join(audiences)}")
    for issuer in named:
        try:
            found.append(UnverifiedToken(signed, claims, issuer, now_us))
        except _OtherAudience:
            continue
        except TokenRefused as error:
            refusal = error
    if not found:
        raise refusal
    return found


def _parsed(text: str) -> tuple[jws.CompactSignature, dict[str, Any]]:
    if len(text) > TOKEN_MAX_CHARS:
        raise invalid(f"it is longer than {TOKEN_MAX_CHARS} characters")
    try:
        signed = jws.extract_compact(text.encode(), registry=_REGISTRY)
        header, claims = signed.headers(), json.loads(signed.payload)
        _REGISTRY.check_header(header)
        if not isinstance(claims, dict):
            raise TypeError
    except _MALFORMED:
        raise invalid("it is not a signed JSON Web Token") from None
    if header["alg"] not in ALGORITHMS:
        raise invalid(f"it must be signed with one of {', '.join(ALGORITHMS)}")
    return signed, claims


class _OtherAudience(Exception):
    """A token has none of an issuer's audiences, but may suit another one with the same ``iss``."""


class UnverifiedToken:
    """A token whose claims are acceptable, and whose signature is yet to be checked.

    The claims come first, so that an expired or foreign token causes no request to an issuer.

    Attributes:
        issuer: the issuer that it claims to be from. Only that issuer's keys may verify it.
    """

    def __init__(
        self,
        signed: jws.CompactSignature,
        claims: dict[str, Any],
        issuer: IssuerSettings,
        now_us: int,
    ) -> None:
        self.issuer = issuer
        self._signed = signed
        self._key_id = signed.headers().get("kid")
        self._expires_us = _check_claims(claims, issuer, now_us)
        self._user = qualified(issuer.label, user_in(claims, issuer.user_claim))
        if not self._user:
            raise invalid(f"its user begins with {ISSUER_MARK}, which marks those of other issuers")
        self._groups = groups_in(claims, issuer.groups_claim, issuer.label)
        self._missing_groups = missing_groups(claims, issuer.groups_claim)

    def verify(self, keys: Keys) -> VerifiedToken | None:
        """[C300] Return the verified token, or None if none of these keys has signed it."""
        for signer, key in keys.items():
            with suppress(*_MALFORMED):
                is_named = self._key_id in (None, key.kid)
                if is_named and jws.validate_compact(self._signed, key, registry=_REGISTRY):
                    return VerifiedToken(
                        issuer=self.issuer.label,
                        user=self._user,
                        groups=self._groups,
                        missing_groups=self._missing_groups,
                        expires_us=self._expires_us,
                        signer=signer,
                    )
        return None

    def refusal(self, keys: Keys) -> TokenRefused:
        """Say why ``verify`` has failed with these keys."""
        if self._key_id is not None and any(key.kid == self._key_id for key in keys.values()):
            return invalid("its signature is wrong")
        return invalid(
            f"it is signed with no key that {self.issuer.name} publishes, or an unusable one"
        )


def _check_claims(claims: dict[str, Any], issuer: IssuerSettings, now_us: int) -> int:
    """Return when the token expires. Raises: TokenRefused, _OtherAudience."""
    expected = jwt.JWTClaimsRegistry(
        now=now_us // 1_000_000,
        leeway=CLOCK_SKEW_S,
        aud={"essential": True, "values": list(issuer.audiences)},
        exp={"essential": True},
    )
    expires_s = claims.get("exp")
    # The library would add its leeway to the expiry too.
    if isinstance(expires_s, int | float) and expires_s * 1_000_000 <= now_us:
        raise TokenRefused(TokenVerdict.EXPIRED, "the token has expired: get a new one")
    try:
        expected.validate(claims | {"aud": claim_at(claims, issuer.audience_claim)})
    except _MALFORMED as error:
        early = "it is not valid yet; compare the clocks of the issuer and this server"
        reasons = {
            "exp": "it has no valid expiry",
            "nbf": early,
            "iat": early,
        }
        claim = error.claim if isinstance(error, ClaimError) else ""
        if claim == "aud":
            raise _OtherAudience from None
        raise invalid(reasons.get(claim, "its claims are missing or malformed")) from None
    return int(min(claims["exp"], _LATEST_S) * 1_000_000)
