"""Three processes of examples/key_value_store.py, whose writer is killed or paused again and again.

A read replica must see each acknowledged change, and no writer may be replaced while it is well.
The slow runs mostly wait. They print how long the takeovers took:

    pytest --tier slow -s tests/faults/test_failover.py
"""

import asyncio
import itertools
import os
import random
import re
import signal
import sys
import time
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path

import pytest
from examples import key_value_store
from examples.key_value_store import LOG, Store
from tests.kit.faults.paused import _is_locked
from tests.kit.faults.places import RunStore
from tests.processes import clean_env, running_async
from tests.tiers import first_in_ci, size

import woodpecker as wp
from woodpecker.testing.servers.process import wait_until_stopped

SAVED = re.compile(rb"(\S+) is saved at seq (\d+)\n")
PATIENCE_S = 120


class Trial:
    """The processes, and what they have acknowledged."""

    def __init__(self, place: RunStore, url: str, reader: Store, stack: AsyncExitStack) -> None:
        self.place, self.url, self.reader, self.stack = place, url, reader, stack
        self.saved: dict[int, str] = {}  # keys by seq
        self.writers = []  # in the order of their first change after a takeover
        self.tasks: list[asyncio.Task] = []
        self.keys = (f"k{number}" for number in itertools.count())

    async def start(self) -> None:
        keys = {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
        argv = sys.executable, key_value_store.__file__, self.url, "-"
        running = running_async(argv, env=clean_env(**keys), stdin=asyncio.subprocess.PIPE)
        self.tasks.append(
            asyncio.create_task(self.feed(await self.stack.enter_async_context(running)))
        )

    async def feed(self, process) -> None:
        with suppress(ConnectionError):
            for key in self.keys:
                process.stdin.write(f"{key}=of-{key}\n".encode())
                if not (line := await process.stdout.readline()):
                    break
                if found := SAVED.fullmatch(line):
                    seq = int(found[2])
                    assert self.saved.setdefault(seq, key) == found[1].decode()
                    # A process that was paused may report an old change late.
                    if seq == max(self.saved) and self.writers[-1:] != [process]:
                        self.writers.append(process)
                    assert await asyncio.to_thread(self.reader.get, key, after=seq) == f"of-{key}"
                await asyncio.sleep(0.03)
        assert await process.wait() == -signal.SIGKILL

    async def until(self, condition) -> None:
        async with asyncio.timeout(PATIENCE_S):
            while not condition():
                for task in self.tasks:
                    if task.done():
                        task.result()
                await asyncio.sleep(0.02)

    async def pause(self, process) -> None:
        """Stop it, but not inside SQLite's lock, which would stop every process of the store."""
        database = self.place.database
        while True:
            process.send_signal(signal.SIGSTOP)
            await asyncio.to_thread(wait_until_stopped, process.pid)
            if not (database and await asyncio.to_thread(_is_locked, database)):
                return
            process.send_signal(signal.SIGCONT)
            await asyncio.sleep(0.05)

    async def replace_writer(self, *, by_kill: bool, after_changes: int) -> float:
        """Return the seconds from the fault to the first change that a successor acknowledges."""
        enough = len(self.saved) + after_changes
        await self.until(lambda: len(self.saved) >= enough)
        old, count = self.writers[-1], len(self.writers)
        if by_kill:
            old.kill()
        else:
            await self.pause(old)
        began = time.monotonic()
        if by_kill:
            await self.start()
        await self.until(lambda: len(self.writers) > count)
        if not by_kill:
            old.send_signal(signal.SIGCONT)
        return time.monotonic() - began


async def run(directory: Path, mode: str, faults: int) -> None:
    rng = random.Random(faults)
    async with RunStore(mode, directory) as place, AsyncExitStack() as stack:
        url = place.doors[-1][0]
        clients = stack.enter_context(ExitStack())
        log = clients.enter_context(wp.blocking.connect(url)).create_log(LOG, mode=mode)
        read_only = clients.enter_context(wp.blocking.connect(url, read_only=True)).open_log(LOG)
        trial = Trial(place, url, clients.enter_context(Store(read_only, read_only=True)), stack)
        try:
            for _ in range(3):
                await trial.start()
            took_s = [
                await trial.replace_writer(
                    by_kill=turn % 2 == 1, after_changes=rng.randrange(3, 20)
                )
                for turn in range(faults)
            ]
            await trial.until(lambda: True)
        finally:
            for task in trial.tasks:
                task.cancel()
            results = await asyncio.gather(*trial.tasks, return_exceptions=True)
        assert [result for result in results if isinstance(result, Exception)] == []
        with Store(log, read_only=True) as fresh:
            assert [key for key in trial.saved.values() if fresh.get(key) != f"of-{key}"] == []
        assert log.describe().epoch == faults + 1, "a writer was replaced without a fault"
        assert log.earliest() > 0 or len(trial.saved) < 300
        took_s.sort()
        print(  # noqa: T201  the result of the run
            f"\nmode {mode}: {faults} kills and pauses, {len(trial.saved)} changes; a takeover took "
            f"{took_s[len(took_s) // 2]:.1f} s at the median and {took_s[-1]:.1f} s at most"
        )


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mode", first_in_ci(1, ["file", "object", "quorum"]))
async def test_kills_and_pauses(tmp_path, mode):
    await run(tmp_path, mode, size(2, full=50))
