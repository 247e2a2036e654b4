"""SCRAM (RFC 5802, RFC 7677): both sides prove that they know a key, and neither sends it. Pure.

client            server
n,,n=USER,r=A
                  r=AB,s=SALT,i=4096
c=biws,r=AB,p=P
                  v=V

What a server stores of a key lets it check proofs and give its own; whoever steals that cannot log in with it.
Kafka's clients speak the same. Both sides can make one more secret of an exchange, which nobody who listens or
stands between them can: ``session_key``.
"""

from __future__ import annotations

import hmac
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import pbkdf2_hmac
from hashlib import sha256 as _sha256
from hashlib import sha512 as _sha512

HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
ITERATIONS = 4096  # what Kafka's clients ask for at least; our keys are random, so more would protect nothing
LONGEST_MESSAGE = 2048
_HEADER = "n,,"  # no channel binding
_MAKERS = {"sha256": _sha256, "sha512": _sha512}


class ScramError(Exception):
    """The other side does not know the key, or does not speak SCRAM."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredKey:
    """What is kept of a key under one hash."""

    stored: bytes
    server: bytes = field(repr=False)


def salted(key: bytes, salt: bytes, hash_name: str, iterations: int = ITERATIONS) -> bytes:
    """What both sides derive the rest from."""
    return pbkdf2_hmac(hash_name, key, salt, iterations)


def stored_of(salted_key: bytes, hash_name: str) -> StoredKey:
    """What a server keeps."""
    client = hmac.digest(salted_key, b"Client Key", hash_name)
    return StoredKey(
        stored=_MAKERS[hash_name](client).digest(),
        server=hmac.digest(salted_key, b"Server Key", hash_name),
    )


def session_key(server_key: bytes, auth: bytes, hash_name: str) -> bytes:
    """A secret of this exchange alone."""
    return hmac.digest(server_key, b"woodpecker session" + auth, hash_name)


# ------------------------------------------------------------------------------------------ client


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientStart:
    """A client's first message was sent."""

    user: str
    nonce: str

    @property
    def text(self) -> str:
        """The message."""
        return f"{_HEADER}{self._bare}"

    @property
    def _bare(self) -> str:
        return f"n={_escaped(self.user)},r={self.nonce}"

    def answer(self, first: str, key: bytes, hash_name: str = "sha256") -> ClientFinal:
        """To the server's first message. Raises: ScramError: it is none."""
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
    """A client's last message, and what it knows then."""

    text: str
    signature: bytes = field(repr=False)
    session_key: bytes = field(repr=False)

    def check(self, final: str) -> None:
        """The server's last message. Raises: ScramError: it does not know the key."""
        if not hmac.compare_digest(_decoded(_parts(final, "v")["v"]), self.signature):
            raise ScramError("the server could not prove that it knows the key")


# ------------------------------------------------------------------------------------------ server


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStart:
    """A client's first message has come."""

    user: str
    nonce: str
    bare: str
    header: str = _HEADER


def begin(text: str) -> ServerStart:
    """Read a client's first message. Raises: ScramError: it is none, or binds a channel."""
    if text[:1] not in ("n", "y") or len(text) > LONGEST_MESSAGE:
        raise ScramError("a SCRAM login with channel binding, which is not supported")
    flag, acting_as, bare = [*text.split(",", 2), "", ""][:3]
    found = _parts(bare, "n", "r")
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
        """The client's last message, by any of ``keys``. Raises: ScramError: it knows none of them."""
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
    """What a server answers; ``nonce``: new, random, printable without commas."""
    text = f"r={start.nonce}{nonce},s={b64encode(salt).decode()},i={iterations}"
    return Challenge(start=start, text=text, nonce=nonce)


@dataclass(frozen=True, slots=True, kw_only=True)
class Proven:
    """The client knows the key; the server's last message proves that it does, too."""

    text: str
    session_key: bytes = field(repr=False)


# ------------------------------------------------------------------------------------------ inside


def _parts(text: str, *names: str) -> Mapping[str, str]:
    """``a=1,b=2`` by name; more may follow. Raises: ScramError: one is missing."""
    if len(text) > LONGEST_MESSAGE:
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
    except (Base64Error, ValueError):
        raise ScramError("part of a SCRAM message is not valid base64") from None


def _escaped(user: str) -> str:
    return user.replace("=", "=3D").replace(",", "=2C")


def _xor(one: bytes, other: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(one, other, strict=True))
