"""The request by which the coordinator has a log scrubbed. ``core/erasure.py`` has the rules."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests.base import Callers, Request, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubState:
    """How far a log's scrub has come.

    Attributes:
        obstacle: what it waits for, or "" if it has finished the stage that was asked for.
        is_needed: the answer of the first stage.
        moved_bytes: the live bytes that it has to rewrite.
    """

    obstacle: str = ""
    is_needed: bool = False
    moved_bytes: int = 0


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ScrubLog(Request[ScrubState]):
    """Has a leader work up to a ``Stage`` of the pass ``token``, and is answered at once."""

    pchannel: str
    token: str = ""
    stage: int = 0
