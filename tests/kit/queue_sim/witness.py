"""Watches what the leaders hand out, at the engine's interface to the workers of both protocols.

A worker cannot judge this itself: what it receives may have been under way for long, or may come
from a leader that has been replaced.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple
from unittest.mock import patch

from tests.kit.queue_sim.jobs import Jobs
from tests.kit.stream_sim.town import Town

from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.queues.rules import Blame, Loss
from woodpecker.streaming.core.queues.spans import Range, Ranges
from woodpecker.streaming.node.queues.chunks import Handout
from woodpecker.streaming.node.queues.queue import AttachedWorker, Queue

SLACK_S = 0.005  # the engine counts in whole milliseconds


class Claim(NamedTuple):
    """A worker's lock, or the delay of a nack if ``worker`` is None."""

    worker: AttachedWorker | None
    until_s: float


class Witness:
    """Keeps its own account of the locks of each leader, and checks every handout against it."""

    def __init__(self, town: Town, jobs: dict[str, Jobs]) -> None:
        self._town = town
        self._jobs = jobs
        self._claims: dict[tuple[Queue, int], dict[int, Claim]] = {}
        self._lock_s: dict[AttachedWorker, float] = {}
        self._newest_terms: dict[int, int] = {}

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch all queues of this process."""
        attach, settle, reclaim, detach = (
            Queue.attach,
            AttachedWorker.settle,
            AttachedWorker.reclaim,
            AttachedWorker.detach,
        )

        def attaching(
            queue: Queue, on_messages: Callable[..., None], *args: Any, **more: Any
        ) -> Any:
            def seen(handouts: Sequence[Handout]) -> None:
                self._handed_out(worker, handouts)
                on_messages(handouts)

            worker = attach(queue, seen, *args, **more)
            self._attached(worker, more.get("lock_ms", 0))
            return worker

        def settling(
            worker: AttachedWorker, what: Disposition, ranges: Iterable[Range], **more: Any
        ) -> Any:
            ranges = tuple(ranges)
            refused = settle(worker, what, ranges, **more)
            self._settled(worker, what, _offsets(ranges, refused), more.get("delay_ms", 0) / 1000)
            return refused

        def reclaiming(worker: AttachedWorker, generation: int, ranges: Iterable[Range]) -> Any:
            ranges = tuple(ranges)
            refused = reclaim(worker, generation, ranges)
            for offset in _offsets(ranges, refused):
                self._town.coverage["lock reclaimed"] += 1
                self._lock(worker, offset)
            return refused

        def detaching(worker: AttachedWorker) -> None:
            claims = self._claims_at(worker.queue)
            for offset in [at for at, claim in claims.items() if claim.worker is worker]:
                del claims[offset]
            detach(worker)

        with (
            self._watching_blame(),
            patch.object(Queue, "attach", attaching),
            patch.multiple(AttachedWorker, settle=settling, reclaim=reclaiming, detach=detaching),
        ):
            yield

    @contextmanager
    def _watching_blame(self) -> Iterator[None]:
        blame, abandon = AttachedWorker.blame, AttachedWorker.abandon

        def blaming(worker: AttachedWorker, offset: int, what: Blame) -> None:
            jobs = self._jobs[worker.queue.name]
            jobs.at(jobs.vcids[worker.queue.vcid], offset).may_have_failed = True
            self._town.coverage[f"job to blame for {what.name.lower()}"] += 1
            blame(worker, offset, what)

        def abandoning(worker: AttachedWorker, loss: Loss, ranges: Iterable[Range]) -> None:
            ranges, claims = tuple(ranges), self._claims_at(worker.queue)
            for offset in _offsets(ranges, ()):
                if offset in claims and claims[offset].worker is worker:
                    del claims[offset]
            abandon(worker, loss, ranges)

        with patch.multiple(AttachedWorker, blame=blaming, abandon=abandoning):
            yield

    def _claims_at(self, queue: Queue) -> dict[int, Claim]:
        return self._claims.setdefault((queue, queue.generation), {})

    def _attached(self, worker: AttachedWorker, lock_ms: int) -> None:
        queue = worker.queue
        self._lock_s[worker] = (lock_ms or queue.settings.ack_wait_ms) / 1000
        newest = self._newest_terms.get(queue.vcid, 0)
        self._newest_terms[queue.vcid] = max(newest, _term(queue))

    def _handed_out(self, worker: AttachedWorker, handouts: Sequence[Handout]) -> None:
        queue, town = worker.queue, self._town
        jobs, term = self._jobs[queue.name], _term(queue)
        is_newest = term == self._newest_terms[queue.vcid]
        town.coverage["handout of a replaced leader"] += not is_newest
        town.coverage["queue at its limit"] += queue.room == 0
        for handout in handouts:
            for offset in range(handout.first, handout.end):
                town.say(_name(queue, offset), f"delivery {handout.deliveries}")
                job = jobs.at(jobs.vcids[queue.vcid], offset)
                if job.is_confirmed and is_newest and not jobs.plan.is_reset:
                    town.fail("C85", f"{_name(queue, offset)} is delivered after its confirmed ack")
                if 0 < jobs.plan.max_deliveries < handout.deliveries:
                    town.fail("deliveries", f"{_name(queue, offset)} is delivered too often")
                job.handouts.setdefault(handout.generation, []).append((term, town.loop.time()))
                job.deliveries = max(job.deliveries, handout.deliveries)
                self._lock(worker, offset, is_new=True)

    def _lock(self, worker: AttachedWorker, offset: int, *, is_new: bool = False) -> None:
        claims, now_s = self._claims_at(worker.queue), self._town.loop.time()
        claim = claims.get(offset)
        is_in_force = claim is not None and claim.until_s > now_s + SLACK_S
        if claim is not None and is_in_force and (is_new or claim.worker is not worker):
            what = "delayed" if claim.worker is None else "locked"
            text = f"is handed out at {now_s:.3f} s, but {what} until {claim.until_s:.3f} s"
            self._town.fail("C84", f"{_name(worker.queue, offset)} {text}")
        if is_new or not is_in_force:
            claims[offset] = Claim(worker, now_s + self._lock_s[worker])

    def _settled(
        self, worker: AttachedWorker, what: Disposition, offsets: list[int], for_s: float
    ) -> None:
        claims, now_s = self._claims_at(worker.queue), self._town.loop.time()
        for offset in offsets:
            self._town.say(_name(worker.queue, offset), f"accepts {what}")
            if offset not in claims or claims[offset].worker is not worker:
                self._town.coverage["late acknowledgement"] += 1
                if what is not Disposition.ACK:
                    self._town.fail(
                        "C85", f"{_name(worker.queue, offset)}: {what} without its lock"
                    )
            elif what is Disposition.EXTEND:
                claims[offset] = Claim(worker, now_s + (for_s or self._lock_s[worker]))
            else:
                claims[offset] = Claim(None, now_s + for_s)


def _term(queue: Queue) -> int:
    return queue._leader.term


def _name(queue: Queue, offset: int) -> str:
    return f"{queue.name} offset {offset} of channel {queue.vcid} in term {_term(queue)}"


def _offsets(ranges: Ranges, refused: Ranges) -> list[int]:
    """Return the offsets of ``ranges`` that were not refused."""
    left_out = {offset for one in refused for offset in range(*one)}
    return [offset for one in ranges for offset in range(*one) if offset not in left_out]
