"""What all unary requests share, and how each declares who serves it and who may send it."""

from collections.abc import Callable
from enum import StrEnum
from typing import Any, NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import MEMBERS_ONLY, ErrorCode, Refusal, Refused


class Request[Reply]:
    """A unary request; its parameter is the class of the reply. Decorate it with ``declare``."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """It is so."""


class Service(StrEnum):
    """Who answers a request. The first three are the servers of ``streaming/ports.py``."""

    COORDINATOR = "coordinator"
    HANDLER = "handler"  # a node, for clients
    MANAGER = "manager"  # a node, for other members
    PROCESS = "process"  # any process, whatever else it serves


class Callers(StrEnum):
    """Who may send a request that no grant decides."""

    MEMBERS = "members"
    USERS = "users"


class Declaration(NamedTuple):
    """The arguments of ``declare``."""

    service: Service
    needs: tuple[Action, ...] | Callers
    channel: str
    subscription: str
    audit: str | Callable[[Any], str]

    @property
    def actions(self) -> tuple[Action, ...]:
        """The actions that a user must be allowed. Raises: Refused: no user may send it."""
        if self.needs is Callers.MEMBERS:
            raise members_only()
        return () if isinstance(self.needs, Callers) else self.needs

    def audit_text(self, request: Request[Any]) -> str:
        """Return what the audit log calls this request, or "" if it is not recorded."""
        return self.audit if isinstance(self.audit, str) else self.audit(request)


DECLARED: dict[type[Request[Any]], Declaration] = {}
"""The requests of the modules that have been imported. A subclass inherits no declaration."""


def declare[R: Request[Any]](
    service: Service,
    *,
    needs: Action | tuple[Action, *tuple[Action, ...]] | Callers,
    channel: str = "",
    subscription: str = "",
    audit: str | Callable[[Any], str] = "",
) -> Callable[[type[R]], type[R]]:
    """Return the decorator of a request, from which its routing, checks and audit text follow.

    ``auth/requests.py`` checks the coordinator's requests, and ``node/channel_authorizer.py`` the
    handler's, whose channel is their ``vcid``. Those files also have the few checks that depend on
    a request's contents. A request about many partitions is checked for each by its handler.

    Args:
        needs: all the actions that a user must be allowed, or who may send it without any.
        channel: the attribute that names the channel, such as "replica.channel".
        subscription: the attribute that names the subscription or queue.
        audit: the words that precede the subject in the audit log, or a function that returns
            them for a request. Without any, a success is not recorded.
    """
    needed = (needs,) if isinstance(needs, Action) else needs

    def register(kind: type[R]) -> type[R]:
        DECLARED[kind] = Declaration(service, needed, channel, subscription, audit)
        return kind

    return register


def declaration_of(request: Request[Any]) -> Declaration:
    """Return a request's declaration. Raises: Refused(INVALID): it has none, so nobody serves it."""
    found = DECLARED.get(type(request))
    if found is None:
        raise not_served(type(request).__name__)
    return found


def members_only() -> Refused:
    """Return the error for a request that only processes of the cluster may send."""
    text = "only processes that have this cluster's secret may send this request"
    return Refused(Refusal(kind=ErrorCode.DENIED, message=text, reason=MEMBERS_ONLY))


def not_served(what: str) -> Refused:
    """Return the refusal of a request that was sent to the wrong address."""
    text = f"{what} is not served at this address: ask another one"
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
