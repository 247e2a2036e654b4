"""The requests by which a channel's partitions agree that every key is in its own [C1239]."""

from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare


@declare(Service.COORDINATOR, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class AgreeOnKeys(Request[Done]):
    """A leader asks for the agreement in the channel of its partition ``name``.

    A refusal with the reason ``CONDITIONAL`` is final. After any other, ask again.
    """

    name: str
    vcid: int
    partitions: int


class GuardStep(StrEnum):
    """What a partition is to do."""

    CHECK = "check"
    GUARD = "guard"
    GUARD_AND_CHECK = "guard_and_check"
    AGREE = "agree"


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class GuardPartition(Request[Done]):
    """The coordinator orders one step of partition ``number``. It is LATER until it is finished."""

    pchannel: str
    vcid: int
    step: GuardStep
    topic: str
    number: int
    partitions: int
