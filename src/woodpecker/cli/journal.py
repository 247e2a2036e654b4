"""The entry point of a member's journal process.

``server/roles/journal_child.py`` starts it, sends it its settings, and stops it by closing its
pipe.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from woodpecker.cli.common.serving import run_server
from woodpecker.errors import Conflict, Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.server.roles.journal_child import Word
from woodpecker.server.roles.logstore import Ready, Service, make_settings

FINAL = (Conflict, Corrupt, InvalidRequest)  # a person has to do something


def main() -> int:
    """Serve until standard input closes."""
    values: dict[str, Any] = msgspec.json.decode(sys.stdin.buffer.readline())
    service: Service | None = None

    def make() -> Service:
        nonlocal service
        service = Service(make_settings(values, os.environ))
        return service

    try:
        run_server(make, _say_ready, until=_closed_pipe)
    except (WoodpeckerError, OSError) as error:
        is_final = isinstance(error, FINAL) or (service is not None and service.error is error)
        _say(Word(error=str(error), is_final=is_final))
        return 1
    return 0


def _say_ready(facts: Ready) -> None:
    _say(Word(address=facts.address, http=facts.http))


def _say(word: Word) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(word) + b"\n")
    sys.stdout.flush()


@contextmanager
def _closed_pipe(at_second: Callable[[], None]) -> Iterator[asyncio.Event]:  # noqa: ARG001  signals are the parent's
    """An event that the end of standard input sets; signals are left to the parent."""
    loop, stop = asyncio.get_running_loop(), asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)

    def wait() -> None:
        sys.stdin.buffer.read()
        loop.call_soon_threadsafe(stop.set)

    threading.Thread(target=wait, name="wait for the end of the pipe", daemon=True).start()
    yield stop


if __name__ == "__main__":
    sys.exit(main())
