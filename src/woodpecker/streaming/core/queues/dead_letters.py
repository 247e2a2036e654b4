"""What a dead letter looks like: the rejected message, with properties that say where it is from.

[C89] A rejected message is finished only after its dead letter is durable. Until then every leader
sends it again, so it arrives at least once.

[C1035] A native queue drops rejected messages only if it was told to. By default they go to a channel
that is named after the queue's, and is created for the first of them.

[C1101] A redrive runs the job that a letter names or holds, with the permissions of whoever starts it.
So only those who may write to the job's channel can write a message that names it.
"""

from collections.abc import Callable, Collection, Iterable
from hashlib import blake2b

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import MAX_NAME_CHARS
from woodpecker.streaming.core.message_ids import message_id
from woodpecker.streaming.core.queues.delays import DELIVER_AFTER
from woodpecker.streaming.core.values import Properties

PREFIX = b"woodpecker.dead."
CHANNEL = PREFIX + b"channel"
PARTITION = PREFIX + b"partition"
OFFSET = PREFIX + b"offset"
ID = PREFIX + b"id"
SUBSCRIPTION = PREFIX + b"subscription"
DELIVERIES = PREFIX + b"deliveries"
REASON = PREFIX + b"reason"
# Set if the payload is an encoding of the whole message, which broke the limits of native messages.
ENCODING = PREFIX + b"encoding"
# Redrives before feature level 12 wrote a copy of the message with this property.
REDRIVEN = PREFIX + b"redriven"
_OWN = frozenset(
    (CHANNEL, PARTITION, OFFSET, ID, SUBSCRIPTION, DELIVERIES, REASON, ENCODING, REDRIVEN)
)

CONTENT_ID_PREFIX = "content-"
DEFAULT_SUFFIX = ".dead-letters"
# No channel can have this name, so the letters of a queue with it wait until it gets another.
NO_CHANNEL = "(none yet)"

# The properties above may exceed a message's limits by this much, so that every message fits.
EXTRA_BYTES = 2048
EXTRA_PROPERTIES = len(_OWN)
# The letters of one batch may name this many channels, whose permissions are checked in one step.
NAMED_MAX_COUNT = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """The queue that rejected a message.

    Attributes:
        channel: the name of the whole channel, not of the partition.
        created_tick: that of the partition, or 0 while letters carry no id.
    """

    channel: str
    partition: int
    subscription: str
    created_tick: int = 0


def original(properties: Properties) -> Properties:
    """Return the properties without those that dead letters get, and without a delay."""
    return tuple([pair for pair in properties if pair[0] not in _OWN and pair[0] != DELIVER_AFTER])


def origin(
    source: Source, offset: int, position: tuple[int, int, int], deliveries: int, reason: str
) -> Properties:
    """Return the properties that a dead letter gets. ``position`` is the message's tick, seq and index."""
    identity = message_id(source.created_tick, source.partition, *position).encode()
    return (
        (CHANNEL, source.channel.encode()),
        (PARTITION, b"%d" % source.partition),
        (OFFSET, b"%d" % offset),
        *([(ID, identity)] if source.created_tick else []),
        (SUBSCRIPTION, source.subscription.encode()),
        (DELIVERIES, b"%d" % deliveries),
        (REASON, reason.encode(errors="replace")),
    )


def content_id(key: bytes, payload: bytes | memoryview) -> str:
    """Return what identifies the original of a letter from before letters had ids."""
    digest = blake2b(len(key).to_bytes(4), digest_size=16)
    digest.update(key)
    digest.update(payload)
    return CONTENT_ID_PREFIX + digest.hexdigest()


def allowance(properties: Properties) -> tuple[int, int]:
    """Return how many of the properties, and how many of their bytes, count towards no limit."""
    sizes = [len(name) + len(value) for name, value in properties if name in _OWN]
    return min(len(sizes), EXTRA_PROPERTIES), min(sum(sizes), EXTRA_BYTES)


def named_channels(messages: Iterable[Iterable[tuple[bytes, bytes | None]]]) -> set[bytes]:
    """Return the channels in which a redrive of messages with these properties would reopen jobs."""
    return {
        value
        for pairs in messages
        for name, value in pairs
        if name == CHANNEL and value and len(value) <= MAX_NAME_CHARS
    }


def forgery(channels: Collection[bytes], may_write: Callable[[str], bool]) -> str:
    """Say why a producer may not write letters that name these channels, or return "" [C1101]."""
    if len(channels) > NAMED_MAX_COUNT:
        return f"a batch may hold the dead letters of at most {NAMED_MAX_COUNT} channels"
    for name in sorted(channel.decode(errors="replace") for channel in channels):
        if not may_write(name):
            return (
                f"you may not write to {name!r}, whose dead letter this message claims to be: "
                f"remove its property {CHANNEL.decode()}"
            )
    return ""
