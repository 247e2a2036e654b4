"""Follows the routing map to find the pchannels that are between two leaders."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.streaming.client.connection.routing import Routing

# A move on a distant bucket takes about a second. One that takes longer than this may never end.
MOVE_MS = 2_000.0
# Until then, a Kafka client retries often by itself, and should learn soon that the leader has left.
EARLY_MS = 500.0
# For this long after a member's start, a log without a leader is probably about to get one.
STARTING_MS = 5_000.0
# A request that holds nothing else up waits until a move is this old. Clients give up after 10 s.
LONG_MOVE_MS = 5_000.0
# The port of a process that has died refuses at once, so a slower probe is not waited for.
PROBE_MS = 500.0
PROBES_APART_MS = 10.0  # on average, which bounds their cost


class Moves:
    """Lets callers wait for the moves that are about to end. Use it on one event loop."""

    def __init__(self, routing: Routing, runtime: Runtime) -> None:
        self._routing = routing
        self._runtime = runtime
        self._served: set[str] = set()
        self._began_ms: dict[str, float] = {}
        self._leaders: set[str] = set()  # the incarnations that led when nothing last moved
        self._replaced_ms = -math.inf
        self._changed = asyncio.Event()
        routing.watch(self._note_map)
        self._note_map()

    def since_departure_ms(self) -> float:
        """Return the time since a process's last pchannel got a new leader, or infinity in a move."""
        return math.inf if self._began_ms else self._runtime.monotonic_ms() - self._replaced_ms

    async def wait(self) -> None:
        """Wait for the moves that are older than ``EARLY_MS``, until they are ``MOVE_MS`` old."""
        latest_ms = self._runtime.monotonic_ms() - EARLY_MS
        for name, began_ms in list(self._began_ms.items()):
            left_ms = began_ms + MOVE_MS - self._runtime.monotonic_ms()
            if began_ms <= latest_ms and left_ms > 0:
                with suppress(TimeoutError):
                    async with asyncio.timeout(left_ms / 1000):
                        while name in self._began_ms:
                            await self._changed.wait()

    def newest_ms(self) -> float:
        """Return when the newest move began, or minus infinity if there is none."""
        return max(self._began_ms.values(), default=-math.inf)

    async def wait_for_change(self, most_ms: float) -> None:
        """Wait until the map changes, but no longer than this."""
        with suppress(TimeoutError):
            async with asyncio.timeout(most_ms / 1000):
                await self._changed.wait()

    def _note_map(self) -> None:
        now_ms = self._runtime.monotonic_ms()
        served = set(filter(self._routing.owner, self._routing.map.entries))
        known = self._served | self._began_ms.keys()
        # The partitions of a log that was just split off are between two leaders too.
        children = {
            cession.child
            for cession in self._routing.map.holders.cessions
            if cession.parent in known
        }
        moving = (known | children) - served
        self._began_ms = {name: self._began_ms.get(name, now_ms) for name in sorted(moving)}
        self._served = served
        if not moving:
            leaders = {self._routing.map.entries[name].incarnation for name in served}
            if self._leaders - leaders:
                self._replaced_ms = now_ms
            self._leaders = leaders
        self._changed.set()
        self._changed = asyncio.Event()


class NextLeaders:
    """Lets callers wait for the successors of leaders that have left or died.

    Clients notice a death before the coordinator does, so the map's leaders are probed.

    Args:
        node: This process, which needs no probe.
        answers: Probes a node.
    """

    def __init__(
        self, routing: Routing, runtime: Runtime, moves: Moves, node: str,
        answers: Callable[[str], Awaitable[bool]],
    ) -> None:  # fmt: skip
        self._routing, self._runtime, self._moves = routing, runtime, moves
        self._node, self._answers = node, answers
        self._shared_probe = SharedQuestions(runtime, self._probe)
        # Both have only nodes that the map names.
        self._next_probe_ms: dict[str, float] = {}
        self._silent_ms: dict[str, float] = {}  # since when
        routing.watch(self._forget_replaced)

    async def wait(self, leaders: Iterable[str]) -> bool:
        """Wait if one of these nodes is "" or dead, and return whether they may have changed."""
        nodes, known = set(leaders) - {self._node}, self._routing.map
        until_ms = self._runtime.monotonic_ms() + LONG_MOVE_MS
        if (others := nodes - {""}) and self._left_ms(nodes, until_ms) <= 0:
            with suppress(TimeoutError):
                async with asyncio.timeout(PROBE_MS / 1000):
                    await asyncio.gather(*map(self._shared_probe, sorted(others)))
        has_left = self._routing.map is not known and not others <= self._leading()
        # A dead leader's logs have no leader for a while, and other logs may move along with them.
        if self._left_ms(nodes, until_ms) > 0 or has_left:
            while (left_ms := self._left_ms({"", *nodes}, until_ms)) > 0:
                await self._moves.wait_for_change(left_ms)
        return self._routing.map is not known

    def _left_ms(self, nodes: set[str], until_ms: float) -> float:
        """Return for how long it is still worth waiting for the successors of these nodes."""
        began_ms = self._moves.newest_ms() if "" in nodes else -math.inf
        for node, silent_ms in self._silent_ms.items():
            if node in nodes:
                began_ms = max(began_ms, silent_ms)
        return min(began_ms + LONG_MOVE_MS, until_ms) - self._runtime.monotonic_ms()

    async def _probe(self, node: str) -> None:
        runtime = self._runtime
        if (early_ms := self._next_probe_ms.get(node, -math.inf) - runtime.monotonic_ms()) > 0:
            await runtime.sleep_ms(early_ms)
        if node not in (others := self._leading() - {self._node}):
            return
        self._next_probe_ms[node] = runtime.monotonic_ms() + PROBES_APART_MS * len(others)
        if await self._answers(node):
            self._silent_ms.pop(node, None)
        elif node in self._leading():
            self._silent_ms.setdefault(node, self._runtime.monotonic_ms())

    def _leading(self) -> set[str]:
        owners = map(self._routing.owner, self._routing.map.entries)
        return {owner.node for owner in owners if owner is not None}

    def _forget_replaced(self) -> None:
        leading = self._leading()
        for table in (self._next_probe_ms, self._silent_ms):
            for node in table.keys() - leading:
                del table[node]


class FirstLeaders:
    """Lets callers wait for the leaders that logs get right after a member's start.

    Until the coordinator has noticed the start, the map may name the member's previous process.
    """

    def __init__(self, routing: Routing, runtime: Runtime, node: str, incarnation: str) -> None:
        self._routing = routing
        self._runtime = runtime
        self._node, self._incarnation = node, incarnation
        self._until_ms = runtime.monotonic_ms() + STARTING_MS

    async def wait(self, leaders: Iterable[str]) -> bool:
        """Wait if one of these nodes is "" or outdated, and return whether they may have changed."""
        left_ms = self._until_ms - self._runtime.monotonic_ms()
        if left_ms <= 0 or not self._missing().intersection(leaders):
            return False
        changed = asyncio.Event()
        watch = self._routing.watch(changed.set)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(left_ms / 1000):
                    while self._missing():
                        changed.clear()
                        await changed.wait()
        finally:
            self._routing.unwatch(watch)
        return True

    def _missing(self) -> set[str]:
        """Return the names under which the map shows the logs that nobody serves."""
        owners = [*map(self._routing.owner, self._routing.map.entries)] or [None]
        return {
            "" if owner is None else owner.node
            for owner in owners
            if owner is None
            or (owner.node == self._node and owner.incarnation != self._incarnation)
        }
