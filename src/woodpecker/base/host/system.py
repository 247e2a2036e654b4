"""Refuses what an operating system cannot run, and evens out its signals and standard streams."""

import errno
import io
import os
import signal
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

# Without this flag, Windows changes line endings and takes the byte 0x1A for the end of a file.
O_BINARY: int = getattr(os, "O_BINARY", 0)
CAN_WRITEV = hasattr(os, "writev")


def refuse_on_windows(what: str, instead: str = "") -> None:
    """Raise InvalidRequest on Windows. ``instead`` names what works there without WSL 2."""
    if sys.platform == "win32":
        other = f", or {instead}" if instead else ""
        raise InvalidRequest(f"{what} is not supported on Windows: run Woodpecker in WSL 2{other}")


def require_linux(what: str, instead: str = "run it in a container with a volume") -> None:
    """Raise InvalidRequest on any other system. ``instead`` says what to do on macOS."""
    refuse_on_windows(what)
    if sys.platform != "linux":
        raise InvalidRequest(f"{what} needs Linux: {instead}")


@contextmanager
def handling_stop_signals(loop: AbstractEventLoop, handler: Callable[[], None]) -> Iterator[None]:
    """Call ``handler`` on the event loop for each Ctrl-C and SIGTERM."""
    with ExitStack() as undo:
        for number in (signal.SIGTERM, signal.SIGINT):
            if sys.platform == "win32":
                before = signal.signal(number, lambda *_: loop.call_soon_threadsafe(handler))
                undo.callback(signal.signal, number, before)
            else:
                loop.add_signal_handler(number, handler)
                undo.callback(loop.remove_signal_handler, number)
        yield


def print_in_utf8() -> None:
    """Print UTF-8 in an ASCII locale, and on Windows, whose legacy code pages would garble JSON."""
    if "PYTHONIOENCODING" in os.environ:
        return
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            if sys.platform == "win32":
                stream.reconfigure(encoding="utf-8", errors="backslashreplace")
            elif stream.encoding == "ascii":
                stream.reconfigure(encoding="utf-8", errors=stream.errors)


def prints_into_pipe() -> bool:
    """Return whether the standard output is a pipe or a socket, whose reader confirms nothing."""
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError, ValueError:
        return False  # it is no file of the operating system
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


def is_closed_pipe(error: OSError) -> bool:
    """Return whether the error says that nobody reads the standard output any more."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        # Unlike other causes of EINVAL, a failed write names no file and no error of Windows.
        return error.filename is None and error.winerror is None and not sys.stdout.isatty()
    return isinstance(error, BrokenPipeError)
