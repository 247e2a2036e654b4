"""The requests that read and change the cluster's default retention."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.requests.base import Request, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class DefaultRetention:
    """Describes the default retention.

    Attributes:
        retention_ms: -1 means forever, and so does None, which says that no default is set.
        topics: the number of topics that follow the default.
        pending: how many of those the coordinator has yet to update.
    """

    retention_ms: int | None = None
    topics: int = 0
    pending: int = 0


@declare(Service.COORDINATOR, needs=Action.OPERATE)
@dataclass(frozen=True, slots=True, kw_only=True)
class GetDefaultRetention(Request["DefaultRetention"]):
    """Asks for the default retention."""


@declare(Service.COORDINATOR, needs=Action.CONFIGURE_CLUSTER, audit="set default retention")
@dataclass(frozen=True, slots=True, kw_only=True)
class SetDefaultRetention(Request["DefaultRetention"]):
    """Sets the default retention, or removes it with None. It is safe to repeat."""

    retention_ms: int | None = None
