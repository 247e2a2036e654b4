"""The values, log records and stored rows of work queues.

A queue is named by its channel's vcid and its own name. The records carry the vcid in their body
and not in their column, so that the channel's readers skip them like those of other channels.
The fields of every ``Struct`` below are a stored format.
"""

from collections.abc import Iterator
from enum import StrEnum

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.queues.spans import Ranges
from woodpecker.streaming.core.queues.timetable import Page
from woodpecker.streaming.core.values import ANYTHING, Properties, Where

NAME_MAX_BYTES = 255
REASON_MAX_CHARS = 256  # a longer reason is cut
LOCK_MAX_MS = 7 * 86_400_000
DELAY_MAX_MS = 366 * 86_400_000
DELIVERIES_MAX = 1_000_000
# With these limits a record stays below the 64 KiB of a column.
RANGES_PER_RECORD = 1_000
REJECTIONS_PER_RECORD = 50


class QueueSettings(Struct, frozen=True, kw_only=True, array_like=True):
    """How a queue delivers. ``where`` and ``is_ordered`` never change.

    Attributes:
        ack_wait_ms: how long a message stays locked unless its worker extends the lock.
        max_deliveries: a message that returns after this many deliveries is rejected. 0: no limit.
        dead_letters: the channel for rejected messages. With "" they are counted and dropped.
        is_ordered: whether the messages of one key are delivered one after another.
        is_committed: whether it waits for Kafka's transactions and skips the aborted ones.
        holds: whether its unfinished messages hold back the channel's retention.
    """

    ack_wait_ms: int = 30_000
    max_deliveries: int = 0
    dead_letters: str = ""
    is_ordered: bool = False
    where: Where = ANYTHING
    is_committed: bool = True
    holds: bool = True


class Disposition(StrEnum):
    """What a worker says about messages that it was given."""

    ACK = "ack"  # they are finished
    NACK = "nack"  # deliver them again, possibly after a delay
    REJECT = "reject"  # they are dead letters
    EXTEND = "extend"  # restart their locks
    RELEASE = "release"  # the application never saw them, so this delivery does not count


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDescription:
    """The state of one queue in one partition.

    Attributes:
        first: the first unfinished offset.
        end: the offset after the channel's last message.
        waiting: messages that wait for a worker. Offsets that the queue has not read yet all count,
            although some may turn out to be markers, or aborted, compacted or filtered messages.
        running: messages that a worker has locked.
        delayed: messages that wait for their time, after a nack or for ``deliver_after_s``.
        suspects: the waiting and running messages with which a worker has died.
        rejected: dead letters that are not yet in their channel.
        dead: all messages that were ever sent to the dead-letter channel or dropped.
        is_at_limit: whether so many messages are unfinished that no new ones are delivered.
    """

    vcid: int
    name: str
    settings: QueueSettings
    generation: int
    first: int
    end: int
    waiting: int = 0
    running: int = 0
    delayed: int = 0
    suspects: int = 0
    rejected: int = 0
    dead: int = 0
    workers: int = 0
    is_at_limit: bool = False


class Return(Struct, frozen=True, array_like=True, gc=False):
    """Describes a message that came back from a worker.

    Attributes:
        deliveries: how often it has been delivered.
        due_ms: it is not delivered before this time, in milliseconds since 1970.
        suspicion: the fields of its ``Suspicion``, or False if it is no suspect. Below feature level
            12, True stands for any suspicion.
    """

    deliveries: int
    due_ms: int = 0
    suspicion: bool | tuple[int, int] = False


class Rejection(Struct, frozen=True, array_like=True, gc=False):
    """Says why a message is a dead letter, and how often it was delivered."""

    deliveries: int
    reason: str


class Turn(Struct, frozen=True, array_like=True, gc=False):
    """Says where a redriven message stands among those of its key, in an ordered queue [C1601].

    Attributes:
        behind: it follows the messages below this offset, and precedes the others.
        number: orders it among the redriven messages with the same ``behind``.
        key: the digest of its key, or None if it is in no order.
    """

    behind: int = 0
    number: int = 0
    key: int | None = None


class Content(Struct, frozen=True, kw_only=True):
    """A whole message. Its MessagePack is also the payload of a letter that has an encoding."""

    payload: bytes
    key: bytes = b""
    type: str = ""
    properties: Properties = ()


class Copy(Struct, frozen=True, array_like=True, gc=False):
    """Stands in for a redriven message that its channel no longer has [C1603].

    Attributes:
        tick, seq, index: the position that gives it its id.
        content: an encoded ``Content``.
    """

    tick: int
    seq: int
    index: int
    content: bytes


Copies = tuple[tuple[int, int, Copy], ...]


class Redrives(Struct, frozen=True, kw_only=True, array_like=True):
    """What a queue stores for its redrives.

    Attributes:
        sent_back: how many of its dead letters have come back or were written off. It is -1 until
            a redrive starts the count, because those below feature level 12 kept none.
        letters: the digests of letters that have come back, until their redrive has stored that.
        staged: the parts of the copies for the next ``ReopenJobs``.
    """

    sent_back: int = -1
    letters: tuple[int, ...] = ()
    copies: Copies = ()
    staged: bytes = b""


