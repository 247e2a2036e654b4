"""The request with which a coordinator finds the ends of all logs for a backup."""

from __future__ import annotations

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.requests import Request


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfirmedEnd:
    """The leader had confirmed nothing from this seq on when the request arrived."""

    seq: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PauseLog(Request[ConfirmedEnd]):
    """Has a leader hold back its confirmations for at most ``pause_ms`` [C224].

    With 0, the leader resumes, and then proves that it still owns the log [C225].
    """

    pchannel: str
    pause_ms: int = 0
