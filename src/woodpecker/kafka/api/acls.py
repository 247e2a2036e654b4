"""Handles DescribeAcls, CreateAcls and DeleteAcls.

Grants are listed as ACLs too, but only ``woodpecker user`` can change them.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import groupby

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.api.access_changes import change_rules, wait_until_known
from woodpecker.kafka.api.login import about_users, check, note
from woodpecker.kafka.api.operations import OPERATION_CODES
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire import acls_api as wire
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.acls import (
    CLUSTER_NAME,
    WILDCARD,
    Acl,
    Operation,
    Resource,
    check_acl,
    user_field,
)
from woodpecker.streaming.core.access.grants import Right, Rules, grants_by_holder, reserving
from woodpecker.streaming.core.access.names import GROUP
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.access.unmatched import group_problem

UNKNOWN, ANY = 0, 1
DENY, ALLOW = 2, 3
MATCH, LITERAL, PREFIXED = 2, 3, 4  # MATCH is for filters, and selects all that apply to a name
RESOURCE_CODES = {
    Resource.TOPIC: 2,
    Resource.GROUP: 3,
    Resource.CLUSTER: 4,
    Resource.TRANSACTIONAL_ID: 5,
}
_RESOURCES = {code: resource for resource, code in RESOURCE_CODES.items()}
_OPERATIONS = {code: operation for operation, code in OPERATION_CODES.items()}
_UNSUPPORTED_RESOURCES = {6: "DelegationToken", 7: "User"}
_UNSUPPORTED_OPERATIONS = {13: "CreateTokens", 14: "DescribeTokens", 15: "TwoPhaseCommit"}
# Tools copy what they list, so `operate` must not appear as Alter, which allows changing ACLs.
_GRANTED = {
    Right.READ: ((Resource.TOPIC, Operation.READ),),
    Right.USE: ((Resource.GROUP, Operation.READ),),
    Right.SAVE: (),
    Right.WRITE: ((Resource.TOPIC, Operation.WRITE),),
    Right.MANAGE: tuple(
        (Resource.TOPIC, operation)
        for operation in (Operation.CREATE, Operation.DELETE, Operation.ALTER)
    ),
    Right.OPERATE: ((Resource.CLUSTER, Operation.DESCRIBE),),
}


def _rules_for(context: RequestContext, action: Action) -> Rules:
    """Return the rules if the client may do this to them. Raises: KafkaRefusal."""
    authorizer = context.authorizer
    if authorizer.is_open or authorizer.rules is None:
        raise KafkaRefusal(Error.SECURITY_DISABLED, f"there are no users: {about_users(context)}")
    check(context, action)
    return authorizer.rules


# ------------------------------------------------------------------------------------ describing


async def describe(
    context: RequestContext, request: wire.DescribeAclsRequest
) -> wire.DescribeAclsResponse:
    """Return the ACLs that match the filter, grouped by resource."""
    try:
        rules = _rules_for(context, Action.DESCRIBE_CLUSTER)
        _check_filter(request)
    except KafkaRefusal as refused:
        return wire.DescribeAclsResponse(error_code=refused.reason, error_message=refused.message)
    found = sorted({acl for acl in (*rules.acls, *_of_grants(rules)) if _fits(request, acl)})
    resources = []
    for (kind, name, pattern), group in groupby(
        map(creation_of, found),
        key=lambda creation: (
            creation.resource_type,
            creation.resource_name,
            creation.resource_pattern_type,
        ),
    ):
        acls = [
            wire.Acl(
                principal=creation.principal,
                host=creation.host,
                operation=creation.operation,
                permission_type=creation.permission_type,
            )
            for creation in group
        ]
        resources.append(
            wire.AclResource(
                resource_type=kind, resource_name=name, pattern_type=pattern, acls=acls
            )
        )
    return wire.DescribeAclsResponse(resources=resources)


def _of_grants(rules: Rules) -> Iterator[Acl]:
    for holder, grants in grants_by_holder(rules).items():
        older = [replace(grant, right=Right.USE) for grant in reserving(rules, holder, grants)]
        for grant in (*grants, *older):
            is_prefix = grant.names != WILDCARD and grant.names.endswith(WILDCARD)
            pattern = grant.names[:-1] if is_prefix else grant.names
            for resource, operation in _GRANTED[grant.right]:
                name = CLUSTER_NAME if resource is Resource.CLUSTER else pattern
                yield Acl(resource, name, is_prefix, holder, operation)


def _check_filter(asked: wire.AclFilter) -> None:
    resource, pattern = asked.resource_type_filter, asked.pattern_type_filter
    if min(resource, pattern, asked.operation, asked.permission_type) <= UNKNOWN:
        raise KafkaRefusal(Error.INVALID_REQUEST, "a filter of ACLs has an UNKNOWN element")


def _fits(asked: wire.AclFilter, acl: Acl) -> bool:
    name, pattern = asked.resource_name_filter, asked.pattern_type_filter
    return (
        (name is None or (acl.matches(name) if pattern == MATCH else acl.name == name))
        and asked.principal_filter in (None, acl.principal)
        and pattern in (ANY, MATCH, PREFIXED if acl.is_prefix else LITERAL)
        and asked.resource_type_filter in (ANY, RESOURCE_CODES[acl.resource])
        and asked.host_filter in (None, acl.host)
        and asked.operation in (ANY, OPERATION_CODES[acl.operation])
        and asked.permission_type in (ANY, DENY if acl.is_deny else ALLOW)
    )


# -------------------------------------------------------------------------------------- creating


def acl_of(given: wire.AclCreation) -> Acl:
    """Convert an ACL from Kafka's codes. Raises: InvalidRequest: it cannot be enforced."""
    if given.resource_type not in _RESOURCES:
        kind = _UNSUPPORTED_RESOURCES.get(given.resource_type, given.resource_type)
        raise InvalidRequest(f"ACLs on resources of type {kind} are not supported")
    if given.operation not in _OPERATIONS:
        operation = _UNSUPPORTED_OPERATIONS.get(given.operation, given.operation)
        raise InvalidRequest(f"ACLs for the operation {operation} are not supported")
    if given.resource_pattern_type not in (LITERAL, PREFIXED):
        raise InvalidRequest("the pattern type of an ACL is LITERAL or PREFIXED")
    if given.permission_type not in (ALLOW, DENY):
        raise InvalidRequest("the permission type of an ACL is ALLOW or DENY")
    acl = Acl(
        resource=_RESOURCES[given.resource_type],
        name=given.resource_name,
        is_prefix=given.resource_pattern_type == PREFIXED,
        user=user_field(given.principal),
        operation=_OPERATIONS[given.operation],
        is_deny=given.permission_type == DENY,
        host=given.host,
    )
    return check_acl(acl)


