"""A producer's or a worker's process: ``LOOP KIND ADDRESS QUEUE BOARD BATCH ROLE [NUMBER]``.

Each prints a line when it is ready. The producer then reads commands, which are JSON lists of a
method of ``Producer`` and its arguments, and prints each result as a line of JSON.
"""

import asyncio
import json
import pkgutil
import signal
import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path

from woodpecker.base.host.machine import now
from woodpecker.bench.payloads import make_pool
from woodpecker.bench.queues.base import Queue, Send
from woodpecker.bench.queues.board import MOST_TIMED, STAMP, Board, WorkerProgress
from woodpecker.errors import Unavailable

JOB_BYTES = 256
SEND_BATCH, MOST_BATCHES = 100, 30
# The backlog under a flood, in workers' batches. It keeps all busy, and is soon worked off.
BACKLOG_BATCHES = 100
POLL_S, STUCK_S = 0.001, 30.0


class Producer:
    """Sends the loads, and learns from the board when the workers have finished them."""

    def __init__(self, send: Send, board: Board, worker_batch: int) -> None:
        self._send = send
        self._board = board
        self._backlog = max(BACKLOG_BATCHES * worker_batch, 2 * SEND_BATCH)
        self._sent = 0
        jobs = [b"\0" + job for job in make_pool(JOB_BYTES - 1, pool_bytes=1 << 20)]
        self._batches = [
            jobs[at * SEND_BATCH : (at + 1) * SEND_BATCH] for at in range(MOST_BATCHES)
        ]

    async def flood(self, seconds: float) -> tuple[int, float]:
        """Send as fast as the workers finish. Return the count, and the time until the last did."""
        batches = self._batches[: self._backlog // (2 * SEND_BATCH)]
        before, begun = self._sent, now()
        while now() - begun < seconds:
            await self.drain(self._backlog - SEND_BATCH * len(batches))
            await self._put(batches)
        await self.drain(0)
        return self._sent - before, now() - begun

    async def paced(self, seconds: float, rate: float) -> list[float]:
        """Send single jobs at a fixed rate, and return the time that each took to reach a worker."""
        count, number, begun = min(MOST_TIMED, max(1, round(rate * seconds))), 0, now()
        while number < count:
            free_s = now()
            await asyncio.sleep(begun + number / rate - free_s)
            now_s, batches = now(), []
            while number < count and (due_s := begun + number / rate) <= now_s:
                # Waiting for an earlier send counts as latency, but a late timer does not.
                stamp = STAMP.pack(1, number, due_s if due_s < free_s else now_s)
                batches.append([stamp.ljust(JOB_BYTES, b".")])
                number += 1
            # uvloop's timers can fire a little early.
            if batches:
                await self._put(batches)
        await self.drain(0)
        return list(self._board.latencies[:count])

    async def independent(self, seconds: float, rate: float) -> list[float]:
        """Do the same as ``paced``, but send each job from a task of its own."""

        async def send(number: int) -> None:
            await self._put([[STAMP.pack(1, number, now()).ljust(JOB_BYTES, b".")]])

        count, begun = min(MOST_TIMED, max(1, round(rate * seconds))), now()
        async with asyncio.TaskGroup() as sending:
            for number in range(count):
                await asyncio.sleep(begun + number / rate - now())
                sending.create_task(send(number))
        await self.drain(0)
        return list(self._board.latencies[:count])

    async def fill(self, count: int) -> None:
        """Send at least that many jobs, whether or not anybody works."""
        goal = self._sent + count
        while self._sent < goal:
            await self._put(self._batches)

    async def drain(self, left: int) -> int:
        """Wait until at most ``left`` jobs are unfinished, and return their number.

        Raises: Unavailable: the workers have stopped.
        """
        last, since_s = 0, now()
        while (unfinished := self._sent - self._board.finished()) > left:
            if unfinished != last:
                last, since_s = unfinished, now()
            elif now() - since_s > STUCK_S:
                raise Unavailable(f"no worker has finished any of the last {unfinished} jobs")
            await asyncio.sleep(POLL_S)
        return unfinished

    async def _put(self, batches: Sequence[Sequence[bytes]]) -> None:
        await self._send(batches)
        self._sent += sum(map(len, batches))


class HungProgress(WorkerProgress):
    """Stops the whole process at its first jobs, as a deadlock in a job would."""

    def received(self, payloads: Sequence[bytes]) -> None:
        """See ``Progress``."""
        print(len(payloads), flush=True)
        signal.pause()


async def _produce(queue: Queue, board: Board, worker_batch: int) -> None:
    async with queue.producing() as send:
        producer = Producer(send, board, worker_batch)
        print("null", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = json.loads(line)
            print(json.dumps(await getattr(producer, method)(*arguments)), flush=True)


def _main(loop: str, kind: str, address: str, name: str, path: str, *role: str) -> None:
    queue: Queue = pkgutil.resolve_name(kind)(address, name)
    board = Board(Path(path))
    with asyncio.Runner(loop_factory=import_module(loop).new_event_loop) as runner:
        match role:
            case [batch, "producer"]:
                runner.run(_produce(queue, board, int(batch)))
            case [batch, "worker" | "hung" as how, number]:
                progress = (HungProgress if how == "hung" else WorkerProgress)(board, int(number))
                runner.run(queue.work(int(batch), progress))
            case _:
                sys.exit(f"unknown role: {role}")


if __name__ == "__main__":
    _main(*sys.argv[1:])
