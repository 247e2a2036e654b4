"""Lets an event loop take all of gRPC's results in each iteration.

gRPC's thread writes a byte to a socket for each result, but the loop reads only one byte in each
iteration. About 280 fill the socket, and all calls and streams of the process then stand still for
200 iterations, which in a busy program is longer than their timeouts. gRPC has no option for this,
so this module uses its private parts, and does nothing if they have changed.
"""

import asyncio
import gc
import logging
import socket
import sys
import threading
from contextlib import suppress
from typing import Any

from woodpecker.base.runtime.forks import copy_in_use

WAKEUP_BYTES = 4096

_log = logging.getLogger("woodpecker")


def drain_grpc_wakeups() -> bool:
    """Replace gRPC's reader on the running loop, and return whether that worked.

    The loop must already have a channel or a server.
    """
    # The event loop of Windows cannot watch gRPC's socket, so gRPC does not use it.
    if sys.platform == "win32":
        return False
    try:
        pollers = _pollers()
        for poller in pollers:
            _replace_reader(poller, asyncio.get_running_loop())
    except Exception as error:  # noqa: BLE001  private parts can fail in any way
        _log.debug("gRPC keeps its own reader: %r", error)
        return False
    return bool(pollers)


def _pollers() -> list[Any]:
    targets = (getattr(thread, "_target", None) for thread in threading.enumerate())
    owners = (getattr(target, "__self__", None) for target in targets)
    # The program may run another copy of gRPC, whose poller is none of our business.
    ours = copy_in_use("grpc")._cython.cygrpc.PollerCompletionQueue  # noqa: SLF001  see above
    return [owner for owner in owners if isinstance(owner, ours)]


def _replace_reader(poller: Any, loop: asyncio.AbstractEventLoop) -> None:  # noqa: ANN401  a private class
    ends = [
        referent for referent in gc.get_referents(poller) if isinstance(referent, socket.socket)
    ]
    reader, writer = sorted(ends, key=lambda end: end.getblocking())

    def wake() -> None:
        with suppress(BlockingIOError):
            writer.send(b"1", socket.MSG_DONTWAIT)

    def handle() -> None:
        try:
            reader.recv(WAKEUP_BYTES)
            # gRPC's handler must find a byte, and then handles all results.
            wake()
            poller._handle_events(loop)  # noqa: SLF001  gRPC has no public handler
        except BlockingIOError:
            # The loop of another thread has taken the bytes, and handles the results.
            pass
        except Exception as error:
            # The results behind this one have lost their bytes.
            wake()
            # Nobody waits for a result whose own loop has ended.
            if str(error) != "Event loop is closed":
                raise

    # All of gRPC depends on this reader, so a handler that fails must never replace it.
    wake()
    handle()
    loop.add_reader(reader, handle)
