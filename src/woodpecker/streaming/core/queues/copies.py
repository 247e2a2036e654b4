"""The copies of redriven messages that their channel no longer has. Pure.

[C1603] If the original of a dead letter is gone, the queue's row keeps a copy from the letter at the
original's offset, until the job is finished. A copy is never taken for a gap or for a removed
message, and holds back no retention. Only those who may write to the channel can add one.
"""

from collections.abc import Iterator, Sequence

import msgspec

from woodpecker.streaming.core.queues.records import Content, Copies, Copy, StageCopies
from woodpecker.streaming.core.queues.spans import overlapping
from woodpecker.streaming.core.values import TYPE_MAX_CHARS

# Copies are in the leader's memory and in every checkpoint.
COPY_MAX_BYTES = 4 << 20
QUEUE_COPIES_BYTES = 8 << 20
LOG_COPIES_BYTES = 32 << 20
COPY_OVERHEAD_BYTES = 500
PART_BYTES = 48 << 10  # what fits into a column


def encoded(content: Content) -> bytes:
    """Return a message as a request carries it."""
    return msgspec.msgpack.encode(content)


def content_of(data: bytes) -> Content | None:
    """Return the message that a request carries, or None if there is no valid one."""
    try:
        content = msgspec.msgpack.decode(data, type=Content)
    except msgspec.DecodeError, RecursionError, UnicodeError:
        return None
    return content if len(content.type) <= TYPE_MAX_CHARS else None


def size_of(copies: Copies) -> int:
    """Return how much these copies count towards the limits."""
    return sum([len(copy.content) + COPY_OVERHEAD_BYTES for _, _, copy in copies])


def copy_at(copies: Copies, offset: int) -> Copy | None:
    """Return the copy at an offset, if there is one."""
    low, high = overlapping(copies, offset, offset + 1)
    return copies[low][2] if low < high else None


def before_copies(copies: Copies, first: int, end: int) -> int:
    """Return the offset of the first copy in a range, or else its end."""
    low, high = overlapping(copies, first, end)
    return max(first, copies[low][0]) if low < high else end


def staging(
    channel: int, name: str, copies: Sequence[tuple[int, int, Copy]]
) -> Iterator[StageCopies]:
    """Yield the records that must directly precede the one that reopens these copies' jobs."""
    data = msgspec.msgpack.encode(copies) if copies else b""
    for at in range(0, len(data), PART_BYTES):
        yield StageCopies(channel=channel, name=name, at=at, part=data[at : at + PART_BYTES])


def unstaged(staged: bytes) -> Copies:
    """Return the copies that the records of ``staging`` hold together."""
    return msgspec.msgpack.decode(staged, type=Copies)
