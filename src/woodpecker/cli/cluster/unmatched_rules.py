"""Tells the operator about grants and ACLs that match nobody, in ``status`` and when one is added."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.app.streaming import access_of
from woodpecker.cli.cluster import stream_nodes
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.session import Session
from woodpecker.client.client import Client
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.server.console.answers import Need
from woodpecker.server.console.attention import NOTICE, PROBLEM
from woodpecker.streaming.auth.issuer_settings import named_issuers
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.names import GROUP, USER
from woodpecker.streaming.core.access.unmatched import token_prefixes, unmatched
from woodpecker.streaming.core.records import NodeRecord

MOST_SHOWN = 10


async def unmatched_needs(
    session: Session, client: Client, members: Sequence[NodeRecord]
) -> list[Need]:
    """Return the lines for ``status``. A DENY is a problem if tokens may be evading it."""
    prefixes = _prefixes(session, members)
    if prefixes is None:
        return []
    rules = await access_of(client).load()
    found = unmatched(rules, prefixes)
    denied = {acl.principal for acl in rules.acls if acl.is_deny}
    needs = [
        Need(
            level=PROBLEM if prefixes and principal in denied else NOTICE,
            text=f"The {found[principal]}.",
            command="woodpecker docs oauth" if prefixes else "woodpecker docs access",
        )
        for principal in sorted(found, key=lambda one: one not in denied)[:MOST_SHOWN]
    ]
    if more := len(found) - len(needs):
        text = f"The rules for {more} more of the users and groups match nobody."
        needs.append(Need(level=NOTICE, text=text, command="woodpecker acl list"))
    return needs


async def warn_of_unmatched(session: Session, client: Client, before: Rules, after: Rules) -> None:
    """Warn of each new rule that matches nobody."""
    changed = {principal for principal, _ in _entries(after) - _entries(before)}
    if not changed:
        return
    try:
        members = await stream_nodes.records(client)
    except WoodpeckerError:
        # The change is made, and a new key must still be printed.
        members = []
    prefixes = _prefixes(session, members)
    # Without any sign-on, `acl add` has its own words for a missing user.
    if prefixes is None or not (prefixes or after.has_groups_or_issuers):
        return
    for principal, text in unmatched(after, prefixes).items():
        if principal in changed:
            warn(f"warning: {text}")


def _entries(rules: Rules) -> set[tuple[str, object]]:
    return {
        *((acl.principal, acl) for acl in rules.acls),
        *((GROUP + name, grant) for name, grants in rules.groups.items() for grant in grants),
        *((USER + name, grant) for name, user in rules.users.items() for grant in user.grants),
    }


def _prefixes(session: Session, members: Sequence[NodeRecord]) -> set[str] | None:
    """Use the issuers of the running members, or else this command's. None means that neither tell."""
    published = [one.token_prefixes for one in members if one.is_up]
    if published and None not in published:
        return {prefix for each in published for prefix in each or ()}
    setting = session.config.text
    try:
        named = named_issuers(setting("streaming.oauth_issuers"))
    except InvalidRequest:
        return None
    claims = {label: one["groups_claim"] for label, one in named.items()}
    if setting("streaming.oauth_issuer"):
        claims[""] = setting("streaming.oauth_groups_claim") or ""
    return set(token_prefixes(claims)) or None
