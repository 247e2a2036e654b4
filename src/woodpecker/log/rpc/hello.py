"""The pure handshake, which agrees on a version and proves that both sides know the secret.

The node sends Challenge, the client Hello, and the node Welcome or ``RefusedReply``. Each side
computes its proof over both nonces and its own label, so a proof cannot be reflected or replayed.
This keeps out peers without the secret. Only TLS protects against reading or changing the traffic.

While the secret is being rotated, both the old and the new one are valid. A client that knows both
sends both proofs, and each side accepts either.
"""

import hmac
from collections.abc import Sequence
from typing import Final

from woodpecker.errors import InvalidRequest
from woodpecker.log.formats.messages import WIRE_VERSION, Challenge, Hello, Welcome

LOWEST_VERSION: Final = 1
VERSIONS: Final = (LOWEST_VERSION, WIRE_VERSION)
NONCE_BYTES: Final = 32
MOST: Final = 4  # the most proofs with older secrets that are checked
MAX_HELLO_BYTES: Final = 16 << 10  # the message size limit until the peer is authenticated


def challenge(secrets: Sequence[bytes], nonce: bytes) -> Challenge:
    """Build the node's first message.

    ``secrets`` are the valid ones, newest first. If there are none, no proof is required.
    """
    return Challenge(versions=VERSIONS, auth="secret" if secrets else "none", nonce=nonce)


def answer(asked: Challenge, secrets: Sequence[bytes], nonce: bytes, client: str) -> Hello:
    """Build the client's response to a challenge.

    Raises: InvalidRequest: there is no common version, or only one side has a secret.
    """
    lowest, highest = asked.versions
    version = min(highest, WIRE_VERSION)
    if version < max(lowest, LOWEST_VERSION):
        raise InvalidRequest(
            f"the node speaks wire versions {lowest} to {highest}, this client {LOWEST_VERSION} to "
            f"{WIRE_VERSION}: upgrade the older of the two"
        )
    if asked.auth not in ("none", "secret"):
        raise InvalidRequest(f"the node asks for credentials of an unknown kind ({asked.auth!r})")
    if asked.auth == "secret" and not secrets:
        raise InvalidRequest(
            "the node asks for the shared secret of its cluster: give secret_file= or "
            "WOODPECKER_SECRET. If the node was given none, name its bucket or directory as the "
            "store, where `woodpecker cluster secret` also finds that secret"
        )
    if asked.auth == "none" and secrets:
        raise InvalidRequest(
            "the node asks for no secret although one is given here: it is another cluster's, or its "
            "own secret was not configured"
        )
    if len(asked.nonce) != NONCE_BYTES:
        raise InvalidRequest(f"the node sent a nonce of {len(asked.nonce)} bytes")
    proofs = [_proof(secret, b"client", asked.nonce, nonce) for secret in secrets]
    first = proofs[0] if proofs else b""
    return Hello(version=version, client=client, nonce=nonce, proof=first, others=proofs[1:])


def check_hello(said: Hello, asked: Challenge, secrets: Sequence[bytes]) -> bytes:
    """Verify a client's Hello, and return the secret that both know. Raises: InvalidRequest."""
    if not LOWEST_VERSION <= said.version <= WIRE_VERSION:
        raise InvalidRequest(
            f"wire version {said.version} is not spoken here: {LOWEST_VERSION} to {WIRE_VERSION}"
        )
    if len(said.nonce) != NONCE_BYTES:
        raise InvalidRequest(f"a nonce of {len(said.nonce)} bytes instead of {NONCE_BYTES}")
    if not secrets:
        return b""
    for secret in secrets:
        right = _proof(secret, b"client", asked.nonce, said.nonce)
        if any(hmac.compare_digest(shown, right) for shown in (said.proof, *said.others[:MOST])):
            return secret
    raise InvalidRequest("the shared secret does not match this cluster's")


def welcome(
    who: Welcome, said: Hello, asked: Challenge, secret: bytes, max_payload_bytes: int
) -> Welcome:
    """Build the node's reply, with its identity, its proof and its payload limit."""
    return Welcome(
        node=who.node,
        incarnation=who.incarnation,
        store_id=who.store_id,
        storage_url=who.storage_url,
        metadata_url=who.metadata_url,
        zone=who.zone,
        proof=_proof(secret, b"node", said.nonce, asked.nonce) if secret else b"",
        max_payload_bytes=max_payload_bytes,
    )


def check_welcome(told: Welcome, said: Hello, asked: Challenge, secrets: Sequence[bytes]) -> None:
    """Verify the node's proof. Raises: InvalidRequest: the peer does not know the secret."""
    rights = [_proof(secret, b"node", said.nonce, asked.nonce) for secret in secrets]
    if rights and not any(hmac.compare_digest(told.proof, right) for right in rights):
        raise InvalidRequest(
            "the node could not prove that it knows the shared secret: it does not belong to this cluster"
        )


def _proof(secret: bytes, side: bytes, others: bytes, own: bytes) -> bytes:
    return hmac.digest(secret, side + others + own, "sha256")
