"""What the benchmark asks of each system's client, so that all of them do the same work."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

# No lock expires during a measurement, not even that of a hung worker.
ACK_WAIT_S = 600

Send = Callable[[Sequence[Sequence[bytes]]], Awaitable[None]]
"""Sends these batches without waiting in between, and returns when all of them are synced."""


class Progress(Protocol):
    """Where a worker reports."""

    def ready(self) -> None:
        """The worker has connected."""

    def received(self, payloads: Sequence[bytes]) -> None:
        """The worker has taken these jobs."""

    def finished(self, count: int) -> None:
        """The server has confirmed the acknowledgements of that many more jobs."""


class Queue(Protocol):
    """A queue on a running server."""

    def producing(self) -> AbstractAsyncContextManager[Send]:
        """Create the queue and connect a producer."""

    async def work(self, batch: int, progress: Progress) -> None:
        """Work until the process is killed.

        A worker takes up to ``batch`` jobs, acknowledges them and waits for the server's
        confirmation. Up to ``batch`` more jobs may arrive meanwhile.
        """
