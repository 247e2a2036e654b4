"""Checks the signature and the claims of a JSON Web Token with joserfc, from the extra ``oauth``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from joserfc import jwk, jws, jwt
from joserfc.errors import ClaimError, JoseError

from woodpecker.streaming.auth.issuer import IssuerSettings
from woodpecker.streaming.core.access.tokens import (
    ALGORITHMS,
    CLOCK_SKEW_S,
    TOKEN_MAX_CHARS,
    TokenRefused,
    Verdict,
    VerifiedToken,
)

MOST_KEYS = 100
_RSA_MIN_CHARS = 342  # a modulus of 2,048 bits in base64
_LATEST_S = 1 << 36  # keeps an absurd expiry within the range of timers and of Kafka's fields
# On malformed input, the library also raises built-in errors.
_MALFORMED = (JoseError, ValueError, TypeError, LookupError, AttributeError, RecursionError)

Keys = Mapping[str, jwk.Key]
"""The issuer's public keys, by their fingerprints."""


class _Registry(jws.JWSRegistry):
    """Accepts the large headers of issuers that include their certificate."""

    max_header_length = TOKEN_MAX_CHARS


_REGISTRY = _Registry(algorithms=ALGORITHMS, strict_check_header=False)


def signing_keys(published: Iterable[dict[str, Any]]) -> Keys:
    """Return the keys that can verify a token. An issuer may also publish keys of other kinds."""
    found: dict[str, jwk.Key] = {}
    for data in published:
        with suppress(*_MALFORMED):
            is_strong = data["kty"] in ("EC", "OKP") or (
                data["kty"] == "RSA" and len(data["n"]) >= _RSA_MIN_CHARS
            )
            if is_strong and data.get("use", "sig") == "sig" and len(found) < MOST_KEYS:
                key = jwk.import_key(data)
                found[f"{key.thumbprint()} {key.kid} {key.alg}"] = key
    return found


class UnverifiedToken:
    """A token whose claims are acceptable, and whose signature is yet to be checked.

    The claims come first, so that an expired or foreign token causes no request to the issuer.

    Raises: TokenRefused.
    """

    def __init__(self, text: str, issuer: IssuerSettings, now_us: int) -> None:
        if len(text) > TOKEN_MAX_CHARS:
            raise _invalid(f"it is longer than {TOKEN_MAX_CHARS} characters")
        try:
            self._signed = jws.extract_compact(text.encode(), registry=_REGISTRY)
            header, claims = self._signed.headers(), json.loads(self._signed.payload)
            _REGISTRY.check_header(header)
            if not isinstance(claims, dict):
                raise TypeError
        except _MALFORMED:
            raise _invalid("it is not a signed JSON Web Token") from None
        if header["alg"] not in ALGORITHMS:
            raise _invalid(f"it must be signed with one of {', '.join(ALGORITHMS)}")
        self._key_id = header.get("kid")
        self._expires_us = _check_claims(claims, issuer, now_us)
        self._user = claims.get(issuer.user_claim)
        if not isinstance(self._user, str) or not self._user:
            raise _invalid(f"it has no claim {issuer.user_claim} that names a user")

    def verify(self, keys: Keys) -> VerifiedToken | None:
        """[C300] Return the verified token, or None if its key may be one that is missing here.

        Raises: TokenRefused.
        """
        named = {signer: key for signer, key in keys.items() if self._key_id in (None, key.kid)}
        for signer, key in named.items():
            with suppress(*_MALFORMED):
                if jws.validate_compact(self._signed, key, registry=_REGISTRY):
                    user = str(self._user)
                    return VerifiedToken(user=user, expires_us=self._expires_us, signer=signer)
        if named and self._key_id is not None:
            raise _invalid("its signature is wrong")
        return None


def _check_claims(claims: dict[str, Any], issuer: IssuerSettings, now_us: int) -> int:
    """Return when the token expires. Raises: TokenRefused."""
    expected = jwt.JWTClaimsRegistry(
        now=now_us // 1_000_000,
        leeway=CLOCK_SKEW_S,
        iss={"essential": True, "value": issuer.name},
        aud={"essential": True, "values": list(issuer.audiences)},
        exp={"essential": True},
    )
    expires_s = claims.get("exp")
    # The library would add its leeway to the expiry too.
    if isinstance(expires_s, int | float) and expires_s * 1_000_000 <= now_us:
        raise TokenRefused(Verdict.EXPIRED, "the token has expired: get a new one")
    try:
        expected.validate(claims)
    except _MALFORMED as error:
        early = "it is not valid yet; compare the clocks of the issuer and this server"
        reasons = {
            "iss": f"it is not from the issuer {issuer.name}",
            "aud": f"it is not meant for the audience {' or '.join(issuer.audiences)}",
            "exp": "it has no valid expiry",
            "nbf": early,
            "iat": early,
        }
        claim = error.claim if isinstance(error, ClaimError) else ""
        raise _invalid(reasons.get(claim, "its claims are missing or malformed")) from None
    return int(min(claims["exp"], _LATEST_S) * 1_000_000)


def _invalid(why: str) -> TokenRefused:
    return TokenRefused(Verdict.INVALID, f"the token is refused: {why}")
