"""Takes memory back from clients that have stalled, while others wait for it.

Whoever holds memory for a client says how to see its progress, and how to free that memory, which
often means disconnecting it. ``core/memory.py`` has the rules.
"""

import asyncio
from collections.abc import Callable, Sequence

from msgspec import Struct

from woodpecker.streaming.core import memory as rules
from woodpecker.streaming.core.memory import Line

CHECK_MS = 500
CUT_HOSTS, CUT_REMEMBERED_S = 1_000, 600


class Client(Struct, frozen=True):
    """A connection's host, and how often in a row that host had been disconnected when it opened."""

    host: str = ""
    cuts: int = 0


class _Watch[Waiter](Struct):
    held_in: Callable[[Line[Waiter]], int]
    progress: Callable[[], int | None]
    unseen_bytes: int
    client: Client | None
    seen: int | None = None
    still_ms: int = 0
    blocking_ms: int = 0  # the part of ``still_ms`` in which others waited for its memory

    def count_round(self, *, is_blocking: bool) -> None:
        before, self.seen = self.seen, self.progress()
        if self.seen != before:
            self.still_ms = self.blocking_ms = 0
        else:
            self.still_ms += CHECK_MS
            self.blocking_ms += CHECK_MS * is_blocking

    @property
    def is_overdue(self) -> bool:
        unseen_bytes = self.unseen_bytes if self.seen is None else 0
        cuts = self.client.cuts if self.client else 0
        return self.blocking_ms >= rules.patience_ms(unseen_bytes, cuts)


class Stalls[Waiter]:
    """Watches the clients that hold memory in the given parts of a budget.

    Attributes:
        reclaimed: how often a stalled client has lost what it held.
    """

    def __init__(self, lines: Sequence[Line[Waiter]]) -> None:
        self.reclaimed = 0
        self._lines = lines
        self._watched: dict[Callable[[], None], _Watch[Waiter]] = {}
        self._offered: dict[Callable[[], None], Callable[[Line[Waiter]], int]] = {}
        self._is_taking_offers = False
        self._cuts: dict[str, tuple[int, float]] = {}  # by host, with the time of the last one
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_idle(self) -> bool:
        """Whether nobody is watched."""
        return not self._watched and not self._offered

    def client(self, host: str) -> Client:
        """Describe a connection that opens now. Only its host shows that a client has returned."""
        cuts, at_s = self._cuts.get(host, (0, 0.0))
        is_recent = cuts and asyncio.get_running_loop().time() - at_s < CUT_REMEMBERED_S
        return Client(host, cuts if is_recent else 0)

    def watch(
        self,
        reclaim: Callable[[], None],
        held_in: Callable[[Line[Waiter]], int],
        progress: Callable[[], int | None] = int,
        unseen_bytes: int = 0,
        client: Client | None = None,
    ) -> None:
        """Call ``reclaim`` once, if ``progress`` keeps its value while others wait for too long.

        Args:
            held_in: returns how much of a part ``reclaim`` would free.
            unseen_bytes: while ``progress`` returns None, the client gets the time to read this.
            client: the one that ``reclaim`` disconnects, if it does.
        """
        self._watched[reclaim] = _Watch(held_in, progress, unseen_bytes, client)
        self.check_later()

    def offer(self, reclaim: Callable[[], None], held_in: Callable[[Line[Waiter]], int]) -> None:
        """Call ``reclaim`` as soon as others wait, because its client has said that it pauses."""
        self._offered[reclaim] = held_in
        self.check_later()

    def is_watched(self, reclaim: Callable[[], None]) -> bool:
        """Return whether ``watch`` is in force for it."""
        return reclaim in self._watched

    def unwatch(self, reclaim: Callable[[], None]) -> None:
        """Undo ``watch`` and ``offer``. Idempotent."""
        self._offered.pop(reclaim, None)
        self._watched.pop(reclaim, None)

    def check_later(self) -> None:
        """Make sure that a check follows. Call this when somebody has to wait for memory."""
        if self._timer is None and self._watched:
            self._timer = asyncio.get_running_loop().call_later(CHECK_MS / 1000, self._check)
        if self._offered and not self._is_taking_offers:
            self._is_taking_offers = True
            asyncio.get_running_loop().call_soon(self._take_offers)

    def _take_offers(self) -> None:
        self._is_taking_offers = False
        for line in self._lines:
            for reclaim, held_in in list(self._offered.items()) if line.waiting else ():
                if line.waiting and held_in(line):
                    self.unwatch(reclaim)
                    reclaim()

    def _check(self) -> None:
        """Count rounds instead of reading a clock, so that no client is blamed for a pause here."""
        self._timer = None
        lacking = {line: size for line in self._lines if (size := line.end_round())}
        for watch in self._watched.values():
            watch.count_round(is_blocking=any(map(watch.held_in, lacking)))
        for line, lacking_bytes in lacking.items():
            stalls = {
                reclaim: rules.Stall(held_bytes, watch.still_ms, watch.client is not None)
                for reclaim, watch in self._watched.items()
                if watch.is_overdue and (held_bytes := watch.held_in(line))
            }
            for reclaim in rules.to_reclaim(stalls, lacking_bytes):
                self._reclaim(reclaim)
        # Connections are followed before any shortage, to know which has stalled for longest.
        if lacking or any(watch.client for watch in self._watched.values()):
            self.check_later()

    def _reclaim(self, reclaim: Callable[[], None]) -> None:
        if (watch := self._watched.pop(reclaim, None)) is None:
            return
        if (client := watch.client) is not None:
            cuts = max(client.cuts + 1, self.client(client.host).cuts)
            self._cuts.pop(client.host, None)
            self._cuts[client.host] = cuts, asyncio.get_running_loop().time()
            if len(self._cuts) > CUT_HOSTS:
                del self._cuts[next(iter(self._cuts))]
        self.reclaimed += 1
        reclaim()
