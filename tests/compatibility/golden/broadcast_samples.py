"""What feature level 10 stores of broadcasts."""

from woodpecker.kafka.backend.native import batch_of
from woodpecker.streaming.codec.broadcast_origin import origin_in, with_origin
from woodpecker.streaming.core.broadcast_origin import BroadcastOrigin
from woodpecker.streaming.core.records import BroadcastExpiry, BroadcastOptions, BroadcastRecord
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.unpacking import Unpacker

BARRIER = BroadcastRecord(
    id=7,
    key="ann:schema-2",
    targets=(("rows", 4), ("rows:2", 6), ("other", 9)),
    payload=b"\x00\xff",
    options=BroadcastOptions(
        shown_key="schema-2",
        properties=((b"by", b"\xff"),),
        partitions=((0, 0), (0, 2), (1, 0)),
        remember_s=60,
    ),
)
EXPIRY = BroadcastExpiry(due_s=1_800_000_000, ids=(7, 9))
ORIGIN, OFFSET = BroadcastOrigin(id=7, key="schema-2", is_barrier=True, partitions=(0, 2)), 41


def mirrored_batch() -> bytes:
    """Return the barrier as a mirror stores it, which is as Kafka's consumers get it."""
    messages = Messages(payloads=[b"schema"], properties=[with_origin((), ORIGIN, OFFSET)])
    return batch_of(messages, offset=OFFSET, ticks=[1_700_000_000_000_000], leader_epoch=3)


def origin_of_batch(batch: bytes) -> BroadcastOrigin | None:
    unpacker = Unpacker(batch)
    list(unpacker.opening)
    messages, *_ = unpacker.messages(0)
    return origin_in(messages.properties[0], OFFSET)
