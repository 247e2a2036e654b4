"""Finds the grants and ACLs that can match nobody, given the issuers of tokens. Pure.

People complain about a grant that has no effect, but nobody complains about such a DENY.
"""

from collections.abc import Collection, Iterable, Mapping

from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.names import GROUP, USER, issuer_prefix, qualified
from woodpecker.streaming.core.records import NodeRecord


def token_prefixes(groups_claims: Mapping[str, str]) -> tuple[str, ...]:
    """Return how the principals begin that tokens can name, such as ``Group:@pods/``.

    Args:
        groups_claims: the setting ``groups_claim`` of each issuer, by its label.
    """
    return tuple(
        kind + qualified(label, "")
        for label, claim in groups_claims.items()
        for kind in ((USER, GROUP) if claim else (USER,))
    )


def published_prefixes(members: Iterable[NodeRecord]) -> set[str] | None:
    """Return the token prefixes of the running members, or None unless all publish theirs."""
    published = [member.token_prefixes for member in members if member.is_up]
    if not published or None in published:
        return None
    return {prefix for prefixes in published for prefix in prefixes or ()}


def unmatched(rules: Rules, prefixes: Collection[str]) -> dict[str, str]:
    """Map each principal that has a grant or an ACL, and that no caller can be, to a message."""
    groups = {*rules.groups, *(acl.group for acl in rules.acls if acl.group)}
    users = {acl.user for acl in rules.acls if not acl.group} - {"*"}
    users.update(name for name, user in rules.users.items() if user.grants)
    reasons = {GROUP + name: group_problem(name, prefixes) for name in groups}
    reasons |= {USER + name: _user_problem(rules, name, prefixes) for name in users}
    return {
        principal: f"rules for {principal} match nobody, because {reason}"
        for principal, reason in sorted(reasons.items())
        if reason
    }


def group_problem(name: str, prefixes: Collection[str]) -> str:
    """Say why no token can name this group, and what to do, or return ""."""
    prefix = issuer_prefix(name)
    if GROUP + prefix in prefixes:
        return ""
    label = prefix.strip("@/")
    setting = f"oauth_issuers.{label}.groups_claim" if label else "--oauth-groups-claim"
    instead = _spellings(GROUP, name, prefixes) or "User:NAME"
    return f"no issuer's tokens can name that group: use {instead}, or give the members {setting}"


def _user_problem(rules: Rules, name: str, prefixes: Collection[str]) -> str:
    user, prefix = rules.users.get(name), issuer_prefix(name)
    if user is None:
        # Only a group admits somebody who is not stored.
        if GROUP + prefix in prefixes:
            return ""
        problem = "there is no such user: add that user"
    elif user.keys or user.passwords or user.certificate or USER + prefix in prefixes:
        return ""
    else:
        problem = "that user has neither credentials nor an issuer: give them one"
    instead = _spellings(USER, name, prefixes)
    return f"{problem}, or use {instead}" if instead else problem


def _spellings(kind: str, name: str, prefixes: Collection[str]) -> str:
    """Return what the other issuers would call this user or group."""
    own = name.removeprefix(issuer_prefix(name))
    return " or ".join(
        sorted({prefix + own for prefix in prefixes if prefix.startswith(kind)} - {kind + name})
    )
