"""Decides who may change a subscription, a queue, a Kafka group or a replica. Pure.

- [C1010] Such an object belongs to the user who created it. Others may use, reset or delete it only
  with ``manage`` on its channels, a grant that names it, or an ACL. ``may_change`` is that rule.
- [C1500] An object without an owner belongs to the first caller who may use it and does so. Those
  are the objects from before feature level 12 or the first user, and the groups of a mirror.
- [C1501] An owner is stored with the time at which their user was created, so a later user of the
  same name inherits nothing. A user whom only a token names is known by name alone.

An owner is the text ``CREATED_US:NAME``, which is a stored format.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.streaming.core.access.names import CLUSTER_USER

CLUSTER = f":{CLUSTER_USER}"  # owns what is created with the cluster's secret


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """What the rules say about one caller, one action and one name. By default, nothing is allowed.

    Attributes:
        caller: the caller as an owner.
        manages: whether they manage the object's channels.
        is_granted: whether a grant or an ACL that names the object allows the action.
        may_create: whether no grant keeps the name for others.
        may_take: whether they may do this to an object that has no owner [C1500].
    """

    caller: str = ""
    manages: bool = False
    is_granted: bool = False
    may_create: bool = False
    may_take: bool = False


def may_change(standing: Standing, owner: str | None) -> bool:
    """Decide about an object. ``owner`` is "" if it has none, and None if it does not exist."""
    if standing.manages or standing.is_granted:
        return True
    if owner is None:
        return standing.may_create
    return is_same(owner, standing.caller) if owner else standing.may_take


def as_owner(rules: Rules, who: Who) -> str:
    """Return how the caller's objects are marked, or "" if there are no users to keep apart."""
    if who.is_member:
        return CLUSTER if rules.users or rules.groups or rules.acls else ""
    if rules.is_open or not who.user:
        return ""
    user = rules.users.get(who.user)
    return f"{'' if user is None else user.created_us}:{who.user}"


def is_same(owner: str, caller: str) -> bool:
    """Return whether two owners are the same user [C1501]."""
    (created, name), (callers_created, callers_name) = _parts(owner), _parts(caller)
    return name == callers_name and (created == callers_created or "" in (created, callers_created))


def obstacle(standing: Standing, owner: str | None) -> str:
    """Say why ``may_change`` has refused. Other users are not named."""
    if owner == CLUSTER:
        return "it was created with the cluster's secret"
    if owner and name_of(owner) == name_of(standing.caller):
        return "it belongs to an earlier user of that name"
    if owner:
        return "it belongs to another user"
    return (
        "it has no owner yet" if standing.may_create else "another user's grant reserves its name"
    )


def name_of(owner: str) -> str:
    """Return the name of an owner's user."""
    return _parts(owner)[1]


def _parts(owner: str) -> tuple[str, str]:
    created, _, name = owner.partition(":")
    return created, name