NO_REDRIVES = Redrives()


class QueueRow(Struct, frozen=True, kw_only=True, array_like=True):
    """What the fold knows about one queue. All ranges are sorted and lie at or above ``first``.

    Attributes:
        generation: the tick of the record that created or last reset the queue. Unlike a counter,
            it is not used again when a queue is deleted and created anew.
        first: the first unfinished offset.
        dead: the number of messages that were finished as dead letters.
        redriven: dead letters that were reopened, and are neither finished nor rejected yet.
        delayed: from feature level 12 on, the returned messages that have a time. ``finished``
            covers them too, because it would otherwise have a gap for each.
    """

    settings: QueueSettings
    generation: int
    first: int
    finished: Ranges = ()
    returned: tuple[tuple[int, int, Return], ...] = ()
    rejected: tuple[tuple[int, int, Rejection], ...] = ()
    dead: int = 0
    redriven: tuple[tuple[int, int, Turn], ...] = ()
    delayed: tuple[Page, ...] = ()
    redrives: Redrives = NO_REDRIVES


class StartQueue(Struct, frozen=True, kw_only=True):
    """Creates a queue at the offset ``first``, or resets it to there. It begins a generation."""

    channel: int
    name: str
    settings: QueueSettings
    first: int


class ConfigureQueue(Struct, frozen=True, kw_only=True):
    """Changes the settings of a queue."""

    channel: int
    name: str
    settings: QueueSettings


class DeleteQueue(Struct, frozen=True, kw_only=True):
    """Deletes a queue."""

    channel: int
    name: str


class QueueProgress(Struct, frozen=True, kw_only=True):
    """What became of a queue's messages since its last such record.

    Attributes:
        finished: acknowledged messages, and offsets that hold nothing for this queue.
        dead: messages that are in the dead-letter channel now, or were dropped for lack of one.
    """

    channel: int
    name: str
    generation: int
    finished: Ranges = ()
    returned: tuple[tuple[int, int, Return], ...] = ()
    rejected: tuple[tuple[int, int, Rejection], ...] = ()
    dead: Ranges = ()


class ReopenJobs(Struct, frozen=True, kw_only=True):
    """Makes finished messages unfinished again, for this queue alone [C1600].

    Attributes:
        behind: the offset after the channel's last message.
        jobs: their offsets in ascending order, each with the ``key`` of its ``Turn``.
        has_copies: whether the ``StageCopies`` before it have the messages of some of them.
        letters: the digests of the letters that have come back, also for jobs that were unfinished.
        stored: the digests of letters that no redrive will send again.
        sent_back: the least value of ``Redrives.sent_back`` from now on.
    """

    channel: int
    name: str
    behind: int
    jobs: tuple[tuple[int, int | None], ...]
    has_copies: bool = False
    letters: tuple[int, ...] = ()
    stored: tuple[int, ...] = ()
    sent_back: int = -1


class StageCopies(Struct, frozen=True, kw_only=True):
    """Has the part of some encoded ``Copies`` that begins at the byte ``at`` [C1603]."""

    channel: int
    name: str
    at: int
    part: bytes


QueueRecord = StartQueue | ConfigureQueue | DeleteQueue | QueueProgress | ReopenJobs | StageCopies


def name_problem(name: str) -> str | None:
    """Say what is wrong with the name of a new queue, or return None if it is valid."""
    size = len(name.encode(errors="replace"))
    if not 1 <= size <= NAME_MAX_BYTES:
        return f"the name of a shared subscription takes 1 to {NAME_MAX_BYTES} bytes, not {size}"
    return None


def settings_problem(settings: QueueSettings) -> str | None:
    """Say what is wrong with the settings, or return None if they are valid."""
    if not 1 <= settings.ack_wait_ms <= LOCK_MAX_MS:
        return f"ack_wait must be between 1 ms and 7 days, not {settings.ack_wait_ms} ms"
    if not 0 <= settings.max_deliveries <= DELIVERIES_MAX:
        return (
            f"max_deliveries must be between 1 and {DELIVERIES_MAX}, or 0 for no limit, "
            f"not {settings.max_deliveries}"
        )
    return None


def in_parts(whole: QueueProgress) -> Iterator[QueueProgress]:
    """Yield records with the same effect as ``whole``, each small enough for a column."""
    ranges = len(whole.finished) + len(whole.returned) + len(whole.dead)
    if ranges <= RANGES_PER_RECORD and not whole.rejected:
        yield whole
        return
    for field in ("returned", "rejected", "finished", "dead"):
        rows = getattr(whole, field)
        step = REJECTIONS_PER_RECORD if field == "rejected" else RANGES_PER_RECORD
        for at in range(0, len(rows), step):
            part = {field: rows[at : at + step]}
            yield QueueProgress(
                channel=whole.channel, name=whole.name, generation=whole.generation, **part
            )
