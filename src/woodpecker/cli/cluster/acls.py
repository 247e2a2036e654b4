"""``woodpecker acl add|remove|list``, which manage the same ACLs as Kafka's tools."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.cluster.users import change, load_rules
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import print_json, print_table, warn
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.core.access.acls import Acl

UserName = Annotated[
    str, typer.Argument(metavar="USER", help="A user, * for all users, or Group:NAME.")
]
OperationName = Annotated[
    str,
    typer.Argument(
        metavar="OPERATION", help="Kafka's operation, such as read, describe-configs or all."
    ),
]
ResourceType = Annotated[
    str, typer.Argument(metavar="TYPE", help="topic, group, transactional-id or cluster.")
]
Pattern = Annotated[
    str,
    typer.Argument(metavar="NAME", help="A name, or a prefix followed by *. The cluster has none."),
]
Deny = Annotated[bool, typer.Option("--deny", help="The ACL forbids the operation.")]
Host = Annotated[str, typer.Option(metavar="IP", help="The ACL applies only to this address.")]
Literal = Annotated[
    bool, typer.Option("--literal", help="A final * is part of the name, and marks no prefix.")
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Allow and deny single operations, as Kafka's ACLs do.")
    group.command("add")(add)
    group.command("list")(list_acls)
    group.command("remove")(remove)
    app.add_typer(group, name="acl")


def add(
    ctx: typer.Context,
    user: UserName,
    operation: OperationName,
    resource: ResourceType,
    name: Pattern = "",
    deny: Deny = False,
    host: Host = "*",
) -> None:
    """Add an ACL.

    For example: woodpecker acl add alice read topic 'orders.*'
    """
    from woodpecker.streaming.core.access import users
    from woodpecker.streaming.core.access.permissions import check_effect

    session: Session = ctx.obj
    acl = _acl(_holder(session, user), operation, resource, name, host, is_deny=deny)
    check_effect(acl)
    change(ctx, lambda before: users.with_acls(before, [acl]), f"added ACL: {acl}", waits=True)
    if acl.group:
        return
    rules = session.with_client(load_rules, reads=True)
    known = rules.users
    if rules.has_groups_or_issuers and acl.user not in (*known, "*"):
        warn(f"there is no user {acl.user!r}, so this applies only if a group admits that name")
    elif not known and not rules.has_groups_or_issuers:
        typer.echo("ACLs apply to users, and there are none yet: see `woodpecker user`", err=True)
    elif acl.user not in (*known, "*"):
        warn(f"there is no user {acl.user!r} yet: check the name with `woodpecker user list`")


def remove(
    ctx: typer.Context,
    user: UserName,
    operation: OperationName,
    resource: ResourceType,
    name: Pattern = "",
    deny: Deny = False,
    host: Host = "*",
    literal: Literal = False,
) -> None:
    """Remove an ACL.

    Give it exactly as it was added.
    """
    from msgspec import structs

    from woodpecker.streaming.core.access import users

    session: Session = ctx.obj
    typed = _acl(_holder(session, user), operation, resource, name, host, is_deny=deny)
    stored = session.with_client(load_rules, reads=True).acls
    # Kafka's tools can store a name that ends in *, and a user whose name begins with "User:".
    as_literal = structs.replace(typed, name=name, is_prefix=False) if typed.is_prefix else typed
    readings = [as_literal] if literal else [typed, as_literal]
    readings += [structs.replace(reading, user=user) for reading in readings]
    acl = next((reading for reading in readings if reading in stored), None)
    if acl is None:
        raise NotFound(f"there is no such ACL ({typed}); {_advice(typed, stored)}")
    change(ctx, lambda before: users.without_acls(before, {acl}), f"removed ACL: {acl}", waits=True)


def _advice(typed: Acl, stored: Iterable[Acl]) -> str:
    """Name the ACLs that differ only in their effect, their host or the way they match."""
    similar = [
        f"`woodpecker acl remove {acl.arguments}`"
        for acl in stored
        if (acl.user, acl.operation, acl.resource) == (typed.user, typed.operation, typed.resource)
        and acl.name.rstrip("*") == typed.name.rstrip("*")
    ]
    if not similar:
        return "`woodpecker acl list` shows them"
    return f"did you mean {' or '.join(similar[:3])}?"


def list_acls(
    ctx: typer.Context,
    user: Annotated[
        str | None,
        typer.Argument(metavar="USER", help="Show only those for this user or Group:NAME."),
    ] = None,
) -> None:
    """List the ACLs."""
    session: Session = ctx.obj
    rules = session.with_client(load_rules, reads=True)
    acls = [acl for acl in rules.acls if user in (None, acl.user, acl.subject) or acl.user == "*"]
    if session.is_json:
        print_json([acl.facts for acl in acls])
        return
    rows = [
        (
            acl.subject,
            "deny" if acl.is_deny else "allow",
            acl.operation,
            acl.resource,
            acl.name,
            "prefix" if acl.is_prefix else "literal",
            acl.host,
        )
        for acl in acls
    ]
    print_table(("user", "effect", "operation", "type", "name", "match", "host"), sorted(rows))


def _holder(session: Session, text: str) -> str:
    """Return the ``Acl.user`` that an argument means."""
    from woodpecker.streaming.core.access.acls import user_field
    from woodpecker.streaming.core.access.names import GROUP, USER
    from woodpecker.streaming.core.access.users import group_named

    if text.startswith(GROUP) and group_named(session.with_client(load_rules, reads=True), text):
        return user_field(text)
    return user_field(USER + text.removeprefix(USER))


def _acl(user: str, operation: str, resource: str, name: str, host: str, *, is_deny: bool) -> Acl:
    from woodpecker.streaming.core.access.acls import (
        CLUSTER_NAME,
        Acl,
        Operation,
        Resource,
        check_acl,
    )

    operation, resource = operation.lower(), resource.lower()
    if operation not in tuple(Operation):
        raise InvalidRequest(f"operation {operation!r}: use {', '.join(Operation)}")
    if resource not in tuple(Resource):
        raise InvalidRequest(f"type {resource!r}: use {', '.join(Resource)}")
    if not name and resource != Resource.CLUSTER:
        raise InvalidRequest(f"name the {resource}, or give '*' for all of them")
    is_prefix = name != "*" and name.endswith("*")
    name = name[:-1] if is_prefix else name or CLUSTER_NAME
    return check_acl(
        Acl(Resource(resource), name, is_prefix, user, Operation(operation), is_deny, host)
    )
