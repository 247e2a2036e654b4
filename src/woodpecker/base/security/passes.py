"""Request signatures, which prove that the caller knows a key without sending the key. Pure.

The header is ``Woodpecker USER/TIME/PROOF[/PROOF]``. Each proof is computed as in SCRAM
(``scram.py``) over the user, the time and the request path. The server verifies it against its
stored form of the key. An empty USER stands for a member of the cluster, whose key is the cluster's
secret. While a secret is being rotated, the header carries a proof for both the old and the new
one. USER is percent-encoded.

An eavesdropper can replay that one call for ``LIFE_MS``. Only TLS prevents this.
"""

import hmac
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Sequence
from dataclasses import field
from hashlib import sha256
from urllib.parse import quote, unquote

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.scram import StoredKey, salted, stored_of
from woodpecker.errors import InvalidRequest

SCHEME = "Woodpecker "
LIFE_MS = 300_000  # the tolerated clock skew
MOST_PROOFS = 4
KEY_PREFIX = "wpk_"  # lets people and secret scanners recognize a key
SALT_BYTES = 12
KEY_BYTES = 36  # includes the leading salt, which is the same in all keys of a user
_LONGEST = 2048
_HASH = "sha256"
# Versions that decode no names allow only these besides what `quote` leaves alone anyway.
_PLAIN = ":@+="
_SKEW = re.compile(r"the clocks differ by (\d{1,16}) s: the caller's is (ahead|behind)")


class BadPass(Exception):
    """Raised for a malformed signature header."""


# --------------------------------------------------------------------------------------------- keys


def key_text(random: bytes) -> str:
    """Format ``KEY_BYTES`` random bytes, which start with the user's salt, as a key."""
    assert len(random) == KEY_BYTES
    return KEY_PREFIX + urlsafe_b64encode(random).decode()


def salt_of(key: str) -> bytes:
    """Return the salt of a key. Raises: InvalidRequest: the text is not a key."""
    try:
        data = urlsafe_b64decode(key.removeprefix(KEY_PREFIX))
    except ValueError:
        data = b""
    if not key.startswith(KEY_PREFIX) or len(data) != KEY_BYTES:
        raise InvalidRequest(
            f"this is not a key: a key begins with {KEY_PREFIX} and has 52 characters"
        )
    return data[:SALT_BYTES]


@dataclass(frozen=True, slots=True, kw_only=True)
class SigningKey:
    """The user name and salted key with which requests are signed."""

    user: str = ""
    salted: bytes = field(repr=False)


def user_pass(credential: str) -> SigningKey:
    """Derive the signing key from ``USER:KEY``, as printed by ``woodpecker user add``.

    This takes about a millisecond. Raises: InvalidRequest.
    """
    user, colon, key = credential.strip().rpartition(":")
    if not colon or not user:
        raise InvalidRequest("a key is given with its user, as USER:KEY")
    return SigningKey(user=user, salted=salted(key.encode(), salt_of(key), _HASH))


def member_pass(secret: bytes) -> SigningKey:
    """Derive a cluster member's signing key from the cluster's secret."""
    return SigningKey(salted=hmac.digest(secret, b"woodpecker member", _HASH))


# ------------------------------------------------------------------------------------------ headers


def header(passes: Sequence[SigningKey], path: str, now_ms: int) -> str:
    """Build the header for one call. All ``passes`` must belong to the same user."""
    user = passes[0].user
    text = _text(user, now_ms, path)
    proofs = (urlsafe_b64encode(_proof(key, text)).decode() for key in passes[:MOST_PROOFS])
    return f"{SCHEME}{quote(user, safe=_PLAIN)}/{now_ms}/{'/'.join(proofs)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Shown:
    """A signature header that has been parsed but not yet verified."""

    user: str
    at_ms: int
    text: bytes
    proofs: tuple[bytes, ...]

    def is_timely(self, now_ms: int) -> bool:
        """Whether the header's time is within ``LIFE_MS`` of now."""
        return abs(now_ms - self.at_ms) <= LIFE_MS

    def fits(self, keys: Iterable[StoredKey]) -> StoredKey | None:
        """Return the key with which one of the proofs was made, or None."""
        for key in keys:
            signature = hmac.digest(key.stored, self.text, _HASH)
            for proof in self.proofs:
                client = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
                if hmac.compare_digest(sha256(client).digest(), key.stored):
                    return key
        return None


def read(value: str, path: str) -> Shown:
    """Parse a signature header. Raises: BadPass: it is malformed."""
    parts = value.removeprefix(SCHEME).split("/")
    if len(value) > _LONGEST or not 3 <= len(parts) <= 2 + MOST_PROOFS:
        raise BadPass("the header has an unknown format")
    encoded, at, *texts = parts
    user = unquote(encoded)
    if not at.isascii() or not at.isdigit() or len(at) > 16:
        raise BadPass("the header has no timestamp")
    try:
        proofs = tuple(urlsafe_b64decode(text) for text in texts)
    except ValueError:
        proofs = ()
    if not proofs or any(len(proof) != sha256().digest_size for proof in proofs):
        raise BadPass("the header's proof is incomplete")
    return Shown(user=user, at_ms=int(at), text=_text(user, int(at), path), proofs=proofs)


def skew_text(ahead_ms: int) -> str:
    """Return the refusal of a signature whose time is this far ahead of the server's."""
    side = "ahead of" if ahead_ms > 0 else "behind"
    return (
        f"the clocks differ by {abs(ahead_ms) / 1000:.0f} s: the caller's is {side} the server's. "
        "Correct the one that is wrong"
    )


def skew_ms_in(message: str) -> int | None:
    """Return the argument of a ``skew_text`` in this message. gRPC delivers only that text."""
    found = _SKEW.search(message)
    return None if found is None else int(found[1]) * (1000 if found[2] == "ahead" else -1000)


def stored_pass(given: SigningKey) -> StoredKey:
    """Return the stored key with which a server verifies proofs made with ``given``."""
    return stored_of(given.salted, _HASH)


def _text(user: str, at_ms: int, path: str) -> bytes:
    return f"woodpecker call/{user}/{at_ms}/{path}".encode()


def _proof(given: SigningKey, text: bytes) -> bytes:
    client = hmac.digest(given.salted, b"Client Key", _HASH)
    signature = hmac.digest(sha256(client).digest(), text, _HASH)
    return bytes(a ^ b for a, b in zip(client, signature, strict=True))
