"""Explains to a caller which permission they lack, and how to get it."""

import shlex

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core.access.acls import Resource
from woodpecker.streaming.core.access.grants import Right, Who
from woodpecker.streaming.core.access.names import GROUP
from woodpecker.streaming.core.access.ownership import Standing, may_change, name_of, obstacle
from woodpecker.streaming.core.access.permissions import (
    NEEDS,
    SUBSCRIPTION_CHANGES,
    Action,
    Permissions,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused


def explain(permissions: Permissions, who: Who, action: Action, name: str) -> str:
    """Return the message for a refused action. It does not reveal whether ``name`` exists."""
    resource, operation, right = NEEDS[action]
    if (acl := permissions.denial(action, name)) is not None:
        advice = f"an ACL forbids it ({acl})"
    elif permissions.has_only_acls or right is None:
        advice = f"ask for an ACL that allows {operation} on this {resource}"
    elif action is Action.CONFIGURE_CLUSTER:
        advice = "that needs the permissions operate, and manage on *"
    else:
        advice = _advice(_holder(permissions, who), right, name)
        if action in SUBSCRIPTION_CHANGES:
            advice = f"that needs manage on its channel, or a grant for its name: {advice}"
        elif action is Action.USE_SUBSCRIPTION:
            advice = f"another user's grant reserves that name, so choose another or {advice}"
    if action is Action.OPERATE:
        return f"{who} may not operate this service: {advice}"
    subject = "" if resource is Resource.CLUSTER and not name else f" {name[:300]!r}"
    return f"{who} may not {action}{subject}: {advice}"


def explain_ownership(
    permissions: Permissions, who: Who, action: Action, name: str, why: str
) -> str:
    """Return the message for an action that ``may_change`` has refused."""
    if permissions.has_only_acls or permissions.denial(action, name) is not None:
        return explain(permissions, who, action, name)
    return _not_owned(str(who), _holder(permissions, who), f"{action} {name[:300]!r}", name, why)


def check_owner(standing: Standing | None, what: str, name: str, owner: str | None) -> None:
    """Apply ``may_change`` at the coordinator, which gets a user's standing with their request.

    Raises: Refused: DENIED.
    """
    if standing is not None and not may_change(standing, owner):
        user, why = name_of(standing.caller) or "USER", obstacle(standing, owner)
        text = _not_owned(f"user {user}", user, what, name, why)
        raise Refused(Refusal(kind=ErrorCode.DENIED, message=text))


def _not_owned(who: str, holder: str, what: str, name: str, why: str) -> str:
    return (
        f"{who} may not {what}, because {why}. That needs manage on its channel, or a grant "
        f"for its name: choose another name, or {_advice(holder, Right.USE, name)}"
    )


def _holder(permissions: Permissions, who: Who) -> str:
    has_only_groups = who.groups and not permissions.is_stored
    return f"{GROUP}NAME" if has_only_groups else who.user or "USER"


def _advice(holder: str, right: Right, name: str) -> str:
    """Return advice on how to get a missing permission.

    The name is validated and quoted, because it comes from a client and an administrator may paste
    the command into a shell.
    """
    words = ["woodpecker", "user", "grant", *["--"] * holder.startswith("-"), holder, right]
    if name:
        try:
            words.append(check_name(name, "channel"))
        except InvalidRequest:
            return f"ask for a grant to {right} a prefix of that name"
    advice = f"ask for `{shlex.join(words)}`"
    # A grant on one partition would fail again with the next key, which goes to another.
    topic, _, number = name.rpartition(":")
    if topic and number.isdigit() and right is not Right.USE:
        advice += f", or for `{shlex.quote(topic)}` to cover all partitions of that channel"
    return advice
