"""``woodpecker replica list|describe|delete``."""

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.text import first_few, one_line
from woodpecker.cli.common import confirming
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.completion import channel_names
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_facts,
    print_json,
    print_table,
    time_text,
)
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import ASK_TIMEOUT_S, with_streaming
from woodpecker.errors import NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.replicas.descriptions import (
        ReplicaDescription,
        ReplicaNode,
        ReplicaSnapshot,
    )

SILENT_S = 15  # three reports

ChannelName = Annotated[
    str,
    typer.Argument(
        metavar="CHANNEL", help="The name of the channel.", autocompletion=channel_names
    ),
]
ReplicaName = Annotated[str, typer.Argument(metavar="NAME", help="The name of the replica.")]
Partition = Annotated[
    int | None,
    typer.Option(min=0, metavar="N", help="Choose the replica that follows only this partition."),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Inspect and delete the replicas of channels.")
    group.command("list")(list_replicas)
    group.command("describe")(describe)
    group.command("delete")(delete)
    app.add_typer(group, name="replica")


def list_replicas(
    ctx: typer.Context,
    channel: Annotated[
        str | None,
        typer.Argument(
            metavar="[CHANNEL]", help="List only this channel's.", autocompletion=channel_names
        ),
    ] = None,
) -> None:
    """List the replicas, with the lag of the slowest node and the newest snapshot."""
    session: Session = ctx.obj

    async def work(client: StreamingClient) -> Sequence[ReplicaDescription]:
        return await (client if channel is None else await client.open_channel(channel)).replicas()

    found = with_streaming(session, work, timeout_s=ASK_TIMEOUT_S)
    if session.is_json:
        print_json(found)
        return
    head = ("channel", "replica", "state", "nodes", "lag", "snapshots", "newest", "stored")
    print_table(head, map(_row, found))


def _row(replica: ReplicaDescription) -> Sequence[object]:
    lags = [one.lag_messages for one in replica.nodes or [replica] if one.lag_messages is not None]
    newest = _age(replica.snapshots[0]) if replica.snapshots else ""
    return (
        replica.channel, _title(replica), _state(replica), len(replica.nodes), max(lags, default=""),
        len(replica.snapshots), newest and f"{newest} ago", bytes_text(replica.stored_bytes),
    )  # fmt: skip


def _title(replica: ReplicaDescription) -> str:
    return replica.name + ("" if replica.partition is None else f" (partition {replica.partition})")


def _state(replica: ReplicaDescription) -> str:
    from woodpecker.streaming.client.replicas import health

    troubles = {
        "stuck": any(map(health.is_stuck, replica.nodes)),
        "node vanished": bool(replica.vanished),
        "snapshots fail": bool(health.snapshot_faults(replica)),
    }
    usual = "running" if replica.nodes else "stopped"
    return ", ".join(name for name, is_so in troubles.items() if is_so) or usual


def describe(
    ctx: typer.Context, channel: ChannelName, name: ReplicaName, partition: Partition = None
) -> None:
    """Show each node of a replica with its lag, and each snapshot with its age and size."""
    session: Session = ctx.obj
    replica = _find(session, channel, name, partition)
    if session.is_json:
        print_json(replica)
        return
    facts = {"channel": replica.channel, "replica": _title(replica), "state": _state(replica)}
    if replica.holds_messages:
        history = f" and {_span(replica.keep_history_s)} of history" * bool(replica.keep_history_s)
        facts["keeps"] = (
            f"{counted(replica.keep_snapshots, 'snapshot')}{history}, and all later messages"
        )
        facts["trims"] = "yes" if replica.trim else "no"
        facts["stored"] = bytes_text(replica.stored_bytes)
    if replica.lag_messages is not None:
        oldest = f", the oldest {_span(replica.lag_s or 0)} old" * bool(replica.lag_messages)
        facts["lag"] = counted(replica.lag_messages, "message") + oldest
    if replica.vanished:
        facts["vanished"] = one_line(", ".join(replica.vanished))
    print_facts(facts | ({"problem": one_line(replica.problem)} if replica.problem else {}))
    if replica.nodes:
        print()
        print_table(("node", "state", "lag", "oldest unapplied"), map(_node_row, replica.nodes))
    if replica.snapshots:
        print()
        head = ("snapshot", "saved", "age", "size", "messages", "by", "note")
        print_table(head, map(_snapshot_row, replica.snapshots))
    remarks = [f"node {node.name}: {node.error}" for node in replica.nodes if node.error]
    remarks += [f"snapshot {one.number}: {one.damage}" for one in replica.snapshots if one.damage]
    if remarks:
        print("", *map(one_line, remarks), sep="\n")


def _node_row(node: ReplicaNode) -> Sequence[object]:
    from woodpecker.streaming.client.replicas import health

    remarks = {
        node.state: True,
        "stuck": node.state != "failed" and health.is_stuck(node),
        "saving": node.is_saving,
        counted(node.failed_saves, "failed save"): node.failed_saves > 0,
        f"silent for {_span(node.silent_s)}": node.silent_s > SILENT_S,
    }
    return (
        node.name,
        ", ".join(text for text, is_so in remarks.items() if is_so),
        "unknown" if node.lag_messages is None else node.lag_messages,
        _span(node.lag_s or 0) if node.lag_messages else "",
    )


def _snapshot_row(snapshot: ReplicaSnapshot) -> Sequence[object]:
    notes = (
        snapshot.damage and "damaged",
        snapshot.is_retired and "replaced, but in use",
        snapshot.log and f"in log {snapshot.log}" + f" of {snapshot.store}" * bool(snapshot.store),
    )
    saved = time_text(int(snapshot.saved_at.timestamp() * 1000)) if snapshot.saved_at else ""
    return (
        snapshot.number, saved, _age(snapshot), bytes_text(snapshot.size), snapshot.messages,
        snapshot.node, ", ".join(note for note in notes if note),
    )  # fmt: skip


def _age(snapshot: ReplicaSnapshot) -> str:
    now_s, saved_at = SystemRuntime().now_us() / 1e6, snapshot.saved_at
    return _span(max(0, now_s - saved_at.timestamp())) if saved_at else ""


def _span(seconds: float) -> str:
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:.0f} {unit}"
    return f"{seconds:.0f} s"


