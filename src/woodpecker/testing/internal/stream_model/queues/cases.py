"""The worlds and the mutants of the model of work queues."""

from __future__ import annotations

from collections.abc import Container, Iterable
from functools import partial
from typing import Any

from msgspec.structs import replace

from woodpecker.streaming.core.queue_records import (
    Disposition,
    QueueProgress,
    QueueRecord,
    QueueRow,
    QueueSettings,
)
from woodpecker.streaming.core.queue_rules import WorkerTerms
from woodpecker.streaming.core.spans import Range, Ranges
from woodpecker.streaming.core.tables.queues import QueueTable
from woodpecker.testing.internal.model import cases
from woodpecker.testing.internal.stream_model.queues.model import QueueModel, is_done
from woodpecker.testing.internal.stream_model.queues.state import GAP, Engine, Setup

ONCE = QueueSettings(max_deliveries=1, dead_letters="failed")
THRICE = QueueSettings(max_deliveries=3, dead_letters="failed")
ORDERED = QueueSettings(max_deliveries=2, dead_letters="failed", is_ordered=True)
DROPPING = replace(ORDERED, dead_letters="")
NATIVE_AND_KAFKA = (WorkerTerms(), WorkerTerms(needs_lock=True))
ONE, ONE_KEY = (None,), (1, 1)


class IgnoresLocksOfFinished(Engine):
    """Mutant: a late acknowledgement frees the key, although another worker still runs it."""

    def unlocked_parts(self, first: int, end: int) -> list[Range]:
        return [(first, end)]


class AnybodyUnlocks(Engine):
    """Mutant: whoever once had a message may return it."""

    def settle(
        self, worker: int, disposition: Disposition, ranges: Iterable[Range], now_ms: int,
        **more: Any,
    ) -> Ranges:  # fmt: skip
        (asked,) = ranges
        if disposition is not Disposition.ACK:
            worker = next((lock.worker for *_, lock in self.locked.within(*asked)), worker)
        return super().settle(worker, disposition, [asked], now_ms, **more)


class ForgetsRejections(Engine):
    """Mutant: a new leader does not send the dead letters that its predecessor has left."""

    def __init__(self, row: QueueRow, **more: Any) -> None:
        super().__init__(row, **more)
        for first, end, _ in row.rejected:
            self.rejected.take(first, end)


class ForgetsHoles(Engine):
    """Mutant: a new leader delivers everything from the first unfinished offset on."""

    def __init__(self, row: QueueRow, **more: Any) -> None:
        super().__init__(replace(row, finished=()), **more)


class MixesGenerations(QueueTable):
    """Mutant: the fold applies progress from before a reset."""

    def apply(self, record: QueueRecord, tick: int, channels: Container[int]) -> None:
        if isinstance(record, QueueProgress):
            record = replace(record, generation=self[record.channel, record.name].generation)
        super().apply(record, tick, channels)


def _world(name: str, setup: Setup, *, is_large: bool = False) -> cases.World:
    make = partial(QueueModel, setup)
    return cases.World(name=f"queue: {name}", make=make, is_large=is_large, goal=is_done)


def _mutant(name: str, setup: Setup) -> cases.Mutant:
    return cases.Mutant(name=f"queue: {name}", make=partial(QueueModel, setup), goal=is_done)


QUEUES = cases.Part(
    name="stream-queues",
    worlds=(
        _world(
            "one message, three returns, two takeovers",
            Setup(keys=ONE, settings=THRICE, returns=3, takeovers=2),
        ),
        _world("created late and reset", Setup(keys=ONE, starts_late=True, resets=1)),
        _world("one key", Setup(keys=ONE_KEY, settings=ORDERED)),
        _world(
            "one key with a gap, at the limit, no dead-letter channel",
            Setup(keys=(1, GAP, 1), settings=DROPPING, limit=1, workers=NATIVE_AND_KAFKA),
        ),
        _world("two messages, one delivery each", Setup(settings=ONCE), is_large=True),
        _world("two messages", Setup(), is_large=True),
        _world(
            "three of one key, two returns",
            Setup(keys=(1, 1, 1), settings=ORDERED, limit=2, returns=2),
            is_large=True,
        ),
    ),
    mutants=(
        _mutant("start not durable", Setup(keys=ONE, starts_late=True, opens_before_start=True)),
        _mutant("acknowledged across a reset", Setup(keys=ONE, resets=1, ignores_generations=True)),
        _mutant("progress across a reset", Setup(keys=ONE, resets=1, table=MixesGenerations)),
        _mutant("finished before the dead letter", Setup(keys=ONE, finishes_before_letter=True)),
        _mutant("dead letter before the rejection", Setup(keys=ONE, sends_letters_early=True)),
        _mutant("dead letters not resumed", Setup(keys=ONE, deliveries=ForgetsRejections)),
        _mutant(
            "next of a key before the previous is durable",
            Setup(keys=ONE_KEY, settings=ORDERED, confirms_early=True),
        ),
        _mutant(
            "next of a key while the previous is locked",
            Setup(keys=ONE_KEY, settings=ORDERED, deliveries=IgnoresLocksOfFinished),
        ),
        _mutant("returned without the lock", Setup(keys=ONE, deliveries=AnybodyUnlocks)),
        _mutant("finished ranges forgotten", Setup(returns=0, deliveries=ForgetsHoles)),
    ),
)
