"""Divides one connection's turns under the quotas on reading among its partitions."""

from collections.abc import Callable, Sequence

from woodpecker.streaming.auth.read_rates import Reader

KNOWN_PARTITIONS = 100_000


class ReadTurns:
    """Remembers in which order the limited partitions of a connection were served.

    A turn is usually enough for only one partition, and not every client varies the order in which
    it names them.

    Attributes:
        reader: The connection's place in the lines of the quotas.
    """

    def __init__(self, on_turn: Callable[[], None]) -> None:
        self.reader = Reader(on_turn)
        self._served: dict[int, int] = {}  # by vcid
        self._count = 0

    def rank(self, vcid: int) -> int:
        """Return a number that is lowest for the partition that has waited longest."""
        return self._served.get(vcid, 0)

    def served(self, vcids: Sequence[int]) -> None:
        """Let all other partitions go before these. The first had most room, so it comes last."""
        if len(self._served) >= KNOWN_PARTITIONS:
            self._served.clear()
        for vcid in reversed(vcids):
            self._count += 1
            self._served[vcid] = self._count
