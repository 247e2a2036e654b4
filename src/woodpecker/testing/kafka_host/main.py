"""The program of the host, which runs the brokers of one test process until that one ends."""

import asyncio
import faulthandler
import gc
import logging
import os
import secrets
import threading
import time
from collections import deque
from contextlib import closing, suppress
from itertools import count
from typing import Any

from msgspec import msgpack

from woodpecker.base.host.machine import raise_open_files_limit
from woodpecker.errors import Closed, WoodpeckerError
from woodpecker.testing.kafka_host.broker import Broker
from woodpecker.testing.kafka_host.messages import HOST, LENGTH, READY, Call, Reply
from woodpecker.testing.kafka_host.options import parse_options

PARENT_CHECK_S = 0.2
LOGS_MAX_COUNT = 1_000

_log = logging.getLogger("woodpecker.testing")


class _Logs(logging.Handler):
    """Keeps the newest log records for the next reply."""

    def __init__(self) -> None:
        super().__init__()
        self._kept: deque[tuple[str, int, str]] = deque(maxlen=LOGS_MAX_COUNT)

    def emit(self, record: logging.LogRecord) -> None:
        text = self.format(record).encode(errors="replace").decode()
        self._kept.append((record.name, record.levelno, text))

    def take(self) -> tuple[tuple[str, int, str], ...]:
        return tuple(self._kept.popleft() for _ in range(len(self._kept)))


class _Host:
    """Answers the calls of those who know its token."""

    def __init__(self, logs: _Logs) -> None:
        self._logs = logs
        self._token = secrets.token_hex(16).encode()
        self._brokers: dict[int, Broker] = {}
        self._numbers = count(1)

    async def run(self) -> None:
        server = await asyncio.start_server(self._serve, HOST, 0)
        os.write(1, b"%s %d %s\n" % (READY, server.sockets[0].getsockname()[1], self._token))
        await server.serve_forever()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError):
            if not secrets.compare_digest(await reader.readexactly(len(self._token)), self._token):
                return
            (size,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
            call = msgpack.decode(await reader.readexactly(size), type=Call)
            result, error = None, None
            try:
                result = await self._carry_out(call, reader)
            except (WoodpeckerError, TimeoutError) as raised:
                error = type(raised).__name__, str(raised)
            except Exception as bug:  # noqa: BLE001  a bug fails only this call
                _log.exception("the test broker failed in %s", call.method)
                error = type(bug).__name__, f"the test broker failed in {call.method}: {bug!r}"
            writer.write(msgpack.encode(Reply(result, error, self._logs.take())))
            await writer.drain()

    async def _carry_out(self, call: Call, caller: asyncio.StreamReader) -> Any:
        if call.method == "start":
            broker = Broker(parse_options(*call.arguments))
            await broker.open()
            number = next(self._numbers)
            self._brokers[number] = broker
            return number, broker.port
        if call.broker not in self._brokers:
            raise Closed("this broker was closed")
        if call.method == "close":
            return await self._brokers.pop(call.broker).close()
        # Only ``records`` waits for long, and it stops when its caller has left.
        more = [caller.at_eof] if call.method == "records" else []
        return await getattr(self._brokers[call.broker], call.method)(*call.arguments, *more)


def _exit_at_end_of_input() -> None:
    with suppress(OSError):
        os.read(0, 1)
    os._exit(0)


def _exit_without(parent: int) -> None:
    """A forked child of the test keeps our input open after the test has been killed."""
    while os.getppid() == parent:
        time.sleep(PARENT_CHECK_S)
    os._exit(0)


def main() -> None:
    """Serve until the parent process ends."""
    threading.Thread(target=_exit_at_end_of_input, daemon=True).start()
    threading.Thread(target=_exit_without, args=[os.getppid()], daemon=True).start()
    faulthandler.cancel_dump_traceback_later()
    raise_open_files_limit()
    logs = _Logs()
    logging.getLogger().addHandler(logs)
    logging.getLogger("woodpecker").setLevel(logging.INFO)
    # The modules stay for good, so no collection needs to look at them.
    gc.freeze()
    asyncio.run(_Host(logs).run())
