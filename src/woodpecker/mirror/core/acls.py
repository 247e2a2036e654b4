"""Chooses the ACLs to copy, so that they allow nothing that the source denies."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.wire.acls_api import AclCreation

TOPIC, GROUP, TRANSACTIONAL_ID = 2, 3, 5
PREFIXED = 4
ALLOW = 3
RESOURCES = {TOPIC: "topic", GROUP: "group", TRANSACTIONAL_ID: "transactional id"}


@dataclass(frozen=True, slots=True)
class ChosenAcls:
    """The ACLs to create, and a note about each one that is left out."""

    denials: list[AclCreation] = field(default_factory=list)
    grants: list[AclCreation] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def choose_acls(
    acls: Iterable[AclCreation], topics: Collection[str], validate: Callable[[AclCreation], object]
) -> ChosenAcls:
    """Choose the ACLs of these topics, of groups and of transactional ids.

    The denials of other topics are chosen too, because a grant with a prefix can reach those.

    Args:
        validate: Raises InvalidRequest for an ACL that this service cannot enforce.

    Raises:
        InvalidRequest: A denial cannot be enforced, so no grant is safe to copy.
    """
    chosen = ChosenAcls()
    for acl in acls:
        is_grant = acl.permission_type == ALLOW
        if is_grant and acl.resource_type == TOPIC and not any(_covers(acl, one) for one in topics):
            continue
        kind = RESOURCES.get(acl.resource_type, "resource")
        shown = (
            f"{'ALLOW' if is_grant else 'DENY'} for {acl.principal} on {kind} {acl.resource_name}"
        )
        if acl.resource_type not in RESOURCES:
            chosen.notes.append(
                f"{shown} is not copied, because it concerns the source cluster itself"
            )
            continue
        try:
            validate(acl)
        except InvalidRequest as error:
            if not is_grant:
                raise InvalidRequest(
                    f"no ACL is copied, because {shown} cannot be enforced: {error}; change it in "
                    "the source, or run without --acls"
                ) from None
            chosen.notes.append(f"{shown} is not copied: {error}")
        else:
            (chosen.grants if is_grant else chosen.denials).append(acl)
    return chosen


def _covers(acl: AclCreation, name: str) -> bool:
    if acl.resource_pattern_type == PREFIXED:
        return name.startswith(acl.resource_name)
    return acl.resource_name in (name, "*")