def summary(replica: ReplicaDescription) -> str:
    """Describe a replica in one line, for the commands of its channel."""
    return one_line(
        f"{_title(replica)}: {counted(len(replica.nodes), 'running node')}, "
        f"{counted(len(replica.snapshots), 'snapshot')} ({bytes_text(replica.stored_bytes)})"
    )


def delete(
    ctx: typer.Context,
    channel: ChannelName,
    name: ReplicaName,
    partition: Partition = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Delete it even if a node runs, or if its snapshots are the only copy of "
            "trimmed messages.",
        ),
    ] = False,
    missing_ok: Annotated[
        bool, typer.Option("--missing-ok", help="Succeed if there is no such replica.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Delete a replica's snapshots, and stop keeping the channel's messages for it."""
    session: Session = ctx.obj
    session.writable()

    async def work(client: StreamingClient) -> None:
        handle = await _open(client, channel, partition)
        await handle.delete_replica(name, force=force, missing_ok=missing_ok)

    try:
        replica = _find(session, channel, name, partition)
    except NotFound:
        if not missing_ok:
            raise
        replica = None
    if replica is not None:
        if confirming.can_ask() and not yes:
            print(*map(one_line, _effect(replica)), sep="\n", file=sys.stderr)
        owned = counted(len(replica.snapshots), "snapshot")
        confirm(f"delete replica {_title(replica)} of channel {channel} with {owned}", yes=yes)
        with_streaming(session, work, timeout_s=ASK_TIMEOUT_S)
    snapshots, stored = (len(replica.snapshots), replica.stored_bytes) if replica else (0, 0)
    facts = {"channel": channel, "name": name, "partition": partition, "deleted": True}
    text = f"deleted replica {name} with {counted(snapshots, 'snapshot')} ({bytes_text(stored)})"
    session.report({**facts, "snapshots": snapshots, "stored_bytes": stored}, text)


def _effect(replica: ReplicaDescription) -> list[str]:
    snapshots = (
        f"{counted(len(replica.snapshots), 'snapshot')} ({bytes_text(replica.stored_bytes)})"
    )
    lines = [f"This deletes {snapshots}, and the channel no longer keeps messages for it."]
    if replica.trim:
        lines.append(
            "It trims the channel, so the messages may not suffice to build its state again."
        )
    if replica.nodes:
        lines.append(f"It still runs on {first_few([node.name for node in replica.nodes])}.")
    return lines


def _find(session: Session, channel: str, name: str, partition: int | None) -> ReplicaDescription:
    async def work(client: StreamingClient) -> Sequence[ReplicaDescription]:
        return await (await _open(client, channel, partition)).replicas()

    found = with_streaming(session, work, timeout_s=ASK_TIMEOUT_S)
    namesakes = {replica.partition: replica for replica in found if replica.name == name}
    if partition in namesakes:
        return namesakes[partition]
    advice = f"see `woodpecker replica list {channel}`"
    if partition is None and namesakes:
        advice = f"add --partition {next(iter(namesakes))} for the one that follows a partition"
    where = "channel" if partition is None else f"partition {partition} of channel"
    raise NotFound(f"{where} {channel!r} has no replica {name!r}: {advice}")


async def _open(client: StreamingClient, channel: str, partition: int | None) -> Channel:
    whole = await client.open_channel(channel)
    return whole if partition is None else whole.partition(partition)
