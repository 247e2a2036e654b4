"""On SIGTERM, a benchmark ends its servers and removes its scratch store."""

import asyncio
import sys
from contextlib import suppress

import psutil
import pytest
from tests.processes import COMMAND, clean_env, running_async

PATIENCE_S = 60
# It loses the first cancellation, has a thread that never ends, and is cancelled while it cleans up.
STUBBORN = """
import asyncio, contextlib, os, signal, threading
from woodpecker.bench import stopping

stopping.CANCEL_AGAIN_S = stopping.THREADS_END_S = 0.05

async def clean_up():
    await asyncio.sleep(0.2)
    print("clean", flush=True)

async def work():
    try:
        with contextlib.suppress(asyncio.CancelledError):
            os.kill(os.getpid(), signal.SIGTERM)
            await asyncio.Event().wait()
        await asyncio.to_thread(threading.Event().wait)
    finally:
        await stopping.to_the_end(clean_up())

stopping.run_benchmark(work())
"""


def has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.parametrize(
    ("words", "children"),
    [
        ("append --store {0} --nodes 2 --seconds 60", 2),
        ("targets --store {0} --only backup_pause", 2),
        ("append --server localbucket --seconds 60", 1),
    ],
    ids=["servers", "servers of a child", "temporary directory"],
)
async def test_nothing_is_left(tmp_path, words, children):
    argv = [*COMMAND, "bench", *(word.format(tmp_path) for word in words.split())]
    async with (
        running_async(argv, env=clean_env(TMPDIR=str(tmp_path))) as bench,
        asyncio.timeout(PATIENCE_S),
    ):
        family, written = [], None
        while len(family) < children or written is None:
            await asyncio.sleep(0.05)
            family = psutil.Process(bench.pid).children(recursive=True)
            with suppress(FileNotFoundError):  # The benchmark also removes folders.
                written = next(tmp_path.glob("*/*"), None)
        bench.terminate()
        assert await bench.wait() == 143
        assert all(map(has_ended, family))
    assert not list(tmp_path.iterdir())


async def test_a_benchmark_ends_though_its_code_does_not_cooperate():
    async with running_async([sys.executable, "-c", STUBBORN]) as bench:
        output, _ = await asyncio.wait_for(bench.communicate(), PATIENCE_S)
    assert (output, bench.returncode) == (b"clean\n", 143)
