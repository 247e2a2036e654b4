"""What a case consists of: a way to write or to read, and the shape of its messages.

The client imports this module with the source of a release too.
"""

import resource
import time
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from random import Random
from typing import NamedTuple

SMALL, LARGE = 180, 16 << 10
PROPERTIES = {"source": "shop-12", "trace": "4bf92f3577b34da6"}
KEYS, TASKS, BATCH_BYTES = 10_000, 200, 256 << 10
TASK_SWITCH = "each message wakes a task, and a batch has at most one of each task"
EACH_PARSED = "each message is parsed as JSON"
# The ways of one job are siblings.
WRITE, WRITE_EACH, READ, WORK = "write", "write and wait for each", "read", "work off a queue"
ASK = "ask"  # these have no siblings, and fill their channels themselves


class Shape(NamedTuple):
    size: int = SMALL
    extras: str = "keys"  # or "bare", or "properties", which in a channel come with keys
    partitions: int = 8  # 0 for a log

    def __str__(self):
        place = {0: "a log", 1: "1 partition"}.get(self.partitions, f"{self.partitions} partitions")
        extras = "" if self.extras == "bare" else f" with {self.extras}"
        return f"{self.size:,} bytes{extras}, {place}"


class Case(NamedTuple):
    way: str
    shape: Shape = Shape()


class Cost(NamedTuple):
    """Microseconds for one message, and how many messages were measured."""

    wall: float
    client: float
    server: float
    count: int

    @property
    def cpu(self):
        return self.client + self.server


class Server(NamedTuple):
    pid: int
    folder: str
    native: str
    kafka: str
    http: str

    @property
    def store(self):
        return str(Path(self.folder, "store"))


class Way(NamedTuple):
    """``function`` gets a ``Run`` and, if ``api`` is asyncio or blocking, the channel or the log.

    It returns the payloads that it has read, or None if it writes. ``reason`` says why it must cost
    more than its siblings. ``writer`` names the way that writes what this one reads.
    """

    function: Callable
    job: str
    api: str
    is_for_logs: bool
    fits: Callable[[Shape], bool]
    reason: str
    writer: str


WAYS: dict[str, Way] = {}


def way(name, job, api, *, log=False, fits=lambda _: True, reason="", writer=""):
    # Large batches are the default, so that a reader's figure does not depend on ``submit``.
    writer = writer or ("append_many" if log else "send_many")

    def register(function):
        WAYS[name] = Way(function, job, api, log, fits, reason, writer)
        return function

    return register


@lru_cache(maxsize=8)
def rows_of(size, count):
    """Returns different JSON objects of one size, and the field ``user`` of each."""
    chance, keys = Random(size), [b"user-%d" % (number % KEYS) for number in range(count)]
    heads = (b'{"id":%d,"user":"%s","text":"' % one for one in enumerate(keys))
    texts = (head + chance.randbytes(size // 2).hex().encode() for head in heads)
    return [text[: size - 2] + b'"}' for text in texts], keys


@dataclass
class Run:
    """One measurement of a case, on the channel or the log ``name``."""

    server: Server
    shape: Shape
    count: int
    name: str
    spent: list[float] = field(default_factory=list)  # seconds, in the order of ``Cost``

    def __post_init__(self):
        self.payloads, keys = rows_of(self.shape.size, self.count)
        has_keys = self.shape.partitions and self.shape.extras != "bare"
        self.keys = keys if has_keys else [None] * self.count
        self.properties = PROPERTIES if self.shape.extras == "properties" else None

    def rows(self):
        return zip(self.payloads, self.keys, strict=True)

    def batches(self, items):
        step = max(1, BATCH_BYTES // self.shape.size)
        return [items[at : at + step] for at in range(0, len(items), step)]

    @contextmanager
    def timed(self):
        before = self._clocks()
        yield
        self.spent = [now - then for now, then in zip(self._clocks(), before, strict=True)]

    def _clocks(self):
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        client_s = time.process_time() + children.ru_utime + children.ru_stime
        # Linux's clock for the CPU time of another process. The times in /proc have steps of 10 ms.
        return time.perf_counter(), client_s, time.clock_gettime(~self.server.pid << 3 | 2)
