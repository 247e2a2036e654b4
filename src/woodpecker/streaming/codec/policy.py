"""The bytes of a policy in the coordinator's order to a leader. They are not stored."""

import msgspec

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.core.archive.records import Policy


def encode_policy(policy: Policy) -> bytes:
    """Return the payload of the order."""
    return msgspec.msgpack.encode(policy)


def decode_policy(payload: bytes) -> Policy:
    """Return the policy in an order. Raises: InvalidRequest."""
    try:
        return msgspec.msgpack.decode(payload, type=Policy)
    except msgspec.MsgspecError as error:
        raise InvalidRequest(f"the payload is not a valid policy: {error}") from error
