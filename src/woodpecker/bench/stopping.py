"""Ends a benchmark on SIGTERM in good order: first its servers, and then its scratch store."""

import asyncio
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress

TERMINATED = 128 + signal.SIGTERM
# Measuring code may lose a cancellation, for example to an error while it closes a client.
CANCEL_AGAIN_S = 15.0
# A thread cannot be interrupted, and may be waiting for a server that has ended.
THREADS_END_S = 5.0


def run_benchmark[T](
    work: Awaitable[T], loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None
) -> T:
    """Run ``work`` on a new event loop. Raises: SystemExit, once SIGTERM has cancelled it."""
    is_terminated = False

    def terminate(task: asyncio.Task[T]) -> None:
        nonlocal is_terminated
        # `timeout` signals the process and then its group, which must not disturb the cleanup.
        if not is_terminated:
            is_terminated = True
            _cancel(task)

    async def main() -> T:
        task = asyncio.current_task()
        assert task is not None
        with suppress(ValueError, RuntimeError):  # not in the main thread
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminate, task)
        return await work

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        try:
            return runner.run(main())
        finally:
            # The signal may have ended servers too, so errors of the measurement mean nothing.
            if is_terminated:
                deadline = threading.Timer(THREADS_END_S, os._exit, (TERMINATED,))
                deadline.daemon = True
                deadline.start()
                sys.exit(TERMINATED)


def _cancel[T](task: asyncio.Task[T]) -> None:
    if task.cancel():
        # A pool of processes would block the event loop until its work is done.
        for child in multiprocessing.active_children():
            child.kill()
        task.get_loop().call_later(CANCEL_AGAIN_S, _cancel, task)


async def to_the_end(cleanup: Awaitable[None]) -> None:
    """Finish ``cleanup`` even if the caller is cancelled, and only then pass that on."""
    task, is_cancelled = asyncio.ensure_future(cleanup), False
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            is_cancelled = True
    task.result()
    if is_cancelled:
        raise asyncio.CancelledError
