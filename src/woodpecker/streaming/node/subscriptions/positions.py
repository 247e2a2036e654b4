"""Keeps the positions of a log's subscriptions in memory, for retention and for metrics."""

from collections.abc import Container, Iterator, Mapping
from contextlib import contextmanager

from woodpecker.streaming.core.subscriptions.records import Key
from woodpecker.streaming.core.values import Position


class SubscriptionPositions:
    """One leader's index of the positions by channel, wherever the subscriptions are stored."""

    def __init__(self) -> None:
        self._done: dict[int, dict[str, Position]] = {}
        self._placing: list[tuple[int, Position]] = []

    def of(self, vcid: int) -> Mapping[str, Position]:
        """Return the positions in one channel, by the name of the subscription."""
        return self._done.get(vcid, {})

    def all(self, channels: Container[int]) -> dict[Key, Position]:
        """Return a copy of the positions in these channels."""
        return {
            (vcid, name): done
            for vcid, named in self._done.items()
            if vcid in channels
            for name, done in named.items()
        }

    def lowest(self, vcid: int) -> Position | None:
        """Return the lowest position in a channel, including those that are being placed."""
        return min((position for _, position in self.held(vcid)), default=None)

    def held(self, vcid: int) -> list[tuple[str, Position]]:
        """Return the names and positions in a channel, including those that are being placed."""
        placing = [("(being created)", at) for other, at in self._placing if other == vcid]
        return [*self.of(vcid).items(), *placing]

    def put(self, key: Key, done: Position | None) -> None:
        """Note a subscription's new position, or None if it was deleted."""
        vcid, name = key
        if done is not None:
            self._done.setdefault(vcid, {})[name] = done
        elif vcid in self._done:
            self._done[vcid].pop(name, None)

    def drop_channel(self, vcid: int) -> None:
        """Forget the subscriptions of a deleted channel."""
        self._done.pop(vcid, None)

    @contextmanager
    def placing(self, vcid: int, position: Position) -> Iterator[None]:
        """Hold a channel from ``position`` on while a subscription is being put there [C22]."""
        self._placing.append((vcid, position))
        try:
            yield
        finally:
            self._placing.remove((vcid, position))

    def replace(self, positions: Mapping[Key, Position]) -> None:
        """Replace the whole index."""
        self._done = {}
        for key, done in positions.items():
            self.put(key, done)
