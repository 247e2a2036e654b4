"""The memory in which workers report to the producer, so that reporting costs no system call."""

import mmap
import struct
from collections.abc import Sequence
from pathlib import Path

from woodpecker.base.host.machine import now

WORKERS = 10
MOST_TIMED = 1 << 16
# A timed job begins with a 1, its number and the time at which it was sent. Others begin with 0.
STAMP = struct.Struct("<BId")


class Board:
    """Each worker's count of finished jobs, and the latency of each timed job in seconds."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            values = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")
        self.counts, self.latencies = values[:WORKERS], values[WORKERS:]

    @staticmethod
    def create(path: Path) -> None:
        """Write an empty board."""
        path.write_bytes(bytes(8 * (WORKERS + MOST_TIMED)))

    def finished(self) -> int:
        """Return how many jobs all workers have finished."""
        return int(sum(self.counts))


class WorkerProgress:
    """One worker's ``Progress``."""

    def __init__(self, board: Board, worker: int) -> None:
        self._board = board
        self._worker = worker

    def ready(self) -> None:
        """See ``Progress``."""
        print("null", flush=True)

    def received(self, payloads: Sequence[bytes]) -> None:
        """See ``Progress``. The queue is empty between loads, so either all are timed or none."""
        if payloads[0][0]:
            now_s = now()
            for _, number, sent_s in map(STAMP.unpack_from, payloads):
                self._board.latencies[number] = now_s - sent_s

    def finished(self, count: int) -> None:
        """See ``Progress``."""
        self._board.counts[self._worker] += count
