"""Reports all open replicas of one client in one request, which also renews their leases."""

import asyncio
import logging
import os
import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Protocol

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.connection.calls import ask_if_reachable
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.requests.replicas import (
    MOST_REPORTS,
    REPORT_MS,
    ReplicaReport,
    ReportReplicas,
)

MOST_BOOKMARK_CHARS = 1 << 20  # in one request
PARTING_S = 3.0  # how long to wait for a request whose loss only lets a lease expire

_log = logging.getLogger("woodpecker.replica")


class Reported(Protocol):
    """An open replica."""

    def report(self) -> ReplicaReport: ...
    def lose_save(self, number: int) -> None: ...


def node_name(env: Environment) -> str:
    """Return how operators see this client."""
    return env.name or f"{socket.gethostname()}:{os.getpid()}"


class Reporter:
    """Its task runs only while the client has an open replica."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._all: dict[Reported, None] = {}
        self._changed: dict[Reported, None] = {}
        self._has_changed = asyncio.Event()
        self._turn = asyncio.Lock()  # so that no report overtakes a later one
        self._scope = Scope(env.runtime)

    def add(self, replica: Reported) -> None:
        """Report a replica from now on."""
        if not self._all:
            self._scope.loop(self._run, "report replicas")
        self._all[replica] = None

    def hurry(self, replica: Reported) -> None:
        """Report a replica at once, because its state has changed."""
        if replica in self._all:
            self._changed[replica] = None
            self._has_changed.set()

    async def remove(self, replica: Reported) -> None:
        """Send a replica's last report. If that fails, the service lets its leases expire."""
        if replica not in self._all:
            return
        del self._all[replica]
        self._changed[replica] = None
        if not self._all:
            await self._scope.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(PARTING_S):
                await self._send(())

    async def close(self) -> None:
        """Stop reporting, because the client is closed."""
        self._all, self._changed = {}, {}
        await self._scope.close()

    async def _run(self) -> None:
        clock = self._env.runtime.monotonic_ms
        while True:
            with suppress(TimeoutError):
                due_ms = clock() + REPORT_MS
                while (left_ms := due_ms - clock()) > 0:
                    async with asyncio.timeout(left_ms / 1000):
                        await self._has_changed.wait()
                    self._has_changed.clear()
                    await self._send(())
            await self._send(self._all)

    async def _send(self, also: Iterable[Reported]) -> None:
        async with self._turn:
            replicas, self._changed = self._changed | dict.fromkeys(also), {}
            reports = {replica: replica.report() for replica in replicas}
            lost: set[str] = set()
            for some in _requests(reports.values()):
                try:
                    request = ReportReplicas(reports=some)
                    reply = await ask_if_reachable(self._env, request, "report replicas")
                except WoodpeckerError as error:
                    _log.debug("%s", error)
                else:
                    lost.update(reply.lost_saves if reply else ())
            for replica, report in reports.items():
                if report.session in lost:
                    replica.lose_save(report.saving_number)


def _requests(reports: Iterable[ReplicaReport]) -> Iterator[list[ReplicaReport]]:
    some, chars = list[ReplicaReport](), 0
    for report in reports:
        some.append(report)
        chars += len(report.bookmark)
        if len(some) == MOST_REPORTS or chars >= MOST_BOOKMARK_CHARS:
            yield some
            some, chars = [], 0
    if some:
        yield some
