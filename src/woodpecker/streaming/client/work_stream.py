"""The client's Work stream to the leader of one pchannel."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

from woodpecker import errors
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.failures import HANDLED, ROUTING, as_error
from woodpecker.streaming.client.following import follow_owner, greet, moved
from woodpecker.streaming.client.routing import Route, pause_ms
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.client.worker import Worker
from woodpecker.streaming.core.quotas import QUOTA
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.work_frames import (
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


class WorkLane:
    """Carries all of this client's workers of one pchannel on one stream, and follows its leader."""

    def __init__(self, env: Environment, pchannel: str) -> None:
        self._env = env
        self._pchannel = pchannel
        self._route = Route(env.routing, env.runtime, pchannel)
        self._workers: dict[int, Worker] = {}
        self._numbers = count(1)
        self._dirty: dict[int, None] = {}  # workers that may have frames to send
        self._paused: dict[int, float] = {}  # when refused workers may join again
        self._gone: list[int] = []  # removed workers that the leader still knows
        self._wakeup = Wakeup()
        self._linger: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None

    def add(self, worker: Worker) -> None:
        """Add a worker. The first one starts the stream."""
        worker.number = next(self._numbers)
        self._workers[worker.number] = worker
        if self._task is None:
            work = follow_owner(self._env, self._route, lambda at: at.work(), self._talk)
            self._task = self._env.runtime.spawn(work, f"work on {self._pchannel}")
        self.wake(worker)

    def remove(self, worker: Worker) -> None:
        """Remove a worker if it is still there. Removing the last one ends the stream."""
        if self._workers.pop(worker.number, None) is None:
            return
        self._paused.pop(worker.number, None)
        if worker.is_on:
            self._gone.append(worker.number)
            self._wakeup.wake()
        worker.end(errors.Closed(f"subscription {worker.name!r} is closed: open a new one"))
        if not self._workers and self._task is not None:
            self._task.cancel()
            self._task = None

    async def close(self) -> None:
        """End all workers and the stream, because the client is closing."""
        for worker in self._workers.values():
            worker.end(errors.Closed("this client was closed: connect again"))
        task, self._task = self._task, None
        await cancel_and_wait(task)

    def wake(self, worker: Worker) -> None:
        """Send the worker's frames at once."""
        self._dirty[worker.number] = None
        self._wakeup.wake()

    def wake_soon(self, worker: Worker) -> None:
        """Send them within moments, so that more acknowledgements can share a frame."""
        self._dirty[worker.number] = None
        if self._linger is None and not self._wakeup.is_woken:
            self._linger = asyncio.get_running_loop().call_later(LINGER_S, self._lingered)

    def _lingered(self) -> None:
        self._linger = None
        if self._dirty:
            self._wakeup.wake()

    # --- the stream to the current leader ---

    async def _talk(self, stream: Stream[WorkUp, WorkDown], entry: MapEntry) -> None:
        hello = WorkHello(
            pchannel=self._pchannel,
            term=entry.term,
            incarnation=entry.incarnation,
            client=self._env.name,
        )
        if not isinstance(await greet(stream, hello, entry), WorkReady):
            raise Refused(moved(entry))
        self._dirty = dict.fromkeys(self._workers)
        self._paused.clear()
        sender = self._env.runtime.spawn(self._send(stream), f"settle on {self._pchannel}")
        try:
            while (frame := await stream.receive()) is not None:
                self._take(frame, entry)
        finally:
            sender.cancel()
            self._gone.clear()
            for worker in self._workers.values():
                if worker.is_on:
                    worker.on_detached()
            await asyncio.gather(sender, return_exceptions=True)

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
        for number in [number for number, at_ms in self._paused.items() if at_ms <= now_ms]:
            del self._paused[number]
            self._dirty[number] = None
        due: list[WorkUp] = [Leave(worker=number) for number in self._gone]
        for number in self._dirty:
            worker = self._workers.get(number)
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
        if not isinstance(frame, Jobs | Settled | Joined | RunningNoted | WorkerEnded):
            raise Refused(moved(entry))
        worker = self._workers.get(frame.worker)
        if worker is None or not worker.is_on:
            return
        match frame:
            case Jobs():
                worker.on_jobs(frame, self._env.runtime.monotonic_ms())
            case Settled():
                worker.on_settled(frame.number)
            case RunningNoted():
                worker.on_noted()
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
        worker.attempt += 1
        pause = max(pause_ms(worker.attempt, self._env.runtime.random()), refusal.after_ms)
        self._paused[worker.number] = self._env.runtime.monotonic_ms() + pause
        if refusal.kind in ROUTING:
            self._env.routing.report(entry, refusal.kind)
        self._wakeup.wake()
