"""The requests about broadcasts (BroadcastService)."""

from collections.abc import Sequence
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.values import (
    PartitionId,
    Position,
    Properties,
)
from woodpecker.streaming.requests.base import Callers, Request, Service, declare


@declare(Service.COORDINATOR, needs=Action.WRITE)
@dataclass(frozen=True, slots=True, kw_only=True)
class Broadcast(Request["BroadcastInfo"]):
    """-> BroadcastInfo, when it is done. Idempotent by key."""

    key: str
    targets: Sequence[str]
    payload: bytes
    type: str = ""
    resources: Sequence[str] = ()
    generated_key_s: int = 0  # the client has made the key up, and needs it for this long
    user_prefix: str = ""  # what the server has put before the caller's key


@declare(Service.COORDINATOR, needs=Callers.USERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class GetBroadcast(Request["BroadcastInfo"]):
    """-> BroadcastInfo."""

    key: str


@declare(Service.COORDINATOR, needs=Action.OPERATE)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListBroadcasts(Request["BroadcastList"]):
    """-> BroadcastList: all that are not done."""


@declare(Service.COORDINATOR, needs=Action.OPERATE, audit="resume broadcast")
@dataclass(frozen=True, slots=True, kw_only=True)
class ResumeBroadcast(Request["BroadcastInfo"]):
    """-> BroadcastInfo. A person's decision: try the parked targets again, or ``skip`` them."""

    key: str
    skip: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastInfo:
    """One broadcast; a position per channel where it was written."""

    id: int
    key: str
    state: str
    positions: dict[str, Position] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    reason: str = ""
    origins: dict[str, PartitionId] = field(default_factory=dict)  # of the positions, if known


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastList:
    """Broadcasts by id."""

    broadcasts: Sequence[BroadcastInfo]


@declare(Service.COORDINATOR, needs=Action.WRITE)
@dataclass(frozen=True, slots=True, kw_only=True)
class SendBroadcast(Broadcast):
    """-> BroadcastInfo. A broadcast with options that must not be ignored.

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


@declare(Service.COORDINATOR, needs=Callers.USERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class CheckBroadcast(Request["BroadcastChecked"]):
    """Asks about the broadcast whose id a consumer has found in a message [C829]."""

    id: int
