"""A worker of the run ``queues``: ``queue_worker.py ADDRESSES HISTORY``, with WOODPECKER_KEY set.

A job's payload is its number and its kind. All workers append what they do to one history, a line
for each event: ``EVENT WORKER [NUMBER...]``. A line is one write, so no kill tears or loses it, and
the order of the lines is the order of the events. ``ShareWorker.java`` does the same.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import uuid

from woodpecker.app.streaming import connect
from woodpecker.streaming import SharedMessage, SharedSubscription

JOBS, DEAD_LETTERS, QUEUE = "jobs", "jobs.failed", "jobs.workers"
# A flaky job fails the first time, and a slow one outlasts its lock unless it is extended.
GOOD, FLAKY, SLOW = "good", "flaky", "slow"
FAILING, REJECTED, DEADLY = "failing", "rejected", "deadly"
# DONE is written before the acknowledgement, and CONFIRMED once that is durable.
STARTED, BEGAN, DONE, CONFIRMED = "started", "began", "done", "confirmed"
ACK_WAIT_S, EXTENSIONS = 4.0, 5
WORK_S, RETRY_S, PATIENCE_S = 0.005, 0.2, 150.0
BATCH = 5


class Worker:
    """Runs jobs until it is killed. Any error ends the process, which fails the run."""

    def __init__(self, history: str) -> None:
        self._history = os.open(history, os.O_WRONLY | os.O_APPEND)
        self._name = f"python-{uuid.uuid4().hex[:12]}"

    def _note(self, event: str, *numbers: str) -> None:
        os.write(self._history, f"{' '.join((event, self._name, *numbers))}\n".encode())

    async def run(self, addresses: str) -> None:
        self._note(STARTED)
        async with connect(addresses, timeout_s=PATIENCE_S) as client:
            channel = await client.open_channel(JOBS)
            async with channel.subscribe(QUEUE, shared=True) as jobs:
                while True:
                    done = []
                    for message in await jobs.take(BATCH):
                        number, kind = message.payload.decode().split()
                        self._note(BEGAN, number)
                        if await _succeeds(jobs, message, kind):
                            self._note(DONE, number)
                            await jobs.ack(message)
                            done.append(number)
                    await jobs.flush()
                    self._note(CONFIRMED, *done)


async def _succeeds(jobs: SharedSubscription, message: SharedMessage, kind: str) -> bool:
    await asyncio.sleep(WORK_S)
    if kind == DEADLY:
        os.kill(os.getpid(), signal.SIGKILL)
    if kind == REJECTED:
        await jobs.reject(message, reason="rejected on purpose")
        return False
    if kind == FAILING or (kind == FLAKY and message.delivery_count == 1):
        await jobs.nack(message, delay_s=RETRY_S)
        return False
    for _ in range(EXTENSIONS if kind == SLOW else 0):
        await asyncio.sleep(ACK_WAIT_S / (EXTENSIONS - 1))
        await jobs.extend(message)
    return True


if __name__ == "__main__":
    asyncio.run(Worker(sys.argv[2]).run(sys.argv[1]))
