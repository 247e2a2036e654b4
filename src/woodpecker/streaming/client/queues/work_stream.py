"""The client's Work stream to the leader of one pchannel."""

import asyncio
from contextlib import suppress
from typing import Self

from woodpecker import errors
from woodpecker.streaming.client.connection.failures import HANDLED, as_error
from woodpecker.streaming.client.connection.following import follow_owner, greet, moved
from woodpecker.streaming.client.connection.lane_group import LaneGroup
from woodpecker.streaming.client.connection.receiving_lane import ReceivingLane
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.queues.worker import Worker
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.work_frames import (
    Drained,
    Jobs,
    Joined,
    Leave,
    RunningNoted,
    Settled,
    WorkDown,
    WorkerEnded,
    WorkHello,
    WorkReady,
    WorkUp,
)

LINGER_S = 0.002  # how long an acknowledgement waits for others while the program has work


class WorkLane(ReceivingLane[Worker, WorkUp, WorkDown]):
    """Carries all of this client's workers of one pchannel on one stream, and follows its leader."""

    prompt_frames = (Jobs, Settled)

    def __init__(self, env: Environment, pchannel: str, group: LaneGroup[Self]) -> None:
        super().__init__(env, pchannel, group)
        self._linger: asyncio.TimerHandle | None = None

    def add(self, worker: Worker) -> None:
        """Add a worker to the lane that holds its partition."""
        worker.number, lane = self._group.place(self._pchannel, worker.vcid)
        lane.carry(worker)

    def remove(self, worker: Worker) -> None:
        """Remove and end a worker if it is still there."""
        if self._group.carrier(worker.number):
            self.leave(worker)
            worker.end(errors.Closed(f"subscription {worker.name!r} is closed: open a new one"))

    def wake_soon(self, worker: Worker) -> None:
        """Send its frames within moments, so that more acknowledgements can share a frame."""
        if worker.number not in self._readers:
            if lane := self._group.carrier(worker.number):
                lane.wake_soon(worker)
            return
        self._dirty[worker.number] = None
        if self._linger is None and not self._wakeup.is_woken:
            self._linger = asyncio.get_running_loop().call_later(LINGER_S, self._lingered)

    def _lingered(self) -> None:
        self._linger = None
        if self._dirty:
            self._wakeup.wake()

    # --- the stream to the current leader ---

    async def _follow(self) -> None:
        await follow_owner(
            self._env, self._route, lambda at: at.work(), self._talk, self._on_stream_end
        )

    async def _talk(self, stream: Stream[WorkUp, WorkDown], entry: MapEntry) -> None:
        await greet(self._env, stream, entry, WorkHello, WorkReady)
        self._paused.clear()
        await self._exchange(stream, entry)

    async def _send(self, stream: Stream[WorkUp, WorkDown]) -> None:
        # The receiving task notices a failure too.
        with suppress(Refused):
            while True:
                now_ms = self._env.runtime.monotonic_ms()
                for frame in self._due_frames(now_ms):
                    await stream.send(frame)
                paused = self._paused.values()
                await self._wakeup.wait(min(paused) - now_ms if paused else None)

    def _due_frames(self, now_ms: float) -> list[WorkUp]:
        self._resume_paused(now_ms)
        due: list[WorkUp] = [Leave(worker=number) for number in self._gone]
        for number in self._dirty:
            worker = self._readers.get(number)
            if worker is not None and not worker.is_over and number not in self._paused:
                due.extend(worker.frames(now_ms))
        self._gone.clear()
        self._dirty.clear()
        # Nothing waits for the timer any more, and it would wake the process for nothing.
        if self._linger is not None:
            self._linger.cancel()
            self._linger = None
        return due

    def _take(self, frame: WorkDown, entry: MapEntry) -> None:
        if not isinstance(frame, Jobs | Settled | Joined | RunningNoted | Drained | WorkerEnded):
            raise Refused(moved(entry))
        worker = self._readers.get(frame.worker)
        if worker is None or not worker.is_on:
            return
        match frame:
            case Jobs():
                worker.on_jobs(frame, self._env.runtime.monotonic_ms())
            case Settled():
                worker.on_settled(frame.number)
            case RunningNoted():
                worker.on_noted()
            case Drained():
                worker.receiver.stop()
            case Joined():
                self._route.worked()
                worker.on_joined(frame)
            case WorkerEnded(refusal=None):
                worker.end(None)
            case WorkerEnded(refusal=Refusal() as refusal):
                self._on_refused(worker, refusal, entry)

    def _on_refused(self, worker: Worker, refusal: Refusal, entry: MapEntry) -> None:
        """End this one worker, or schedule it to join again."""
        # After a reconnect, the quota may still count this worker's previous stream.
        is_back = refusal.reason == QUOTA and worker.has_joined
        if refusal.kind not in HANDLED and not is_back:
            worker.end(as_error(refusal, f"subscription {worker.name!r}"))
            return
        worker.on_detached()
        self._pause(worker, refusal, entry)
