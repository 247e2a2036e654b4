"""Whose access an operator must confirm when the rules come from an old copy [C1013]."""

from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.names import GROUP


def admitted_by(rules: Rules) -> list[str]:
    """Name everybody whom these rules give something that may have been taken away since."""
    allowed = (acl.subject for acl in rules.acls if not acl.is_deny)
    names = dict.fromkeys((*rules.users, *(GROUP + name for name in rules.groups), *allowed))
    if rules.secrets and not rules.is_open:
        return [*names, "whoever knows the cluster's secret"]
    return [*names]
