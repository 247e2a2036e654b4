"""Starts the processes that run beside a test, and ends them even if the test fails.

By default a process has no input, a pipe as its output, and a clean environment. Other options are
those of ``subprocess.Popen``, except that ``stdout`` and ``stderr`` may be paths to append to.
"""

import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE

SRC = Path(__file__).resolve().parents[1] / "src"
COMMAND = [sys.executable, "-m", "woodpecker"]


def clean_env(**more: str) -> dict[str, str]:
    """Returns the environment without the settings of whoever runs the tests."""
    strange = ("WOODPECKER_", "XDG_", "AWS_")
    keep = {k: v for k, v in os.environ.items() if not k.startswith(strange)}
    # Without keys, the SDK would ask the cloud's metadata service for the machine's role.
    return {**keep, "PYTHONPATH": str(SRC), "AWS_METADATA_ENDPOINT": "http://127.0.0.1:9", **more}


@contextmanager
def _with_defaults(*, env=None, **options):
    options = {"stdin": DEVNULL, "stdout": PIPE, "env": env or clean_env(), **options}
    with ExitStack() as files:
        for name in ("stdout", "stderr"):
            if isinstance(options.get(name), Path):
                options[name] = files.enter_context(options[name].open("ab"))
        yield options


def spawn(argv, **options):
    """Starts a process that the caller must end. Prefer ``running`` where a block fits."""
    with _with_defaults(**options) as complete:
        return subprocess.Popen(argv, **complete)


@contextmanager
def running(argv, **options):
    """Starts a process, and kills it at the end of the block."""
    with spawn(argv, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@asynccontextmanager
async def running_async(argv, **options):
    """Like ``running``, but yields a process of asyncio."""
    with _with_defaults(**options) as complete:
        process = await asyncio.create_subprocess_exec(*argv, **complete)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        # A process with much unread output is not reported as ended until its pipes are drained.
        await process.communicate()


async def output_of(argv, **options):
    """Runs a program that must succeed, and returns what it prints."""
    async with running_async(argv, stderr=PIPE, **options) as process:
        output, errors = await process.communicate()
    assert process.returncode == 0, errors.decode(errors="replace")[-3000:]
    return output.decode()
