"""``woodpecker group list|describe|reset|delete``, which manage Kafka consumer groups."""

import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.text import one_line
from woodpecker.cli.channel.channels import IfNumber, check_number
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.kafka_session import Brokers, with_kafka_admin
from woodpecker.cli.common.output import print_facts, print_json, print_table, warn
from woodpecker.cli.common.session import Session

if TYPE_CHECKING:
    from woodpecker.kafka.admin.group_admin import GroupAdmin, GroupFacts, TopicPartition


GroupName = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group.")]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Manage Kafka consumer groups.")
    group.command("list")(list_groups)
    group.command("describe")(describe)
    group.command("reset")(reset)
    group.command("delete")(delete)
    app.add_typer(group, name="group")


def list_groups(ctx: typer.Context, kafka: Brokers = None) -> None:
    """List the consumer groups with their lag."""
    session: Session = ctx.obj
    found = _with_admin(session, kafka, lambda admin: admin.all())
    if session.is_json:
        print_json([_facts(group) for group in found])
        return
    rows = [
        (group.group, group.state, len(group.clients), group.messages, _seconds(group.seconds))
        for group in found
    ]
    print_table(("group", "state", "members", "lag", "behind"), rows)


def describe(ctx: typer.Context, group: GroupName, kafka: Brokers = None) -> None:
    """Show the members of a group and its lag in each partition."""
    session: Session = ctx.obj

    async def work(admin: GroupAdmin) -> tuple[GroupFacts, str]:
        return await admin.describe(group), await admin.protocol_of(group)

    found, protocol = _with_admin(session, kafka, work)
    assigned = [
        (client, [f"{topic}:{index}" for topic, index in partitions])
        for client, partitions in zip(found.clients, found.assigned, strict=True)
    ]
    if session.is_json:
        assignments = [{"member": client, "partitions": names} for client, names in assigned]
        print_json(_facts(found) | {"protocol": protocol, "assignments": assignments})
        return
    lines = (f"{client} has {', '.join(names)}" if names else client for client, names in assigned)
    members = "\n".join(map(one_line, lines)) or "none"
    print_facts(
        {"group": one_line(group), "state": found.state, "protocol": protocol, "members": members}
    )
    rows = [
        (
            partition.topic,
            partition.partition,
            _offset(partition.offset),
            partition.end,
            partition.messages,
            _seconds(partition.seconds),
        )
        for partition in found.partitions
    ]
    print_table(("topic", "partition", "offset", "end", "lag", "behind"), rows)


def reset(
    ctx: typer.Context,
    group: GroupName,
    topic: Annotated[
        str,
        typer.Argument(metavar="TOPIC", help="The topic, or TOPIC:PARTITION for one partition."),
    ],
    position: Annotated[
        str,
        typer.Argument(
            metavar="POSITION",
            help="The position: earliest, latest, an offset, a time, or an age such as 1h.",
        ),
    ],
    kafka: Brokers = None,
    if_number: IfNumber = None,
) -> None:
    """Set the offsets of a group in a topic.

    Stop the group's consumers first.
    """
    from woodpecker.app.positions import parse_kafka_position, partition_of

    session: Session = ctx.obj
    session.writable()
    name, partition = partition_of(topic)
    if ":" in name:
        raise typer.BadParameter(f"{topic!r}: give TOPIC or TOPIC:PARTITION")
    time_ms, offset = parse_kafka_position(position)

    async def work(admin: GroupAdmin) -> tuple[bool, dict[TopicPartition, int]]:
        is_new = not await admin.exists(group)
        pending = await admin.pending(group)
        if if_number is not None:
            check_number(name, await admin.number_of(name), if_number)
        moved = await admin.reset(group, name, time_ms, offset, partition)
        if pending & moved.keys():
            warn(
                f"an open transaction has offsets for group {one_line(group)}, which this reset "
                "overrules even if it commits: see `woodpecker transaction list`"
            )
        return is_new, moved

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
            f"created group {shown}, which did not exist; `woodpecker group list` shows all groups",
            file=sys.stderr,
        )
    if session.is_json:
        print_json([_offset_fields(topic_partition, at) for topic_partition, at in found.items()])
        return
    for (_, index), at in sorted(found.items()):
        print(f"group {shown} continues from offset {at} in partition {index} of {name}")


def delete(ctx: typer.Context, group: GroupName, kafka: Brokers = None) -> None:
    """Delete a group and its offsets.

    Stop the group's consumers first.
    """
    session: Session = ctx.obj
    session.writable()
    _with_admin(session, kafka, lambda admin: admin.delete(group))
    session.report({"group": group, "deleted": True}, f"deleted group {one_line(group)}")


def _with_admin[T](
    session: Session, kafka: str | None, work: Callable[[GroupAdmin], Awaitable[T]]
) -> T:
    from woodpecker.kafka.admin.group_admin import GroupAdmin

    return with_kafka_admin(session, kafka, GroupAdmin, work)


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


def _offset_fields(topic_partition: TopicPartition, offset: int) -> dict[str, Any]:
    return {"topic": topic_partition[0], "partition": topic_partition[1], "offset": offset}


def _offset(offset: int) -> int | str:
    return "none" if offset < 0 else offset


def _seconds(seconds: float | None) -> str:
    return "" if seconds is None else f"{seconds:.1f} s"
