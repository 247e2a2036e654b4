"""Creates, finds and deletes the work queues of one leader."""

import shlex
from collections.abc import Callable

from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.features import DELAYED_JOBS
from woodpecker.streaming.core.queues import delays, rules
from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.core.queues.records import (
    DeleteQueue,
    QueueSettings,
    StartQueue,
    name_problem,
)
from woodpecker.streaming.core.queues.redrive_cursors import is_redrive_cursor
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.node.ownership import claim
from woodpecker.streaming.node.queues.leading import DelayedLoad, Leading, QueueLoad
from woodpecker.streaming.node.queues.queue import Queue, Surroundings
from woodpecker.streaming.node.queues.source import resolve_start
from woodpecker.streaming.node.queues.starting import (
    as_refusals,
    check_settings,
    invalid,
)
from woodpecker.streaming.node.read.starts import channel_of
from woodpecker.streaming.node.read.tail import TailBudget
from woodpecker.streaming.node.sequencer import moved

_EARLIEST = Start(form=StartForm.EARLIEST)


class Queues:
    """Runs each queue of a leader's log from its first use on. Every error is a ``Refused``.

    Attributes:
        on_rejected: called when rejections of a queue have become durable.
    """

    def __init__(self, leader: Leading, budget: TailBudget, load: QueueLoad) -> None:
        runtime, fold = leader.runtime, leader.sequencer.fold
        self.on_rejected: Callable[[Queue], None] | None = None
        self._leader = leader
        self._running: dict[tuple[int, str], Queue] = {}
        self._ended: Refusal | None = None
        self._epoch_ms = runtime.now_us() / 1000 - runtime.monotonic_ms()
        self._reclaim_until_ms = self._now_ms() + rules.RECLAIM_MS
        self._inherited_ends = {key: fold.offsets[key[0]].next for key in fold.queues}
        self._around = Surroundings(
            leader=leader,
            budget=budget,
            load=load,
            delayed=DelayedLoad(),
            tasks=Scope(runtime, on_failure=leader.sequencer.end_after_bug),
            now_ms=self._now_ms,
            skew_ms=self._skew_ms,
            on_rejected=self._rejected,
            on_end=self._forget,
        )

    async def open(
        self, vcid: int, name: str, settings: QueueSettings | None = None,
        start: Start | int = _EARLIEST, owner: str = "",
    ) -> Queue:  # fmt: skip
        """Return a queue once it is durable. With ``settings``, create it if it is missing.

        Args:
            start: where a new queue begins. A number is an offset.
            owner: that of a new queue.

        Raises: Refused: NOT_FOUND, INVALID, GONE, MOVED and others.
        """
        leader = self._leader
        with as_refusals():
            leader.check_serving()
            await channel_of(leader, vcid)
            if self.find(vcid, name) is None:
                if settings is None:
                    # A newer leader may have it [C7].
                    await leader.prove()
                else:
                    async with leader.subscriptions.name_lock((vcid, name)):
                        await self._create(vcid, name, settings, start, owner)
            queue = self.find(vcid, name)
            await leader.settled()
        refusal = self._ended or (_not_found(vcid, name) if queue is None else queue.ended)
        if refusal is not None:
            raise Refused(refusal)
        assert queue is not None
        return queue

    async def _create(
        self, vcid: int, name: str, settings: QueueSettings, start: Start | int, owner: str
    ) -> None:
        leader = self._leader
        check_settings(settings)
        if problem := name_problem(name):
            raise invalid(problem)
        if is_redrive_cursor(name):
            raise invalid(f"{name!r} is reserved for the progress of a redrive: use another name")
        ordinary = await leader.subscriptions.store()
        if await ordinary.has((vcid, name)):
            raise invalid(
                f"{name!r} is an ordinary subscription of this channel, so it cannot be shared: "
                "use another name, or delete it with "
                f"`woodpecker subscription delete CHANNEL {shlex.quote(name)}`"
            )
        first = await resolve_start(leader, vcid, start)
        await channel_of(leader, vcid)
        # Another request may have created it meanwhile, and must not see it reset.
        if (vcid, name) in leader.sequencer.fold.queues:
            return
        if len(self.names(vcid)) >= rules.CHANNEL_QUEUES:
            raise invalid(
                f"a channel may have {rules.CHANNEL_QUEUES:,} shared subscriptions and share groups: "
                "delete unused ones with `woodpecker subscription delete`"
            )
        first = max(first, leader.sequencer.fold.offsets[vcid].start)
        record = StartQueue(channel=vcid, name=name, settings=settings, first=first)
        leader.write_record(record)
        claim(leader, vcid, name, owner)

    def find(self, vcid: int, name: str) -> Queue | None:
        """Return a queue if this leader knows it. Its creation may not be durable yet."""
        key = (vcid, name)
        row = self._leader.sequencer.fold.queues.get(key)
        if row is None or self._ended is not None:
            return None
        if key not in self._running:
            state = Deliveries(
                row,
                inherited_end=self._inherited_ends.pop(key, 0),
                reclaim_until_ms=self._reclaim_until_ms,
            )
            state.skew_ms = self._skew_ms()
            state.expire(self._now_ms())
            self._running[key] = Queue(self._around, vcid, name, state)
        return self._running[key]

    @property
    def delay_problem(self) -> Refusal | None:
        """Why the log takes no messages with a delay now, or None."""
        if self._leader.sequencer.fold.features < DELAYED_JOBS:
            return delays.BELOW_LEVEL
        if self._around.delayed.count < rules.LOG_DELAYED:
            return None
        text = (
            f"the queues of this log hold their limit of {rules.LOG_DELAYED:,} delayed jobs: "
            "send without deliver_after_s, wait until some are due, or delete unused queues"
        )
        return Refusal(kind=ErrorCode.INVALID, message=text)

    def check_serving(self) -> None:
        """Raise MOVED if the leader has stopped, because ``find`` then misses queues that exist."""
        if self._ended is not None:
            raise Refused(self._ended)

    def names(self, vcid: int = 0) -> list[tuple[int, str]]:
        """Return the vcid and name of each queue of one channel, or of all if ``vcid`` is 0."""
        rows = self._leader.sequencer.fold.queues
        return sorted(rows.keys_of(vcid) if vcid else rows)

    def with_rejected(self) -> list[Queue]:
        """Return the queues that have rejected messages which are not finished."""
        rows = self._leader.sequencer.fold.queues
        found = [self.find(*key) for key, row in rows.items() if row.rejected]
        return [queue for queue in found if queue is not None]

    async def delete(self, vcid: int, name: str) -> bool:
        """Delete a queue durably and end its workers. Return False if there was none."""
        leader, key = self._leader, (vcid, name)
        is_there = key in leader.sequencer.fold.queues
        if is_there:
            leader.write_record(DeleteQueue(channel=vcid, name=name))
            self._inherited_ends.pop(key, None)
            if key in self._running:
                self._running[key].end(_not_found(vcid, name))
        else:
            await leader.prove()
        await leader.settled()
        return is_there

    def write_progress(self) -> None:
        """Write the acknowledgements that are still being gathered, before the leader stops."""
        for queue in list(self._running.values()):
            queue.write_progress()

    def end(self, why: Refusal) -> None:
        """End all queues, because the leader serves no longer."""
        self._ended = self._ended or why
        for queue in list(self._running.values()):
            queue.end(self._ended)

    async def close(self) -> None:
        """End all queues and wait for their tasks."""
        self.end(moved("this leader has stopped"))
        await self._around.tasks.close()

    def _now_ms(self) -> int:
        return int(self._epoch_ms + self._leader.runtime.monotonic_ms())

    def _skew_ms(self) -> int:
        """Return how far the clock of delays is ahead of ``_now_ms`` [C1610]."""
        leader = self._leader
        return min(leader.runtime.now_us(), leader.sequencer.clock_us) // 1000 - self._now_ms()

    def _rejected(self, queue: Queue) -> None:
        if self.on_rejected is not None:
            self.on_rejected(queue)

    def _forget(self, queue: Queue) -> None:
        del self._running[queue.vcid, queue.name]


def _not_found(vcid: int, name: str) -> Refusal:
    text = f"channel {vcid} has no shared subscription {name!r}"
    return Refusal(kind=ErrorCode.NOT_FOUND, message=text)
