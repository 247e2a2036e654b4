"""Explains to a caller which permission they lack, and how to get it."""

import shlex

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core.access.acls import Resource
from woodpecker.streaming.core.access.grants import Right, Who
from woodpecker.streaming.core.access.names import GROUP
from woodpecker.streaming.core.access.permissions import (
    NEEDS,
    SUBSCRIPTION_CHANGES,
    Action,
    Permissions,
)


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
        has_only_groups = who.groups and not permissions.is_stored
        advice = _advice(f"{GROUP}NAME" if has_only_groups else who.user or "USER", right, name)
        if action in SUBSCRIPTION_CHANGES:
            advice = f"that needs manage on its channel, or a grant for its name: {advice}"
        elif action is Action.USE_SUBSCRIPTION:
            advice = f"another user's grant reserves that name, so choose another or {advice}"
    if action is Action.OPERATE:
        return f"{who} may not operate this service: {advice}"
    subject = "" if resource is Resource.CLUSTER and not name else f" {name[:300]!r}"
    return f"{who} may not {action}{subject}: {advice}"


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
    if topic and number.isdigit():
        advice += f", or for `{shlex.quote(topic)}` to cover all partitions of that channel"
    return advice
