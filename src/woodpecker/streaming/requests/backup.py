"""The requests for the cut of a backup, and for restoring a channel. All may be repeated."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests import Channel, Done, Request
from woodpecker.streaming.requests.base import Callers, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfirmedEnd:
    """The leader had confirmed nothing from this seq on when the request arrived."""

    seq: int


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class PauseLog(Request[ConfirmedEnd]):
    """Has a leader hold back its confirmations for at most ``pause_ms`` [C224].

    With 0, the leader resumes, and then proves that it still owns the log [C225].
    """

    pchannel: str
    pause_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreBegun:
    """``vcid`` is the first of the consecutive vcids that were reserved for the partitions."""

    vcid: int


@declare(Service.COORDINATOR, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class BeginRestore(Request[RestoreBegun]):
    """Asks whether a topic could be created now, before its log is written.

    ``more_vcids`` are reserved after its own, for the other topics of that log.
    """

    name: str
    partitions: int
    mode: str = ""
    more_vcids: int = 0


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreGroup(Request[Done]):
    """Gives a consumer group its offsets in partitions that no client knows yet."""

    pchannel: str
    group: str
    vcids: Sequence[int] = ()
    offsets: Sequence[int] = ()
    metadata: Sequence[str] = ()
    owner: str = ""  # used only if the group has none


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreShareGroup(Request[Done]):
    """Tells a share group that it has queues in a topic that no client knows yet.

    Attributes:
        first_vcid, partitions, applied: as in ``SharedTopic``.
        settings: the group's own. They are used only if the group does not exist.
    """

    pchannel: str
    group: str
    topic: str
    first_vcid: int
    partitions: int = 0
    applied: tuple[tuple[str, str], ...] = ()
    settings: tuple[tuple[str, str], ...] = ()
    owner: str = ""  # used only if the group has none


@declare(Service.COORDINATOR, needs=Callers.MEMBERS, audit="restore channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class FinishRestore(Request[Channel]):
    """Creates the topic whose partitions are in the new log ``pchannel`` [C245].

    The fields are those of the topic's record.
    """

    name: str
    request: str
    vcid: int
    pchannel: str
    partitions: int
    attributes: tuple[tuple[str, str], ...] = ()
    retention_age_s: int | None = None
    own_log: bool = False
    covered: int = 0
    single_subscriptions: Sequence[str] = ()
    first_partitions: int = 0


@declare(Service.COORDINATOR, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class AdoptRestore(Request[Done]):
    """Decides that all topics of a new log will be created [C246], given in the order of vcids."""

    topics: Sequence[FinishRestore] = ()
