"""Starting and ending the processes of a benchmark."""

import asyncio
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import IO

from woodpecker.base.host.children import signal_when_orphaned
from woodpecker.base.host.ports import HOST, free_port
from woodpecker.errors import Unavailable
from woodpecker.log.storage.url import without_secrets

__all__ = ["HOST", "child_environment", "end", "free_port", "kill", "running", "serving"]

_SOURCE = str(Path(__file__).resolve().parents[2])
LINE_LIMIT_BYTES = 64 << 20
START_TIMEOUT_S, TRY_S = 60.0, 0.05
STOP_TIMEOUT_S = 10.0
TAIL_BYTES = 1500
_URL_VARIABLES = {
    f"--{name}": f"WOODPECKER_{name.upper()}" for name in ("store", "metadata", "buffer")
}


def child_environment() -> dict[str, str]:
    """This environment, in which a child finds the same Woodpecker."""
    path = os.pathsep.join(filter(None, [_SOURCE, os.environ.get("PYTHONPATH", "")]))
    return {**os.environ, "PYTHONPATH": path}


def without_keys(argv: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Move a command's URLs into variables if one may hold a key, because arguments are public."""
    places = {word: at for at, word in enumerate(argv[:-1]) if word in _URL_VARIABLES}
    urls = {_URL_VARIABLES[flag]: argv[at + 1] for flag, at in places.items()}
    if "woodpecker" not in argv or all(without_secrets(url) == url for url in urls.values()):
        return list(argv), {}
    moved = {at + step for at in places.values() for step in (0, 1)}
    # Inherited metadata and buffers belong to another store.
    urls = dict.fromkeys(_URL_VARIABLES.values(), "") | urls
    return [word for at, word in enumerate(argv) if at not in moved], urls


def end_with_parent() -> None:
    """For ``preexec_fn``: a process that does not outlive a bench that was killed."""
    signal_when_orphaned(signal.SIGKILL)


@asynccontextmanager
async def running(
    argv: Sequence[str],
    *,
    stdin: int | None = None,
    stdout: int | IO[str] | None = PIPE,
    env: Mapping[str, str] | None = None,
) -> AsyncIterator[Process]:
    """Start a helper program, and kill it at the end. ``env`` is added to its environment."""
    argv, urls = without_keys(argv)
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdin=stdin,
        stdout=stdout,
        env={**child_environment(), **urls, **(env or {})},
        limit=LINE_LIMIT_BYTES,
        preexec_fn=end_with_parent,
    )
    async with killed_at_the_end(process):
        yield process


@asynccontextmanager
async def killed_at_the_end(process: Process) -> AsyncIterator[None]:
    """Make sure that a helper program has ended after the block, also if that is cancelled."""
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@asynccontextmanager
async def serving(
    argv: Sequence[str],
    port: int | None,
    log: Path,
    *,
    on_spawn: Callable[[Process], None] = lambda _: None,
) -> AsyncIterator[Process]:
    """Run a server, and yield it once it listens on ``port`` or, without one, has printed a line.

    ``on_spawn`` gets the process before that.

    Raises: Unavailable: it does not start.
    """
    argv, urls = without_keys(argv)
    with log.open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            *argv,
            stdin=DEVNULL,
            stdout=PIPE if port is None else output,
            stderr=output,
            env=child_environment() | urls,
            preexec_fn=end_with_parent,
            start_new_session=True,
        )
    try:
        on_spawn(process)
        try:
            has_started = await asyncio.wait_for(_started(process, port), START_TIMEOUT_S)
        except TimeoutError:
            raise Unavailable(f"{argv[0]} does not listen: {_end_of(log)}") from None
        if not has_started:
            raise Unavailable(f"{argv[0]} has ended: {_end_of(log)}")
        yield process
    finally:
        await end(process)


async def _started(process: Process, port: int | None) -> bool:
    if process.stdout is not None:
        return bool(await process.stdout.readline())
    while process.returncode is None:
        with suppress(OSError):
            _, writer = await asyncio.open_connection(HOST, port)
            writer.close()
            return True
        await asyncio.sleep(TRY_S)
    return False


def _end_of(log: Path) -> str:
    return log.read_text(errors="replace")[-TAIL_BYTES:]


async def end(process: Process) -> None:
    """Stop a server that ``serving`` has started. If it takes too long, kill it."""
    with suppress(ProcessLookupError):
        process.terminate()
    try:
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), STOP_TIMEOUT_S)
    finally:
        await kill(process)


async def kill(process: Process) -> None:
    """Kill a server that ``serving`` has started, with its children, and wait for their end.

    A member's journal would outlive it, and write into the directory that the caller removes.
    """
    # The id of a process that has ended may belong to another one by now.
    if process.returncode is not None:
        return
    # The signal fails once the group is empty or, on macOS, has only zombies.
    with suppress(TimeoutError, ProcessLookupError, PermissionError):
        async with asyncio.timeout(STOP_TIMEOUT_S):
            while True:
                os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
                await asyncio.sleep(TRY_S)
