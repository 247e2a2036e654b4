"""``woodpecker group list|describe|reset|delete``, which manage Kafka consumer groups."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from woodpecker.cli.common.commands import Group
from woodpecker.cli.common.output import print_facts, print_json, print_table
from woodpecker.cli.common.session import Session, run
from woodpecker.core.text import one_line

if TYPE_CHECKING:
    from woodpecker.kafka.client import Login
    from woodpecker.kafka.group_admin import GroupAdmin, GroupFacts, Place

T = TypeVar("T")

GroupName = Annotated[str, typer.Argument(metavar="GROUP", help="name of the group")]
Brokers = Annotated[
    str | None,
    typer.Option(
        "--kafka",
        metavar="HOST:PORT",
        help="where Kafka's clients are served (default: what the store has on record)",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = Group(help="Groups of Kafka's consumers: how far they are, and moving them.")
    group.command("list")(list_groups)
    group.command("describe")(describe)
    group.command("reset")(reset)
    group.command("delete")(delete)
    app.add_typer(group, name="group")


def list_groups(ctx: typer.Context, kafka: Brokers = None) -> None:
    """List the groups, with what they have not read yet."""
    session: Session = ctx.obj
    found = _with_admin(session, kafka, lambda admin: admin.all())
    if session.is_json:
        print_json([_facts(one) for one in found])
        return
    rows = [
        (one.group, one.state, len(one.clients), one.messages, _seconds(one.seconds))
        for one in found
    ]
    print_table(("group", "state", "members", "messages", "behind"), rows)


def describe(ctx: typer.Context, group: GroupName, kafka: Brokers = None) -> None:
    """Show a group: who is in it, and how far it is in each partition."""
    session: Session = ctx.obj
    found = _with_admin(session, kafka, lambda admin: admin.describe(group))
    if session.is_json:
        print_json(_facts(found))
        return
    members = "\n".join(map(one_line, found.clients)) or "none"
    print_facts({"group": one_line(group), "state": found.state, "members": members})
    rows = [
        (
            one.topic,
            one.partition,
            _offset(one.offset),
            one.end,
            one.messages,
            _seconds(one.seconds),
        )
        for one in found.partitions
    ]
    print_table(("topic", "partition", "offset", "end", "messages", "behind"), rows)


def reset(
    ctx: typer.Context,
    group: GroupName,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="or TOPIC:PARTITION")],
    position: Annotated[
        str,
        typer.Argument(metavar="POSITION", help="earliest, latest, an offset, a time, 1h (ago)"),
    ],
    kafka: Brokers = None,
) -> None:
    """Let a group go on from POSITION in a topic. Stop its consumers first."""
    from woodpecker.app.positions import partition_of, place_of

    session: Session = ctx.obj
    session.writable()
    name, partition = partition_of(topic)
    if ":" in name:
        raise typer.BadParameter(f"{topic!r}: give TOPIC or TOPIC:PARTITION")
    time_ms, offset = place_of(position)

    async def work(admin: GroupAdmin) -> tuple[bool, dict[Place, int]]:
        is_new = not await admin.exists(group)
        return is_new, await admin.reset(group, name, time_ms, offset, partition)

    is_new, found = _with_admin(session, kafka, work)
    shown = one_line(group)
    for (_, index), at in sorted(found.items()):
        if offset is not None and at != offset:
            edge = "ends" if at < offset else "begins"
            print(
                f"partition {index} {edge} at offset {at}, which is used instead", file=sys.stderr
            )
    if is_new:  # perhaps a typo
        print(
            f"there was no group {shown}: it is new; `woodpecker group list` shows the others",
            file=sys.stderr,
        )
    if session.is_json:
        print_json([_place(place, at) for place, at in found.items()])
        return
    for (_, index), at in sorted(found.items()):
        print(f"group {shown} goes on from offset {at} in partition {index} of {name}")


def delete(ctx: typer.Context, group: GroupName, kafka: Brokers = None) -> None:
    """Delete a group with its offsets. Stop its consumers first."""
    session: Session = ctx.obj
    session.writable()
    _with_admin(session, kafka, lambda admin: admin.delete(group))
    session.report({"group": group, "deleted": True}, f"group {one_line(group)} is deleted")


def _with_admin(
    session: Session, kafka: str | None, work: Callable[[GroupAdmin], Awaitable[T]]
) -> T:
    async def main() -> T:
        from woodpecker.kafka.group_admin import GroupAdmin
        from woodpecker.rpc.credentials import parse_address
        from woodpecker.rpc.tls import client_context

        brokers = [parse_address(kafka, "--kafka")] if kafka else await _on_record(session)
        tls, logins = client_context(session.access), await _logins(session)
        async with GroupAdmin(brokers, tls=tls, logins=logins) as admin:
            return await work(admin)

    return run(main())


async def _logins(session: Session) -> list[Login]:
    """With the key or secret that was given, or else with the secrets in the store, if there is one."""
    from woodpecker.app.streaming import access_of
    from woodpecker.errors import WoodpeckerError
    from woodpecker.kafka.client import logins_of
    from woodpecker.rpc.keyring import Keyring

    keyring = Keyring(session.access)
    if not keyring.key and not keyring.given:
        # --kafka needs no store. If the broker wants a login, its refusal says what to give.
        with suppress(WoodpeckerError):
            async with session.connect(reads=True) as store:
                keyring.keep((await access_of(store).load()).secrets)
    return logins_of(keyring.key, keyring.all)


async def _on_record(session: Session) -> list[tuple[str, int]]:
    """Raises: Unavailable: Kafka's clients were never served. InvalidRequest: the store is a copy."""
    from woodpecker.app.streaming import kafka_addresses, make_dialer
    from woodpecker.cli.common.stream_session import way_from_store
    from woodpecker.errors import Unavailable
    from woodpecker.streaming.store_proof import of_other_stores

    async with session.connect(reads=True) as store:
        env = store.environment
        members = await kafka_addresses(store)
        if members:
            # A copy of a store names the original's members, even once it has members of its own.
            _, access = await way_from_store(store, session.access)
            dialer = make_dialer(env.runtime, access)
            try:
                for address in await of_other_stores(dialer, env.catalog.store, members):
                    del members[address]
            finally:
                await dialer.close()
    found = [address for addresses in members.values() for address in addresses]
    if not found:
        raise Unavailable(
            f"Kafka's clients are not served on {session.store}: see `woodpecker up --kafka`"
        )
    return found


def _facts(found: GroupFacts) -> dict[str, Any]:
    return {
        "group": found.group,
        "state": found.state,
        "type": found.type,
        "members": found.clients,
        "messages": found.messages,
        "seconds": found.seconds,
        "partitions": found.partitions,
    }


def _place(place: Place, offset: int) -> dict[str, Any]:
    return {"topic": place[0], "partition": place[1], "offset": offset}


def _offset(offset: int) -> int | str:
    return "none" if offset < 0 else offset


def _seconds(seconds: float | None) -> str:
    return "" if seconds is None else f"{seconds:.1f} s"
