"""What all clients of the load share: they make up messages, and note what happens to them."""

import itertools
import random
import threading
import time
import uuid
from dataclasses import dataclass
from functools import cache

from tests.kit.rig.history import (
    DEADLY,
    FAILING,
    FLAKY,
    GOOD,
    REJECTED,
    SLOW,
    TOMBSTONE,
    Got,
    History,
    Label,
    Record,
    Sent,
    headers_text,
    label_of,
)
from tests.kit.rig.plan import JOBS, STATE, Plan

from woodpecker.streaming.core.channels.partitioning import partition_of

KEYS_PER_BURST = 5
HEADERS = ("trace", "source", "version")
# A job is of the first kind whose period divides its number, counted from the FIRST_BAD job.
PERIODS = {DEADLY: 2003, SLOW: 1009, REJECTED: 101, FAILING: 53, FLAKY: 17}
FIRST_BAD = 5


def new_name() -> str:
    return uuid.uuid4().hex[:10]


def is_doomed(number: int) -> bool:
    """Return whether a transaction is aborted on purpose. The first is, so every run has one."""
    return number % 4 == 0


@dataclass(frozen=True)
class Client:
    """Writers stop at ``ending``, and readers at ``closing``."""

    name: str
    plan: Plan
    history: History
    ending: threading.Event
    closing: threading.Event

    def progress(self, lane: object, began_s: float) -> None:
        self.history.note("progress", self.name, str(lane), began_s, time.monotonic())

    def new_life(self) -> str:
        self.history.note("opened", life := new_name())
        return life

    def got(
        self, topic: str, reader: str, life: str, partition: int, record: Record, value: bytes
    ) -> Label:
        label = label_of(value)
        seen = record.offset, record.name, record.headers, record.timestamp_ms
        self.history.note("got", *Got(topic, reader, life, partition, *seen))
        self.progress(f"{reader} {topic} {partition}", label.sent_s)
        return label


class Writer:
    """Makes up the messages of one producer. No two ``role``s share a key."""

    def __init__(
        self, client: Client, role: str, topic: str, *, is_idempotent: bool = True
    ) -> None:
        self.topic = topic
        self._client, self._role, self._id = client, role, new_name()
        self._name = f"{role}/{self._id}" if is_idempotent else ""
        self._numbers = itertools.count()

    def next(
        self, partition: int, transaction: str = "", name: str = "", timestamp_ms: int | None = None
    ) -> tuple[Sent, bytes | None]:
        """Note that a new message is about to be sent, and return it with its value."""
        plan, number = self._client.plan, next(self._numbers)
        name, kind = name or f"{self._id}-{number}", self._kind(number)
        # Compaction must also keep a key that is written only once.
        is_single = self.topic == STATE and number % 20 == 0
        stem = (
            name if is_single else f"{self._role}-{random.randrange(KEYS_PER_BURST * plan.burst)}"
        )
        key = _key_in(partition, plan.partitions, stem)
        # Messages without headers take shorter paths through the server, so many have none.
        names = random.sample(HEADERS, 0 if kind == TOMBSTONE else random.choice((0, 0, 1, 3)))
        headers = headers_text((one, random.randbytes(random.randrange(9))) for one in names)
        sent = Sent(
            self.topic, partition, name, key, self._name, transaction, kind, headers, timestamp_ms
        )
        self._client.history.note("sent?", *sent)
        value = Label(name, kind, time.monotonic()).value(
            random.randbytes(random.choice(plan.sizes))
        )
        return sent, None if kind == TOMBSTONE else value

    def _kind(self, number: int) -> str:
        if self.topic == JOBS and self._client.plan.has_bad_jobs:
            for place, (kind, period) in enumerate(PERIODS.items()):
                if number % period == FIRST_BAD + place:
                    return kind
        return TOMBSTONE if self.topic == STATE and number % 5 == 4 else GOOD


@cache
def _key_in(partition: int, partitions: int, stem: str) -> str:
    keys = (f"{stem}.{number}" for number in itertools.count())
    return next(key for key in keys if partition_of(key.encode(), partitions) == partition)
