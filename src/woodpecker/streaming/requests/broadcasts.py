"""The requests about broadcasts that feature level 10 adds."""

from __future__ import annotations

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.requests import Broadcast, Request


@dataclass(frozen=True, slots=True, kw_only=True)
class SendBroadcast(Broadcast):
    """-> BroadcastInfo. A broadcast with options that must not be ignored [C827].

    It is a call of its own, because older servers refuse those, but drop fields that they lack.
    """

    barrier: bool = False
    properties: Properties = ()
    remember_s: int = 0  # how long the key is remembered once it is done; 0 means for ever

    @property
    def options(self) -> str:
        """Name the options that are set, for a refusal."""
        named = {
            "barrier=True": self.barrier,
            "properties": self.properties,
            "remember_s": self.remember_s,
        }
        return " and ".join(name for name, value in named.items() if value) or "options"


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastChecked:
    """Once ``is_finished``, no partition is going to get the broadcast any more."""

    is_finished: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckBroadcast(Request["BroadcastChecked"]):
    """Asks about the broadcast whose id a consumer has found in a message [C829]."""

    id: int
