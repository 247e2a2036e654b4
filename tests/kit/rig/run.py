"""One run of a scenario, which fails unless its fault struck clients that were at work."""

import asyncio
import inspect
import random
import time
import traceback
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

from tests.kit.history.violation import Violation
from tests.kit.rig.plan import PATIENCE_S, Plan
from tests.kit.rig.report import Report, say

from woodpecker.testing.servers.process import Host

TIED = Host(is_tied=True)
POLL_S, LAST_CHECK_S = 0.2, 30


class Failed(AssertionError):
    """Ends a run, and becomes a violation in its report."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(f"{rule}: {text}")
        self.rule, self.text = rule, text


class Clients(Protocol):
    """What a run needs of a ``Load``."""

    plan: Plan
    progressed_s: list[float]
    is_finished: bool

    @property
    def is_running(self) -> bool: ...
    def pauses(self, since_s: float) -> dict[str, float]: ...
    async def progress(self) -> None: ...
    async def finish(self) -> None: ...
    async def kill(self) -> None: ...
    async def violations(self) -> list[Violation]: ...


class Servers(Protocol):
    """What a run needs of a ``Cluster``."""

    def crashes(self) -> list[str]: ...
    async def work(self) -> Counter[tuple[str, int | None]]: ...


class Run:
    """What a scenario is given.

    Attributes:
        stack: ends what the scenario has started, after the last check.
        env: added to the environment of every member. Its PYTHONPATH selects a release.
        is_heavy: the load is heavy, and faults wait for archiving, merging and freeing.
        has_targets: a missed ``target`` fails the run. Tests turn that off.
        needed_clients: the run fails unless its loads have these.
        patience_s: the limit of every wait. Change it before anything is started.
    """

    def __init__(self, directory: Path, report: Report) -> None:
        self.directory, self.report = directory, report
        self.rng = random.Random(report.seed)
        self.stack = AsyncExitStack()
        self.env = dict[str, str]()
        self.is_heavy, self.has_targets, self.patience_s = False, True, PATIENCE_S
        self.needed_clients: set[str] = set()
        self.loads: list[Clients] = []
        self.clusters: list[Servers] = []
        self._began_s = time.monotonic()
        self._faults_s: list[float] = []
        self._is_busy = self._has_struck_work = False

    def say(self, text: str) -> None:
        say(f"{time.strftime('%X')} {time.monotonic() - self._began_s:4.0f} s  {text}")

    def check(self, is_so: object, expectation: str, rule: str = "expected") -> bool:
        """Fail the run unless this is so, but let it continue, so that its data is checked."""
        if not is_so:
            self.say(f"FAILED: {expectation}")
            self.report.fail(rule, expectation)
        return bool(is_so)

    def target(self, is_met: object, expectation: str) -> None:
        """Check something that depends on the machine's speed."""
        self.check(is_met or not self.has_targets, expectation, "target")

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a task until the run ends. Its error fails the run."""
        task = asyncio.create_task(work)

        async def end() -> None:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

        self.stack.push_async_callback(end)
        return task

    async def sleep(self, least_s: float, most_s: float) -> None:
        await asyncio.sleep(self.rng.uniform(least_s, most_s))

    def in_turn(self, names: Sequence[str], count: int) -> list[str]:
        """Draw ``count`` names, and repeat none before all have had their turn."""
        rounds = (self.rng.sample(names, len(names)) for _ in range(0, count, len(names)))
        return [name for one in rounds for name in one][:count]

    async def until(
        self, condition: Callable[[], Any], expectation: str, *, poll_s: float = POLL_S
    ) -> None:
        """Wait until a function, which may be async, returns something true. Raises: Failed."""

        async def missing() -> str:
            return "" if await _result(condition) else expectation

        await self.until_none(missing, "this is still not so", poll_s=poll_s)

    async def until_none(
        self, left: Callable[[], Any], complaint: str, *, poll_s: float = POLL_S
    ) -> None:
        """Wait until a function, which may be async, returns something empty. Raises: Failed."""
        until_s = time.monotonic() + self.patience_s
        while found := await _result(left):
            if time.monotonic() >= until_s:
                raise Failed("progress", f"after {self.patience_s:.0f} s, {complaint}: {found}")
            await asyncio.sleep(poll_s)

    async def under_way(self) -> None:
        """In the heavy form, wait for more archiving, merging and freeing. Raises: Failed."""
        if not self.is_heavy:
            return
        before = [(cluster, await cluster.work()) for cluster in self.clusters]
        wanted = {"archiving", "freeing", "merging"}

        async def missing() -> list[str]:
            for cluster, done in before:
                wanted.difference_update(kind for kind, _ in await cluster.work() - done)
            return sorted(wanted)

        await self.until_none(missing, "this work has not happened", poll_s=1)
        self._is_busy = True

    def struck(self, name: str) -> None:
        """Note that a fault has happened. Await ``under_way`` before causing it."""
        self.say(name)
        self.report.counts[name] += 1
        self._faults_s.append(time.monotonic())
        self._has_struck_work |= self._is_busy

    @asynccontextmanager
    async def fault(self, name: str) -> AsyncIterator[None]:
        """Surround a fault and its repair. Afterwards, every running client must make progress."""
        await self.under_way()
        began_s = time.monotonic()
        yield
        self.struck(name)
        for load in self.loads:
            if load.is_running:
                await load.progress()
                pauses = load.pauses(began_s)
                self.say(f"  the longest pauses in seconds: {pauses}")
                longest = self.report.details.setdefault("longest pause of a client, s", {})
                longest.setdefault(name, []).append(max(pauses.values()))

    async def play(self, scenario: Callable[[Run], Awaitable[None]]) -> Report:
        """Run a scenario, check its loads, and end all that it has started."""
        async with self._noting_errors(), self.stack:
            async with self._noting_errors():
                await scenario(self)
                for load in self.loads:
                    if not load.is_finished:
                        await load.finish()
                self._check_faults()
            # If clients are stuck, the data often shows why.
            for load in [one for one in self.loads if one.is_running]:
                await load.kill()
                async with self._noting_errors(), asyncio.timeout(LAST_CHECK_S):
                    self.report.violations += await load.violations()
            for text in (text for cluster in self.clusters for text in cluster.crashes()):
                self.report.fail("errors", text)
        self.report.seconds = time.monotonic() - self._began_s
        return self.report

    def _check_faults(self) -> None:
        if not self.check(self._faults_s, "a fault happens", "no fault"):
            return
        absent = self.needed_clients.difference(*(load.plan.clients for load in self.loads))
        self.check(not absent, f"the load has the clients {sorted(absent)}", "no load")
        if self.loads:
            seen_s = [at_s for load in self.loads for at_s in load.progressed_s]
            is_amid = seen_s and any(min(seen_s) < one < max(seen_s) for one in self._faults_s)
            self.check(is_amid, "all clients make progress before and after a fault", "no load")
        if self.is_heavy:
            expectation = "a fault strikes during archiving, merging and freeing"
            self.check(self._has_struck_work, expectation, "no work")

    @asynccontextmanager
    async def _noting_errors(self) -> AsyncIterator[None]:
        try:
            yield
        except Failed as failure:
            self.check(None, failure.text, failure.rule)
        except Exception as error:  # noqa: BLE001  it becomes the run's result
            self.say(traceback.format_exc())
            self.report.fail("errors", repr(error))


async def _result(function: Callable[[], Any]) -> Any:
    found = function()
    return await found if inspect.isawaitable(found) else found
