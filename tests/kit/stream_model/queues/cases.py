"""The worlds and the mutants of the model of work queues."""

from collections.abc import Container, Iterable, Iterator, Sequence
from functools import partial
from itertools import product
from typing import Any

from msgspec.structs import replace
from tests.kit.model import cases
from tests.kit.stream_model.queues.blame import BlameModel, JobKind, is_settled
from tests.kit.stream_model.queues.model import QueueModel, is_done
from tests.kit.stream_model.queues.redrives import RedriveModel, is_drained
from tests.kit.stream_model.queues.state import GAP, Engine, Setup

from woodpecker.streaming.core.queues.deliveries import NEVER
from woodpecker.streaming.core.queues.keys import KeyOrder
from woodpecker.streaming.core.queues.records import (
    Disposition,
    QueueProgress,
    QueueRecord,
    QueueRow,
    QueueSettings,
    ReopenJobs,
)
from woodpecker.streaming.core.queues.rules import Blame, Lock, Loss, Waiting, WorkerTerms
from woodpecker.streaming.core.queues.spans import Range, Ranges
from woodpecker.streaming.core.tables.queues import QueueTable

ONCE = QueueSettings(max_deliveries=1, dead_letters="failed")
THRICE = QueueSettings(max_deliveries=3, dead_letters="failed")
ORDERED = QueueSettings(max_deliveries=2, dead_letters="failed", is_ordered=True)
DROPPING = replace(ORDERED, dead_letters="")
NATIVE_AND_KAFKA = (WorkerTerms(), WorkerTerms(needs_lock=True))
ONE, ONE_KEY = (None,), (1, 1)
ONE_CRASHES = (JobKind.GOOD, JobKind.CRASHES, JobKind.GOOD)
ONE_HANGS = (JobKind.ENDLESS, JobKind.HANGS, JobKind.GOOD)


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

    def apply(self, record: QueueRecord, tick: int, channels: Container[int], **more: bool) -> None:
        if isinstance(record, QueueProgress):
            record = replace(record, generation=self[record.channel, record.name].generation)
        super().apply(record, tick, channels, **more)


class BlamesAllItHeld(Engine):
    """Mutant: every message that a worker loses in its last delivery is given up."""

    def gives_up(self, lock: Lock, loss: Loss) -> bool:
        return super().gives_up(replace(lock, blame=Blame.EVERYTHING), loss)


class BlamesBeforeTheStart(Engine):
    """Mutant: a suspect is to blame although its program has not started it."""

    def attach(self, worker: int, terms: WorkerTerms) -> None:
        super().attach(worker, WorkerTerms())


class TakesCloseForCrash(Engine):
    """Mutant: a clean close counts like an exception."""

    def abandon(self, worker: int, ranges: Iterable[Range], loss: Loss) -> None:
        super().abandon(worker, ranges, Loss.CRASHED)


class AwaitsNoReconnect(Engine):
    """Mutant: a broken connection counts as a crash at once."""

    def detach(self, worker: int, return_by_ms: int = 0) -> None:
        super().detach(worker)


class NeverBlames(Engine):
    """Mutant: only a nack gives a message up."""

    def gives_up(self, lock: Lock, loss: Loss) -> bool:
        return False


class NeverHalves(Engine):
    """Mutant: suspects stay in one group, however many workers die."""

    def _come_back(self, first: int, end: int, waiting: Waiting) -> None:
        suspicion = waiting.suspicion and replace(waiting.suspicion, group=3)
        super()._come_back(first, end, replace(waiting, suspicion=suspicion))


class ForgetsTimes(Engine):
    """Mutant: a new leader takes all delayed messages to be due."""

    def __init__(self, row: QueueRow, **more: Any) -> None:
        super().__init__(row, **more)
        self._make_ready(self.delayed.take([(0, NEVER)]))
        self.reclaim_until_ms = 0


class ForgetsTimetable(Engine):
    """Mutant: a new leader takes the delayed messages to be finished."""

    def __init__(self, row: QueueRow, **more: Any) -> None:
        super().__init__(replace(row, delayed=()), **more)


class DelaysBehindItsKey(Engine):
    """Mutant: a delayed message waits only for its time, and not for earlier ones of its key."""

    def _admit_delayed(self, first: int, times: Sequence[int], scan_seq: int) -> None:
        self._start_waiting([(first, first + 1, Waiting(0, scan_seq, times[0]))])


class WaitsForAnIdleWorker(Engine):
    """Mutant: a suspect holds up all other messages until some worker holds nothing."""

    def end_of_wait(self, now_ms: int) -> int:
        return NEVER


class ForgetsTurns(Engine):
    """Mutant: a new leader orders redriven jobs by their offsets."""

    def __init__(self, row: QueueRow, **times: int) -> None:
        super().__init__(replace(row, redriven=()), **times)


