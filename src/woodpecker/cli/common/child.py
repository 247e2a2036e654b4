"""Runs a server as the child of another one. ``server/child.py`` is the other end."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from woodpecker.base.runtime.thread_starts import no_thread, try_to_start
from woodpecker.cli.common.serving import KILLED, run_server
from woodpecker.errors import Conflict, Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.server.child import STOP, Word
from woodpecker.server.process import Process

FINAL = (Conflict, Corrupt, InvalidRequest)  # A person has to do something.


def serve_as_child(make: Callable[[bytes], Process[Any]], *, dies_with_parent: bool) -> int:
    """Serve until standard input closes, and return the exit code.

    Args:
        make: creates the server from the line of settings that the parent has sent.
        dies_with_parent: whether to exit at once if the parent dies, instead of shutting down.
    """
    # Terminals signal the whole process group, and only the parent decides what that means.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)
    # A thread that waits in a buffered file would abort the interpreter at its exit.
    pipe = open(sys.stdin.fileno(), "rb", buffering=0, closefd=False)  # noqa: SIM115  open for good
    settings = pipe.readline()
    if not settings:
        return KILLED
    server: Process[Any] | None = None

    def make_server() -> Process[Any]:
        nonlocal server
        server = make(settings)
        return server

    @contextmanager
    def closed_pipe(_at_second: Callable[[], None]) -> Iterator[asyncio.Event]:
        loop, stop = asyncio.get_running_loop(), asyncio.Event()

        def wait() -> None:
            if pipe.readall() != STOP and dies_with_parent:
                os._exit(KILLED)
            with suppress(RuntimeError):  # The server has failed, and its loop is closed.
                loop.call_soon_threadsafe(stop.set)

        thread = threading.Thread(target=wait, name="wait for the end of the pipe", daemon=True)
        if not try_to_start(thread):
            raise no_thread("a member's child process")
        yield stop

    def say_ready(facts: Any) -> None:  # noqa: ANN401  each kind of server has its own
        assert server is not None
        _say(Word(address=facts.address, http=facts.http, page_key=server.page_key))

    try:
        run_server(make_server, say_ready, closed_pipe)
    except (WoodpeckerError, OSError) as error:
        is_final = isinstance(error, FINAL) or (server is not None and server.error is error)
        _say(Word(error=str(error), is_final=is_final))
        return 1
    return 0


def _say(word: Word) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(word) + b"\n")
    sys.stdout.flush()
