"""Handles DescribeAcls, which shows grants as ACLs (``kafka-acls --list``).

Grants can only be changed with ``woodpecker user``.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from itertools import groupby

from woodpecker.kafka.api.login import note
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.acls_api import (
    Acl,
    AclResource,
    DescribeAclsRequest,
    DescribeAclsResponse,
)
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.core.access import Grant, Right, Rules

ANY, ALLOW = 1, 3
CLUSTER_NAME, EVERYWHERE = "kafka-cluster", "*"


class Resource(IntEnum):
    """Kafka's types of resources that an ACL can apply to."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4


class Pattern(IntEnum):
    """Kafka's pattern types. MATCH is only for filters, and selects all that fit a name."""

    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    """Kafka's operations that an ACL can allow."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7


_MEANING = {
    Right.READ: ((Resource.TOPIC, Operation.READ), (Resource.GROUP, Operation.READ)),
    Right.WRITE: ((Resource.TOPIC, Operation.WRITE),),
    Right.MANAGE: tuple(
        (Resource.TOPIC, each) for each in (Operation.CREATE, Operation.DELETE, Operation.ALTER)
    ),
    Right.OPERATE: ((Resource.CLUSTER, Operation.ALL),),
}
_Place = tuple[Resource, str, Pattern]


async def describe(context: RequestContext, request: DescribeAclsRequest) -> DescribeAclsResponse:
    """Return the ACLs that match the filter. The user needs the permission to operate."""
    authorizer = context.authorizer
    if authorizer.is_open or authorizer.rules is None:
        text = "there are no users: see `woodpecker user`"
        return DescribeAclsResponse(error_code=Error.SECURITY_DISABLED, error_message=text)
    refusal = authorizer.refusal(Right.OPERATE, "", context.session.principal or Principal())
    if refusal is not None:
        note(context, "list grants", "", refused=refusal.message)
        code = Error.CLUSTER_AUTHORIZATION_FAILED
        return DescribeAclsResponse(error_code=code, error_message=refusal.message)
    return DescribeAclsResponse(resources=list(found(authorizer.rules, request)))


def found(rules: Rules, asked: DescribeAclsRequest) -> Iterator[AclResource]:
    """Yield each resource with those of its ACLs that match the filter."""
    rights = sorted(
        (place, user.name, operation)
        for user in rules.users.values()
        for grant in user.grants
        for place, operation in _rights(grant)
        if _fits(asked, place, user.name, operation)
    )
    for (kind, name, pattern), group in groupby(rights, key=lambda right: right[0]):
        acls = [
            Acl(principal=f"User:{user}", host=EVERYWHERE, operation=what, permission_type=ALLOW)
            for _, user, what in group
        ]
        yield AclResource(resource_type=kind, resource_name=name, pattern_type=pattern, acls=acls)


def _rights(grant: Grant) -> Iterator[tuple[_Place, Operation]]:
    for kind, operation in _MEANING[grant.right]:
        if kind is Resource.CLUSTER:
            yield (kind, CLUSTER_NAME, Pattern.LITERAL), operation
        elif grant.names == EVERYWHERE or not grant.names.endswith("*"):
            yield (kind, grant.names, Pattern.LITERAL), operation
        else:
            yield (kind, grant.names[:-1], Pattern.PREFIXED), operation


def _fits(asked: DescribeAclsRequest, place: _Place, user: str, operation: Operation) -> bool:
    return (
        asked.resource_type_filter in (ANY, place[0])
        and _is_named(asked, place)
        and asked.principal_filter in (None, f"User:{user}")
        and asked.host_filter in (None, EVERYWHERE)
        and asked.operation in (ANY, operation)
        and asked.permission_type in (ANY, ALLOW)
    )


def _is_named(asked: DescribeAclsRequest, place: _Place) -> bool:
    _, name, pattern = place
    if asked.pattern_type_filter not in (ANY, Pattern.MATCH, pattern):
        return False
    if asked.resource_name_filter is None or asked.resource_name_filter == name:
        return True
    if asked.pattern_type_filter != Pattern.MATCH:
        return False
    return name == EVERYWHERE or (
        pattern is Pattern.PREFIXED and asked.resource_name_filter.startswith(name)
    )
