"""The request that asks whether a channel can have a mode."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests.base import Callers, Request, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class ModeChecked:
    """``problem`` says why a new channel would be refused and what to do, or is empty."""

    problem: str = ""


@declare(Service.COORDINATOR, needs=Callers.USERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class CheckMode(Request["ModeChecked"]):
    """Asks whether a new channel can have a mode."""

    mode: str = ""