def creation_of(acl: Acl) -> wire.AclCreation:
    """Convert an ACL to Kafka's codes."""
    return wire.AclCreation(
        resource_type=RESOURCE_CODES[acl.resource],
        resource_name=acl.name,
        resource_pattern_type=PREFIXED if acl.is_prefix else LITERAL,
        principal=acl.principal,
        host=acl.host,
        operation=OPERATION_CODES[acl.operation],
        permission_type=DENY if acl.is_deny else ALLOW,
    )


async def create(context: RequestContext, request: wire.CreateAclsRequest) -> object:
    """Store the ACLs that can be enforced in one write, and refuse the others."""
    try:
        _rules_for(context, Action.CHANGE_ACCESS)
        outcomes = _validated(request.creations, context.authorizer.token_prefixes)
        acls = [outcome for outcome in outcomes if isinstance(outcome, Acl)]
        if context.settings.ignores_denials and any(rule.is_deny for rule in acls):
            raise KafkaRefusal(
                Error.SECURITY_DISABLED,
                "all users of this test broker may do everything: set super.users to enforce a DENY",
            )
        await change_rules(context, lambda before: users.with_acls(before, acls))
    except KafkaRefusal as refused:
        result = wire.AclCreationResult(error_code=refused.reason, error_message=refused.message)
        return wire.CreateAclsResponse(results=[result] * len(request.creations))
    for acl in acls:
        note(context, "add ACL", str(acl))
    results = [
        wire.AclCreationResult()
        if isinstance(outcome, Acl)
        else wire.AclCreationResult(error_code=Error.INVALID_REQUEST, error_message=outcome)
        for outcome in outcomes
    ]
    await wait_until_known(context)
    return wire.CreateAclsResponse(results=results)


