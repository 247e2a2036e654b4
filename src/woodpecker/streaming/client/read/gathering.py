"""Gathers the small deliveries that have arrived, so that a blocking reader gets them at once."""

from __future__ import annotations

from collections.abc import Callable

from woodpecker.base.runtime.handout import GATHER_BYTES, GATHER_ITEMS
from woodpecker.streaming.client.read.consumer import Delivery

Numbered = tuple[int, Delivery]  # with the index of its partition


class Gathering:
    """Polls ahead of the program, and keeps an error back until the program has come to it."""

    def __init__(self) -> None:
        self._error: Exception | None = None

    def check(self) -> None:
        """Raise the error that came after the gathered deliveries, once."""
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None

    def after(self, first: Numbered, poll: Callable[[], Numbered | None]) -> list[Numbered]:
        """Return ``first`` and the deliveries that follow it without a wait, up to the limits."""
        found, count, size_bytes = [first], 0, 0
        while True:
            _, last = found[-1]
            count += len(last.messages) or 1
            # The first parts of a Kafka batch have no cost of their own.
            size_bytes += last.cost_bytes + last.lent_bytes or sum(
                message.size_bytes for message in last.messages
            )
            if count >= GATHER_ITEMS or size_bytes >= GATHER_BYTES:
                return found
            try:
                following = poll()
            except Exception as error:  # noqa: BLE001  ``check`` raises it
                # Its traceback refers to the reader, which must be free to be dropped.
                self._error = error.with_traceback(None)
                return found
            if following is None:
                return found
            found.append(following)
