"""Warns of a new grant or ACL that matches nobody."""

from woodpecker.cli.cluster import stream_nodes
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.streaming.auth.issuer_settings import named_issuers
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.names import GROUP, USER
from woodpecker.streaming.core.access.unmatched import published_prefixes, token_prefixes, unmatched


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
    published = published_prefixes(members)
    prefixes = own_prefixes(session) if published is None else published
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


def own_prefixes(session: Session) -> set[str] | None:
    """Return the token prefixes of the issuers in this command's settings, or None without any."""
    setting = session.config.text
    try:
        named = named_issuers(setting("streaming.oauth_issuers"))
    except InvalidRequest:
        return None
    claims = {label: table["groups_claim"] for label, table in named.items()}
    if setting("streaming.oauth_issuer"):
        claims[""] = setting("streaming.oauth_groups_claim") or ""
    return set(token_prefixes(claims)) or None
