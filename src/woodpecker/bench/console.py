"""``bench console``: what the console costs a service under a steady load, with nobody and with many people looking."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from woodpecker.base.host.machine import cpu_seconds_of, now, rss_mb
from woodpecker.bench.append import Say
from woodpecker.bench.processes import HOST, free_port
from woodpecker.bench.report import Row
from woodpecker.bench.stream_systems import Service, service
from woodpecker.bench.target import Target, open_target
from woodpecker.errors import InvalidRequest, Unavailable

RATE_S = 200  # messages that are written meanwhile
POLL_S = 2.0  # as the overview asks
READY_S = 30.0
MOST_ANSWER_BYTES = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsolePlan:
    """``people``: each has the overview open. ``seconds``: of each part."""

    people: int = 10
    seconds: float = 15.0


async def run(target: Target, wanted: ConsolePlan, say: Say) -> list[Row]:
    """Rows: without a console; with one that nobody looks at; with ``people``.

    Raises: InvalidRequest: not a directory. Unavailable: the service does not start or answer.
    """
    if target.directory is None or target.storage is not None:
        raise InvalidRequest("bench console works in a directory: give --store DIR")
    directory = target.directory
    async with open_target(str(directory)) as inner:  # beside what the service logs
        say("without a console")
        rows = [await _with_service(inner.url, directory, wanted, 0, "")]
        for people in (0, wanted.people):
            say(f"people who look: {people}")
            address = f"{HOST}:{free_port()}"
            rows.append(await _with_service(inner.url, directory, wanted, people, address))
        return rows


async def _with_service(
    store: str, directory: Path, wanted: ConsolePlan, people: int, http: str
) -> Row:
    flags = ("--http", http) if http else ()
    async with service(store, directory, *flags) as running:
        if http:
            await _until_ready(http)
        looking = [asyncio.create_task(_look(http)) for _ in range(people)]
        writing = asyncio.create_task(_write(running))
        try:
            await asyncio.sleep(POLL_S)  # what comes once is not counted
            cpu, begin = cpu_seconds_of(running.pid), now()
            await asyncio.sleep(wanted.seconds)
            used = (cpu_seconds_of(running.pid) - cpu) / (now() - begin)
        finally:
            await _end([*looking, writing])
        figures = {"service_cpu_percent": 100 * used, "service_rss_mb": rss_mb(running.pid)}
        name = f"console, {people} people look" if http else "no console"
        return Row(name=name, figures=figures)


async def _write(running: Service) -> None:
    channel = await running.client.create_channel("console", exist_ok=True)
    async with channel.producer() as producer:
        while True:
            await producer.send(b"x" * 100)
            await asyncio.sleep(1 / RATE_S)


async def _until_ready(address: str) -> None:
    """Raises: Unavailable: the service shows nothing within ``READY_S``."""
    begin = now()
    while True:
        try:
            return await _ask(address)
        except Unavailable:
            if now() - begin > READY_S:
                raise
            await asyncio.sleep(0.1)


async def _look(address: str) -> None:
    """As a browser with the overview open. Raises: Unavailable: it is not answered."""
    while True:
        await _ask(address)
        await asyncio.sleep(POLL_S)


async def _ask(address: str) -> None:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        writer.write(f"GET /api/v1/overview HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if b" 200 " not in head.partition(b"\r\n")[0]:
            raise Unavailable(f"the console at {address} answers {head[:200]!r}")
        size = next(
            int(line.partition(b":")[2])
            for line in head.lower().split(b"\r\n")
            if line.startswith(b"content-length:")
        )
        json.loads(await reader.readexactly(min(size, MOST_ANSWER_BYTES)))
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def _end(tasks: list[asyncio.Task[None]]) -> None:
    """Raises: what has ended one of them before."""
    for task in tasks:
        task.cancel()
    for task in tasks:
        with suppress(asyncio.CancelledError):
            await task
