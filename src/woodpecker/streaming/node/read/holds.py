"""Tells whoever raises a channel's start what its subscriptions have done since they were read."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.streaming.core.expiry import NOT_HELD


class HoldChanges:
    """The changes to subscriptions that went through one leader since ``clear`` was called.

    Reading the subscriptions and raising a start are separate steps. A subscription that is created
    or reset between them must still hold its messages [C22].

    Attributes:
        changed: the vcids of the channels in which a subscription was written or deleted.
    """

    def __init__(self) -> None:
        self.changed: set[int] = set()
        self._placing: list[tuple[int, int]] = []  # the vcid and seq of each unfinished write
        self._placed: dict[int, int] = {}

    @contextmanager
    def placing(self, vcid: int, seq: int) -> Iterator[None]:
        """Hold a channel from ``seq`` on while a subscription is being put there."""
        self._placing.append((vcid, seq))
        try:
            yield
        finally:
            self._placing.remove((vcid, seq))
            self._placed[vcid] = min(seq, self._placed.get(vcid, NOT_HELD))

    def lowest(self, vcid: int) -> int:
        """Return the lowest seq at which a subscription of the channel was or is being placed."""
        unfinished = [seq for other, seq in self._placing if other == vcid]
        return min([self._placed.get(vcid, NOT_HELD), *unfinished])

    @property
    def lowest_unfinished(self) -> int:
        """The lowest seq at which a subscription of any channel is being placed right now."""
        return min([NOT_HELD, *(seq for _, seq in self._placing)])

    def clear(self) -> None:
        """Forget the finished changes. Call this right before the subscriptions are read."""
        self.changed.clear()
        self._placed.clear()
