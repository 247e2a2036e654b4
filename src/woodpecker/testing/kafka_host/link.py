"""Starts the host of the test brokers, and calls it from the test's process.

A test may patch any function and freeze any clock. So this module reads no clock, never sleeps, has
no thread, and binds what it needs when it is imported. Its time limits are those of sockets.
"""

import _socket
import atexit
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from logging import getLogger
from os import getpid
from subprocess import PIPE, Popen
from threading import Lock
from typing import Any

from msgspec import DecodeError, msgpack

from woodpecker.errors import ALL_ERRORS, InvalidRequest, Unavailable, Unconfirmed
from woodpecker.testing.kafka_host.messages import HOST, LENGTH, READY, Call, Reply

ANSWER_S = 120.0
LONGEST_S = 2_000_000.0  # a socket's time limit overflows soon after this
# The settings of a server, and the hooks that would measure the host's coverage.
HIDDEN_VARIABLES = ("WOODPECKER_", "COV_CORE_", "COVERAGE_PROCESS_")
# The host finds the same packages as the test, but the test's own modules cannot shadow any. The
# alarm ends a start that hangs, and ``main`` turns it off.
PROGRAM = f"""
import faulthandler, sys
faulthandler.dump_traceback_later({ANSWER_S}, exit=True, file=2)
root, *others = sys.argv[1:]
sys.path[:] = [root] * (root not in sys.path) + sys.path + others
from woodpecker.testing.kafka_host.main import main
main()
"""

_ROOT = os.path.abspath(os.path.join(__file__, *[os.pardir] * 4))  # noqa: PTH100, PTH118
_ERRORS = {kind.__name__: kind for kind in (*ALL_ERRORS, Unconfirmed, TimeoutError)}
_SOCKET = _socket.socket


class Host:
    """The child process. It ends when this process does, however that happens.

    Any thread may call it, and so may a forked child.
    """

    def __init__(self) -> None:
        self.owner = getpid()
        self._has_refused = False
        paths = [os.path.abspath(path) for path in sys.path if isinstance(path, str)]  # noqa: PTH100
        env = {
            key: text for key, text in os.environ.items() if not key.startswith(HIDDEN_VARIABLES)
        }
        try:
            # In a session of its own, it survives the Ctrl-C that interrupts a notebook's cell.
            self._process = Popen(
                [sys.executable, "-P", "-c", PROGRAM, _ROOT, *paths],
                stdin=PIPE, stdout=PIPE, env=env, start_new_session=True,
            )  # fmt: skip
        except OSError as error:
            raise Unavailable(f"the test broker's process cannot be started: {error}") from error
        atexit.register(self.end)
        try:
            self._port, self._token = self._await_ready()
        except BaseException:
            self.end()
            raise

    def _await_ready(self) -> tuple[int, bytes]:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            if READY in line:
                port, token = line.partition(READY)[2].split()
                return int(port), token
        raise Unavailable(
            f"the test broker's process ended with code {self._process.wait()} while it was "
            "starting: its error is on stderr"
        )

    @property
    def is_running(self) -> bool:
        """Whether the process is alive. Only its owner can tell."""
        # A killed process has no exit code until its last thread has ended.
        return self._process.poll() is None and not self._has_refused

    def end(self) -> None:
        """End the process, which has nothing to save. A forked child leaves that to its parent."""
        if getpid() == self.owner:
            with self._process:
                self._process.kill()

    def call(self, call: Call, wait_s: float = 0.0, line: _socket.socket | None = None) -> Any:
        """Return the result of a call that may wait for ``wait_s``, or raise its error.

        Another thread can end the call with ``hang_up(line)``.

        Raises:
            Unavailable: The process has ended, or does not respond.
        """
        line = line or new_line()
        try:
            data = _encode(call)
            line.settimeout(min(wait_s + ANSWER_S, LONGEST_S))
            line.connect((HOST, self._port))
            line.sendall(self._token + LENGTH.pack(len(data)) + data)
            reply = _decode(list(iter(lambda: line.recv(1 << 20), b"")))
        except OSError as error:
            self._has_refused |= isinstance(error, ConnectionRefusedError)
            raise Unavailable(
                f"the test broker's process {self._process.pid} has ended or does not respond "
                f"({error}): start a new broker"
            ) from error
        finally:
            line.close()
        for name, level, text in reply.logs:
            getLogger(name).log(level, "%s", text)
        if reply.error is not None:
            raise _ERRORS.get(reply.error[0], Unavailable)(reply.error[1])
        return reply.result


def new_line() -> _socket.socket:
    """Return a socket for one call, also where a test has replaced or blocked ``socket.socket``."""
    # Under gevent, other greenlets must be able to send the records that a call waits for.
    is_green = getattr(socket.socket, "__module__", "").startswith("gevent")
    return socket.socket() if is_green else _SOCKET()


def hang_up(line: _socket.socket) -> None:
    """End the call on this socket, if it is still waiting."""
    with suppress(OSError):
        line.shutdown(_socket.SHUT_RDWR)


def _encode(call: Call) -> bytes:
    try:
        return _pack(call)
    except (ValueError, OverflowError) as error:
        raise InvalidRequest(f"an argument of {call.method} is invalid: {error}") from None


def _plain(value: object) -> object:
    """Convert an instance of a subclass, such as numpy's strings and floats."""
    return float(value) if isinstance(value, float) else str(value)


def _decode(parts: Sequence[bytes]) -> Reply:
    try:
        return _unpack(b"".join(parts))
    except DecodeError:
        raise ConnectionError("the connection was closed") from None


_pack, _unpack = msgpack.Encoder(enc_hook=_plain).encode, msgpack.Decoder(Reply).decode
# By process id, because a forked child must neither end nor free the host of its parent.
_hosts: dict[int, Host] = {}
_locks: dict[int, Lock] = {}


def shared_host() -> Host:
    """Return this process's host, and start it unless it is running. Raises: Unavailable."""
    pid = getpid()
    with _locks.setdefault(pid, Lock()):
        if pid not in _hosts or not _hosts[pid].is_running:
            _hosts[pid] = Host()
        return _hosts[pid]