def _validated(creations: Iterable[wire.AclCreation], prefixes: tuple[str, ...]) -> list[Acl | str]:
    """Return each ACL, or why it is refused."""
    # A group's issuer may be configured later. Until then, the log and `status` warn of its rules.
    has_groups = any(prefix.startswith(GROUP) for prefix in prefixes)
    outcomes: list[Acl | str] = []
    lost_denial = ""
    for creation in creations:
        try:
            acl = acl_of(creation)
            if acl.group and not has_groups:
                why = group_problem(acl.group, prefixes)
                raise InvalidRequest(
                    f"principal {acl.principal!r} would match nobody, because {why}"
                )
            outcomes.append(acl)
        except InvalidRequest as error:
            outcomes.append(str(error))
            if creation.permission_type == DENY:
                lost_denial = f"a DENY of the same request was refused: {error}"
    # Without the DENY that limits it, an ALLOW would give more than was asked for.
    return [
        lost_denial if lost_denial and isinstance(outcome, Acl) and not outcome.is_deny else outcome
        for outcome in outcomes
    ]


# -------------------------------------------------------------------------------------- deleting


async def delete(context: RequestContext, request: wire.DeleteAclsRequest) -> object:
    """Delete the ACLs that match the filters in one write. A matching grant gets an error."""
    try:
        _rules_for(context, Action.CHANGE_ACCESS)
        # The rules in memory may lack an ACL that another member has just stored.
        rules = await change_rules(context, lambda before: before)
        granted = set(_of_grants(rules))
        listed, matches = sorted({*rules.acls, *granted}), []
        for asked in request.filters:
            _check_filter(asked)
            matches.append([acl for acl in listed if _fits(asked, acl)])
            # Thousands of filters on thousands of ACLs must not hold up other clients.
            await context.runtime.sleep_ms(0)
        deleted = {acl for found in matches for acl in found}.intersection(rules.acls)
        await change_rules(context, lambda before: users.without_acls(before, deleted))
    except KafkaRefusal as refused:
        result = wire.AclFilterResult(error_code=refused.reason, error_message=refused.message)
        return wire.DeleteAclsResponse(filter_results=[result] * len(request.filters))
    for acl in sorted(deleted):
        note(context, "remove ACL", str(acl))
    results = [
        wire.AclFilterResult(matching_acls=[_deleted(a, is_grant=a in granted) for a in found])
        for found in matches
    ]
    await wait_until_known(context)
    return wire.DeleteAclsResponse(filter_results=results)


def _deleted(acl: Acl, *, is_grant: bool) -> wire.DeletedAcl:
    creation = creation_of(acl)
    advice = f"a grant still gives this ({acl}): remove it with `woodpecker user revoke`"
    return wire.DeletedAcl(
        error_code=Error.INVALID_REQUEST if is_grant else Error.NONE,
        error_message=advice if is_grant else None,
        resource_type=creation.resource_type,
        resource_name=creation.resource_name,
        pattern_type=creation.resource_pattern_type,
        principal=creation.principal,
        host=creation.host,
        operation=creation.operation,
        permission_type=creation.permission_type,
    )