class ForgetsRedriveOrder(Engine):
    """Mutant: a new leader does not know which of two jobs was redriven first."""

    def __init__(self, row: QueueRow, **times: int) -> None:
        turns = tuple((a, b, replace(turn, number=0)) for a, b, turn in row.redriven)
        super().__init__(replace(row, redriven=turns), **times)


class RedrivesLast(Engine):
    """Mutant: a redriven job follows all that is read together with its predecessors."""

    def _link_in_turns(
        self, order: KeyOrder, first: int, end: int, keys: Sequence[int | None]
    ) -> None:
        order.add(first, end, keys)
        self._admit_redriven()


class ReopensInMemory(QueueTable):
    """Mutant: the log keeps a redriven job finished."""

    def apply(self, record: QueueRecord, tick: int, channels: Container[int], **more: bool) -> None:
        before = self[record.channel, record.name]
        super().apply(record, tick, channels, **more)
        if isinstance(record, ReopenJobs):
            redriven = self[record.channel, record.name].redriven
            self[record.channel, record.name] = replace(before, redriven=redriven)


def _redrive_world(name: str, *args: Any, **options: Any) -> cases.World:
    make = partial(RedriveModel, *args, **options)
    return cases.World(name=f"queue: {name}", make=make, goal=is_drained)


def _redrive_mutant(name: str, *args: Any, **options: Any) -> cases.Mutant:
    make = partial(RedriveModel, *args, **options)
    return cases.Mutant(name=f"queue: {name}", make=make, goal=is_drained)


def _blame_worlds() -> Iterator[cases.World]:
    for limit, reports in product((1, 3), (True, False)):
        make = partial(BlameModel, limit=limit, reports_running=reports)
        how = f"limit {limit}, {'with' if reports else 'without'} reports"
        for name, jobs, accidents in (("crashes", ONE_CRASHES, 2), ("hangs", ONE_HANGS, 0)):
            world = partial(make, jobs, accidents=accidents)
            yield cases.World(name=f"queue: a job {name}, {how}", make=world, goal=is_settled)


def _blame_mutant(
    name: str, engine: type[Engine], jobs: tuple[JobKind, ...] = ONE_CRASHES, accidents: int = 1
) -> cases.Mutant:
    make = partial(BlameModel, jobs, accidents=accidents, deliveries=engine)
    return cases.Mutant(name=f"queue: {name}", make=make, goal=is_settled)


def _world(name: str, setup: Setup, *, is_large: bool = False) -> cases.World:
    make = partial(QueueModel, setup)
    return cases.World(name=f"queue: {name}", make=make, is_large=is_large, goal=is_done)


def _mutant(name: str, setup: Setup) -> cases.Mutant:
    return cases.Mutant(name=f"queue: {name}", make=partial(QueueModel, setup), goal=is_done)


QUEUES = cases.Part(
    name="stream-queues",
    worlds=(
        *_blame_worlds(),
        _redrive_world("a redrive among the jobs of its key", (1, 1, 1), 1),
        _redrive_world("two redrives of one key", (1, 1, 1), 2),
        _redrive_world("a redrive without a key", (None, 1), 2),
        _redrive_world("a redrive in no order", (1, 1), 1, is_ordered=False),
        _world(
            "one message, three returns, two takeovers",
            Setup(keys=ONE, settings=THRICE, returns=3, takeovers=2),
        ),
        _world("created late and reset", Setup(keys=ONE, starts_late=True, resets=1)),
        _world("a delayed message", Setup(keys=ONE, delayed=(0,), takeovers=2)),
        _world(
            "one key, both delayed",
            Setup(keys=ONE_KEY, delayed=(0, 1), settings=ORDERED, returns=0),
        ),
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
        _blame_mutant("neighbours of a crash given up", BlamesAllItHeld),
        _blame_mutant("suspect given up unseen", BlamesBeforeTheStart),
        _blame_mutant("given up for a clean close", TakesCloseForCrash),
        _blame_mutant("given up for a reconnect", AwaitsNoReconnect),
        _blame_mutant("crashing job never given up", NeverBlames),
        _blame_mutant("suspects never halved", NeverHalves),
        _mutant("delay forgotten", Setup(keys=ONE, delayed=(0,), deliveries=ForgetsTimes)),
        _mutant("timetable forgotten", Setup(keys=ONE, delayed=(0,), deliveries=ForgetsTimetable)),
        _mutant(
            "delayed message overtakes its key",
            Setup(keys=ONE_KEY, delayed=(1,), settings=ORDERED, deliveries=DelaysBehindItsKey),
        ),
        _blame_mutant("suspect waits without a limit", WaitsForAnIdleWorker, ONE_HANGS, 0),
        _redrive_mutant("redrive not stored", (1,), 1, table=ReopensInMemory),
        _redrive_mutant("turn of a redrive forgotten", (1, 1), 1, deliveries=ForgetsTurns),
        _redrive_mutant("order of redrives forgotten", (1, 1), 2, deliveries=ForgetsRedriveOrder),
        _redrive_mutant("redriven behind later jobs", (1, 1, 1), 1, deliveries=RedrivesLast),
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
