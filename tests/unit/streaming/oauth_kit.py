"""An issuer in memory, and the tokens that it or a forger makes."""

import hmac
import json
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from joserfc import jwk, jws

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.keyring import Keyring
from woodpecker.errors import Unavailable
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.auth.issuer import IssuerSettings
from woodpecker.streaming.auth.verifier import TokenVerifier
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.refusals import ErrorCode, Refused

SETTINGS = IssuerSettings(name="https://issuer.invalid", audiences=("woodpecker", "kafka"))
PEOPLE = replace(SETTINGS, groups_claim="groups")
PODS = replace(PEOPLE, name="https://pods.invalid", label="pods")
RULES = users.with_user(
    users.with_user(Rules(), "ann", grants=[users.make_grant("operate")]), "CN=bob,O=shop"
)


class Issuer:
    """Signs with its newest key."""

    def __init__(self, runtime=None, settings=SETTINGS):
        self.settings = settings
        self.runtime = runtime or SystemRuntime()
        self.keys = []
        self.fetches = 0
        self.is_down = False
        self.rotate()

    def rotate(self):
        self.keys.append(jwk.ECKey.generate_key("P-256", auto_kid=True))

    async def fetch(self):
        self.fetches += 1
        if self.is_down:
            raise Unavailable("connection refused")
        return [key.as_dict(private=False) for key in self.keys]

    def token(self, lifetime_s=600, header=(), **changes):
        """A claim or a field of the header that is None is left out."""
        expiry = self.runtime.now_us() / 1e6 + lifetime_s
        claims = {"iss": self.settings.name, "aud": "woodpecker", "sub": "ann", "exp": expiry}
        claims |= changes
        header = {"alg": "ES256", "kid": self.keys[-1].kid, **dict(header)}
        return signed(_present(header), _present(claims), self.keys[-1])

    @asynccontextmanager
    async def authorizer(self, rules=RULES, settings=None, *, others=(), records=None):
        by_settings = {settings or self.settings: self} | {one.settings: one for one in others}
        verifier = TokenVerifier(
            list(by_settings), self.runtime, lambda one: by_settings[one].fetch(), records
        )
        verifier.start()
        try:
            yield Authorizer(Keyring(), self.runtime, rules, verifier)
        finally:
            await verifier.close()


async def refusal(authorizer, token, kind=ErrorCode.DENIED):
    with pytest.raises(Refused) as caught:
        await authorizer.oauth(token)
    assert caught.value.refusal.kind is kind
    assert len(token) < 20 or token[-20:] not in str(caught.value)
    return str(caught.value)


def _present(fields):
    return {name: value for name, value in fields.items() if value is not None}


def signed(header, claims, key):
    registry = jws.JWSRegistry(algorithms=[header["alg"]], strict_check_header=False)
    return jws.serialize_compact(header, json.dumps(claims), key, registry=registry)


def encoded(data):
    data = data if isinstance(data, bytes) else json.dumps(data).encode()
    return urlsafe_b64encode(data).decode().rstrip("=")


def forgeries(token, published):
    """Variants of a valid token that must be refused. ``published`` is the key that signed it."""
    head, body, signature = token.split(".")
    header, claims = (json.loads(urlsafe_b64decode(part + "==")) for part in (head, body))
    public = jwk.import_key(published)
    own = jwk.generate_key(public.key_type, "P-256" if public.key_type == "EC" else 2048)
    symmetric = f"{encoded(header | {'alg': 'HS256'})}.{body}"
    mac = hmac.digest(public.as_pem(), symmetric.encode(), "sha256")
    return {
        "unsigned": f"{encoded(header | {'alg': 'none'})}.{body}.",
        "signature removed": f"{head}.{body}.",
        "another key": signed(header, claims, own),
        "key in the header": signed(header | {"jwk": own.as_dict(private=False)}, claims, own),
        "HS256 with the public key": f"{symmetric}.{encoded(mac)}",
        "claims changed": f"{head}.{encoded(claims | {'exp': time.time() + 1e9})}.{signature}",
    }
