"""The rules by which calls that wait for a full window share a batch.

A leader remembers the results of only 16 batches, so a session that needs more bytes in flight
needs larger batches.

[C901] Only drafts that were never sent are merged, in their order and as a whole. They are outside
transactions, have close deadlines, and cannot be refused for each other's faults.

A merged batch fits the leader's limits, and a consumer's frame of 4 MiB. It stays small while
a quota or a rate holds the producer back.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

from woodpecker.streaming.client.messages import PLAIN, Item, Keyed, Message, with_fields
from woodpecker.streaming.core.values import TYPE_MAX_CHARS
from woodpecker.streaming.message_columns import PAIR_OVERHEAD_BYTES

# gRPC's clients accept 4 MiB by default, and a frame has a few fields beside its messages.
MOST_BYTES = (4 << 20) - (4 << 10)
# Every seek into a batch decodes all of it.
MOST_MESSAGES = 10_000
FEW_PROPERTIES = 256  # far below what a leader refuses
# This many batches fit into the credit, so that the leader receives one while it writes others.
CREDIT_PARTS = 6
# A batch is at most this part of a rate, and of what was accepted since the leader said to wait.
PACE_PARTS = 16
# A call may wait longer than its timeout by this share of it.
DEADLINE_SHARE = 0.01


class Keys(Enum):
    """A compacted channel refuses a batch if any message lacks a key."""

    ALL = auto()
    NOT_ALL = auto()


class Traits(NamedTuple):
    """What merging must know about the messages of a draft.

    Attributes:
        keys: only drafts that agree in this are merged. With None, the draft stays alone.
        frame_bytes: at least what they take in a frame, and what a leader counts for them.
    """

    keys: Keys | None
    frame_bytes: int


class MergeLimits(NamedTuple):
    """The limits of one merged batch. ``slack_ms`` is how far its deadlines may differ."""

    size_bytes: int
    messages: int
    slack_ms: float


def traits_of(items: Sequence[Item], size_bytes: int) -> Traits:
    """Describe messages that take ``size_bytes`` of the queue."""
    if PLAIN.issuperset(map(type, items)):
        return Traits(Keys.NOT_ALL, size_bytes)
    if all([type(item) is Keyed and not item.pairs for item in items]):  # noqa: C419  a list is faster
        return Traits(Keys.ALL, size_bytes)
    messages = with_fields(items)
    pairs = [len(message.pairs) for message in messages]
    types = [message.type for message in messages if message.type]
    # The client does not check all that the leader does, and a subclass may check nothing.
    is_doubtful = (
        max(pairs) > FEW_PROPERTIES
        or max(map(len, types), default=0) > TYPE_MAX_CHARS
        or not {Message, Keyed}.issuperset(map(type, messages))
    )
    if is_doubtful:
        return Traits(None, size_bytes)
    keys = Keys.ALL if all([message.key for message in messages]) else Keys.NOT_ALL  # noqa: C419  a list is faster
    return Traits(
        keys, size_bytes + PAIR_OVERHEAD_BYTES * sum(pairs) + len("".join(types).encode())
    )


def merged_bytes(
    *, credit_bytes: int, rate_bytes_s: int, accepted_bytes: int, least_bytes: int
) -> int:
    """Return the size up to which a session's waiting calls are merged now.

    Args:
        rate_bytes_s: the leader's limit, or 0 if it has none.
        accepted_bytes: what the leader has acknowledged since it last told the session to wait.
        least_bytes: the size up to which single messages share a batch in any case.
    """
    paced_bytes = min(accepted_bytes, rate_bytes_s or accepted_bytes) // PACE_PARTS
    return min(max(paced_bytes, least_bytes), credit_bytes // CREDIT_PARTS, MOST_BYTES)
