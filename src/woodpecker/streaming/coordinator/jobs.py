"""Named background jobs with a limit on how many run at once."""

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import TaskStopped, result_of
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.refusals import Refused

_log = logging.getLogger("woodpecker.streaming")


class Jobs:
    """Runs at most one job per name, and at most ``at_once`` jobs at a time.

    The error of a job is only logged, because its starter checks the resulting state and not the
    job. Use it on one event loop.
    """

    def __init__(self, runtime: Runtime, *, at_once: int) -> None:
        self._runtime = runtime
        self._room = asyncio.Semaphore(at_once)
        self._scope = Scope(runtime)
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def __contains__(self, name: str) -> bool:
        return name in self._tasks

    def __len__(self) -> int:
        return len(self._tasks)

    def start(self, name: str, work: Coroutine[Any, Any, object]) -> bool:
        """Begin it, unless one of this name runs, or all have been stopped."""
        if name in self._tasks or self._scope.is_closed:
            work.close()
            return False
        task = self._scope.background(self._run(name, work), name)
        self._tasks[name] = task
        return True

    async def wait(self, name: str, timeout_ms: float) -> None:
        """Wait until the job of this name has ended, but no longer than ``timeout_ms``."""
        if name in self._tasks:
            with suppress(TimeoutError, TaskStopped):
                async with asyncio.timeout(timeout_ms / 1000):
                    await result_of(self._tasks[name])

    async def stop(self) -> None:
        """End all of them; no other begins."""
        await self._scope.close()
        self._tasks.clear()

    async def _run(self, name: str, work: Coroutine[Any, Any, object]) -> None:
        try:
            async with self._room:
                await work
        except (WoodpeckerError, Refused) as error:
            _log.info("%s: %s", name, error)
        except Exception:  # noqa: BLE001  others go on; the log says why
            _log.exception("%s failed", name)
        finally:
            work.close()
            self._tasks.pop(name, None)
