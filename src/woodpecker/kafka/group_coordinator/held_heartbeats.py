"""Tracks the heartbeats that wait behind a slow request of their connection.

A client sends its next heartbeat only after the response to the last one, and responses keep their
order. So a group member whose heartbeat is held up looks dead, although the delay is the server's.
"""

import math
from collections.abc import Callable, Iterable
from typing import Any

from woodpecker.kafka.wire.frames import Request

# A member sends no heartbeats while it waits for the response to the last two.
HEARTBEATS = frozenset(
    {"Heartbeat", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat", "JoinGroup", "SyncGroup"}
)


class HeldHeartbeats:
    """Tells a group coordinator until when one connection has held up a member's heartbeat.

    Attributes:
        unanswered: Returns the requests that the connection has not responded to yet.
    """

    __slots__ = ("_last_ms", "_last_sender", "unanswered")

    def __init__(self) -> None:
        self.unanswered: Callable[[], Iterable[Request]] = tuple
        self._last_sender: tuple[str, str] | None = None
        self._last_ms = -math.inf

    def released(self, request: Request, now_ms: float) -> None:
        """Note that a response leaves which had to wait for an earlier one."""
        if (sender := _sender(request)) is not None:
            self._last_sender, self._last_ms = sender, now_ms

    def held_until_ms(self, group: str, member: str, now_ms: float) -> float:
        """Return the last time at which a heartbeat of the member was held, or minus infinity."""
        if (group, member) in map(_sender, self.unanswered()):
            return now_ms
        return self._last_ms if self._last_sender == (group, member) else -math.inf


def _sender(request: Request) -> tuple[str, str] | None:
    body: Any = request.body
    is_heartbeat = request.api.name in HEARTBEATS and body is not None
    return (body.group_id, body.member_id) if is_heartbeat else None
