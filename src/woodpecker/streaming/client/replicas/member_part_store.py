"""Keeps the parts of a replica's snapshots in the service's store, through any member."""

import asyncio
from collections import Counter
from collections.abc import Sequence

from woodpecker.base.runtime.retry import Backoff
from woodpecker.errors import Closed, NotWritten, Unavailable
from woodpecker.log.replicas.part_store import Need
from woodpecker.log.replicas.uploading import WRITES_AT_ONCE
from woodpecker.streaming.client.connection.failures import HANDLED, as_error
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.parts import GetPart, PutPart
from woodpecker.streaming.requests.replicas import ReplicaRef

CALL_MS = 30_000
SLOW_MS = 5_000  # requests share the link, so on a slow one a full window would only time out
FIRST_WIDTH = 8
SHUNNED_MS = 10_000
LONGEST_QUOTA_PAUSE_MS = 10_000  # the quota may be raised meanwhile


class MemberPartStore:
    """Spreads the requests over the members that lead logs, and goes on when one of them fails.

    A request is given up once none has succeeded for the client's ``timeout_s``.

    Args:
        channel, vcid, replica, is_whole: as in ``ReplicaRef``.
        prefix: that of the folder in a head, or in ``SaveBegun``.
        log: that folder's, to read from a user's log in the service's store.
    """

    def __init__(
        self,
        env: Environment,
        *,
        channel: str,
        vcid: int,
        replica: str,
        is_whole: bool,
        prefix: str,
        log: str = "",
    ) -> None:
        self._env = env
        self._ref = ReplicaRef(channel=channel, name=replica, vcid=vcid, is_whole=is_whole)
        self._prefix = prefix
        self._log = log
        self._running = Counter[str]()  # by address
        self._failed_ms: dict[str, float] = {}
        self._width = FIRST_WIDTH
        self._ended = asyncio.Event()
        self._progress_ms = 0.0

    async def put(self, name: str, data: bytes, need: Need) -> None:
        request = PutPart(
            replica=self._ref, prefix=self._prefix, part=name, data=data,
            left_bytes=need.left_bytes, whole_bytes=need.whole_bytes,
        )  # fmt: skip
        if no_room := (await self._ask(request, "saving")).no_room:
            raise NotWritten(f"{self._what('saving')}: {no_room}")

    async def get(self, name: str, start: int, length: int) -> bytes | memoryview | None:
        request = GetPart(
            replica=self._ref,
            prefix=self._prefix,
            part=name,
            start=start,
            length=length,
            log=self._log,
        )
        found = await self._ask(request, "loading")
        return None if found.is_missing else found.data

    async def sizes(self) -> None:
        """The service has checked the base that it names."""

    async def discard(self, names: Sequence[str]) -> None:
        """The service deletes the objects of a save that ends without being listed."""

    def _what(self, doing: str) -> str:
        return f"{doing} a snapshot of replica {self._ref.name!r} of channel {self._ref.channel!r}"

    async def _ask[Reply](self, request: Request[Reply], doing: str) -> Reply:
        runtime, what = self._env.runtime, self._what(doing)
        backoff, began_ms = Backoff(runtime), runtime.monotonic_ms()
        while True:
            if self._env.routing.is_closed:
                raise Closed(f"{what}: this client is closed; connect again")
            try:
                return await self._ask_once(request)
            except Refused as error:
                met = error.refusal
            if met.kind not in HANDLED:
                raise as_error(met, what)
            if met.reason == QUOTA:
                await runtime.sleep_ms(min(met.after_ms, LONGEST_QUOTA_PAUSE_MS))
                continue
            idle_ms = runtime.monotonic_ms() - max(began_ms, self._progress_ms)
            # One silent member can use up all the time, so another one gets a try in any case.
            if backoff.failures and idle_ms >= self._env.timeout_ms:
                raise Unavailable(f"{what}: no progress for {idle_ms / 1000:.0f} s: {met.message}")
            await backoff.pause()

    async def _ask_once[Reply](self, request: Request[Reply]) -> Reply:
        while self._running.total() >= self._width:
            await self._ended.wait()
        runtime, address = self._env.runtime, self._choose()
        began_ms, is_quick = runtime.monotonic_ms(), False
        self._running[address] += 1
        try:
            reply = await self._env.dialer.endpoint(address).call(request, timeout_ms=CALL_MS)
        except Refused as error:
            if error.refusal.reason == QUOTA:
                self._progress_ms = runtime.monotonic_ms()
            else:
                self._failed_ms[address] = runtime.monotonic_ms()
            raise
        else:
            self._progress_ms = runtime.monotonic_ms()
            is_quick = self._progress_ms - began_ms < SLOW_MS
            return reply
        finally:
            self._running[address] -= 1
            wanted = self._width + 1 if is_quick else self._width // 2
            self._width = min(max(wanted, 1), WRITES_AT_ONCE)
            self._ended.set()
            self._ended = asyncio.Event()

    def _choose(self) -> str:
        """Return the member with the fewest requests, among those that have not failed lately."""
        runtime, entries = self._env.runtime, self._env.routing.map.entries.values()
        addresses = dict.fromkeys(entry.address for entry in entries if entry.address)
        if not addresses:
            text = "no streaming node is known: see `woodpecker status`"
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))
        since_ms = runtime.monotonic_ms() - SHUNNED_MS

        def rank(address: str) -> tuple[float, int, float]:
            failed_ms = max(self._failed_ms.get(address, since_ms), since_ms)
            return failed_ms, self._running[address], runtime.random()

        return min(addresses, key=rank)
