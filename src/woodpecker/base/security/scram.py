"""SCRAM (RFC 5802, RFC 7677): both sides prove that they know a key, and neither sends it. Pure.

client            server
n,,n=USER,r=A
                  r=AB,s=SALT,i=4096
c=biws,r=AB,p=P
                  v=V

The stored form of a key lets a server check proofs and give its own, but is not enough to log in.
Kafka's clients use the same protocol. Both sides can also derive ``session_key`` from an exchange,
which an eavesdropper or a man in the middle cannot.
"""

import hmac
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Mapping, Sequence
from dataclasses import field
from hashlib import pbkdf2_hmac
from hashlib import sha256 as _sha256
from hashlib import sha512 as _sha512

from woodpecker.base.lazy_dataclasses import dataclass

HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
# The minimum that Kafka's clients accept. Our keys are random, so more would add no protection.
ITERATIONS = 4096
LONGEST_MESSAGE = 2048
_HEADER = "n,,"  # no channel binding
_MAKERS = {"sha256": _sha256, "sha512": _sha512}


class ScramError(Exception):
    """The other side does not know the key, or does not speak SCRAM."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredKey:
    """The stored form of a key for one hash function."""

    stored: bytes
    server: bytes = field(repr=False)


def salted(key: bytes, salt: bytes, hash_name: str, iterations: int = ITERATIONS) -> bytes:
    """Return the salted key, from which both sides derive the other keys."""
    return pbkdf2_hmac(hash_name, key, salt, iterations)


def stored_of(salted_key: bytes, hash_name: str) -> StoredKey:
    """Derive the form of a key that a server stores."""
    client = hmac.digest(salted_key, b"Client Key", hash_name)
    return StoredKey(
        stored=_MAKERS[hash_name](client).digest(),
        server=hmac.digest(salted_key, b"Server Key", hash_name),
    )


def session_key(server_key: bytes, auth: bytes, hash_name: str) -> bytes:
    """Derive a secret that is unique to this exchange."""
    return hmac.digest(server_key, b"woodpecker session" + auth, hash_name)


# ------------------------------------------------------------------------------------------ client


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientStart:
    """A client's state after its first message."""

    user: str
    nonce: str

    @property
    def text(self) -> str:
        """The client's first message."""
        return f"{_HEADER}{self._bare}"

    @property
    def _bare(self) -> str:
        return f"n={_escaped(self.user)},r={self.nonce}"

    def answer(self, first: str, key: bytes, hash_name: str = "sha256") -> ClientFinal:
        """Answer the server's first message. Raises: ScramError: it is invalid."""
        found = _parts(first, "r", "s", "i")
        if not found["r"].startswith(self.nonce) or found["r"] == self.nonce:
            raise ScramError("the server's nonce does not start with the client's nonce")
        salt, count = _decoded(found["s"]), found["i"]
        if not count.isascii() or not count.isdigit() or not 1 <= int(count) <= 1_000_000:
            raise ScramError(f"the server asks for {count[:20]!r} iterations")
        salted_key = salted(key, salt, hash_name, int(count))
        without = f"c={b64encode(_HEADER.encode()).decode()},r={found['r']}"
        auth = f"{self._bare},{first},{without}".encode()
        client = hmac.digest(salted_key, b"Client Key", hash_name)
        kept = stored_of(salted_key, hash_name)
        proof = _xor(client, hmac.digest(kept.stored, auth, hash_name))
        return ClientFinal(
            text=f"{without},p={b64encode(proof).decode()}",
            signature=hmac.digest(kept.server, auth, hash_name),
            session_key=session_key(kept.server, auth, hash_name),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientFinal:
    """A client's final message, with the expected server signature and the session key."""

    text: str
    signature: bytes = field(repr=False)
    session_key: bytes = field(repr=False)

    def check(self, final: str) -> None:
        """Verify the server's final message. Raises: ScramError: it does not know the key."""
        if not hmac.compare_digest(_decoded(_parts(final, "v")["v"]), self.signature):
            raise ScramError("the server could not prove that it knows the key")


# ------------------------------------------------------------------------------------------ server


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStart:
    """A client's first message, as parsed by the server."""

    user: str
    nonce: str
    bare: str
    header: str = _HEADER


def begin(text: str, max_chars: int = LONGEST_MESSAGE) -> ServerStart:
    """Parse a client's first message. Raises: ScramError: it is invalid or uses channel binding."""
    if text[:1] not in ("n", "y") or len(text) > max_chars:
        raise ScramError("a SCRAM login with channel binding, which is not supported")
    flag, acting_as, bare = [*text.split(",", 2), "", ""][:3]
    found = _parts(bare, "n", "r", max_chars=max_chars)
    if flag not in ("n", "y") or acting_as not in ("", f"a={found['n']}"):
        raise ScramError("a SCRAM login on behalf of another user, which is not supported")
    user = found["n"].replace("=2C", ",").replace("=3D", "=")
    return ServerStart(user=user, nonce=found["r"], bare=bare, header=f"{flag},{acting_as},")


@dataclass(frozen=True, slots=True, kw_only=True)
class Challenge:
    """What a server has answered to a client's first message."""

    start: ServerStart
    text: str
    nonce: str  # the server's part

    def check(self, final: str, keys: Sequence[StoredKey], hash_name: str) -> Proven:
        """Verify the client's final message against ``keys``. Raises: ScramError: none matches."""
        found = _parts(final, "c", "r", "p")
        without, _, _ = final.rpartition(",p=")
        if _decoded(found["c"]) not in (b"n,,", b"y,,", self.start.header.encode()):
            raise ScramError("the SCRAM message changed its channel binding")
        # librdkafka before 2.6.1 repeats its own nonce before the server's
        if not found["r"].startswith(self.start.nonce) or not found["r"].endswith(self.nonce):
            raise ScramError("the nonce is not that of this login")
        auth = f"{self.start.bare},{self.text},{without}".encode()
        proof = _decoded(found["p"])
        for key in keys:
            signature = hmac.digest(key.stored, auth, hash_name)
            if len(proof) != len(signature):
                break
            shown = _MAKERS[hash_name](_xor(proof, signature)).digest()
            if hmac.compare_digest(shown, key.stored):
                told = hmac.digest(key.server, auth, hash_name)
                return Proven(
                    text=f"v={b64encode(told).decode()}",
                    session_key=session_key(key.server, auth, hash_name),
                )
        raise ScramError("the key is wrong")


def challenge(
    start: ServerStart, salt: bytes, nonce: str, iterations: int = ITERATIONS
) -> Challenge:
    """Build the server's challenge. ``nonce`` must be new, random, printable and without commas."""
    text = f"r={start.nonce}{nonce},s={b64encode(salt).decode()},i={iterations}"
    return Challenge(start=start, text=text, nonce=nonce)


@dataclass(frozen=True, slots=True, kw_only=True)
class Proven:
    """The client knows the key; the server's last message proves that it does, too."""

    text: str
    session_key: bytes = field(repr=False)


# ------------------------------------------------------------------------------------------ inside


def _parts(text: str, *names: str, max_chars: int = LONGEST_MESSAGE) -> Mapping[str, str]:
    """Parse ``a=1,b=2``, allowing extra attributes.

    Raises: ScramError: a required one is missing.
    """
    if len(text) > max_chars:
        raise ScramError("a SCRAM message that is too long")
    found = {part[0]: part[2:] for part in text.split(",") if part[1:2] == "="}
    if "e" in found and "e" not in names:
        raise ScramError(f"the server refuses: {found['e']}")
    if any(not found.get(name) for name in names):
        raise ScramError("not a SCRAM message, or a part of it is missing")
    return found


def _decoded(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except Base64Error, ValueError:
        raise ScramError("part of a SCRAM message is not valid base64") from None


def _escaped(user: str) -> str:
    return user.replace("=", "=3D").replace(",", "=2C")


def _xor(first: bytes, other: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(first, other, strict=True))
