"""``woodpecker node list|show|drain|cancel-drain|forget``, for LogStore and streaming nodes."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.cli.cluster import journal_nodes, stream_nodes
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_facts,
    print_json,
    print_table,
    time_text,
    warn,
)
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.log.rules.durability import COPIES
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeState

if TYPE_CHECKING:
    from woodpecker.app.cluster import Cluster
    from woodpecker.log.client import Client
    from woodpecker.log.metadata.node_records import NodeRecords
    from woodpecker.log.rules.membership import NodeRecord


NodeName = Annotated[str, typer.Argument(metavar="NODE", help="The name of the node.")]
LOOK_MS = 500.0


class Role(StrEnum):
    """The kind of a node."""

    LOGSTORE = "logstore"
    STREAMING = "streaming"


RoleOf = Annotated[
    Role | None,
    typer.Option(
        "--role",
        help="The role of the node, if a LogStore node and a streaming node share the name.",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Nodes:
    """Gives the node commands the nodes' records and the connections to them."""

    session: Session
    client: Client
    records: NodeRecords
    cluster: Cluster

    async def role_of(self, node: str, role: Role | None) -> Role:
        """What the node of this name does; of a member, its channels. Raises: as ``roles_of``."""
        return (await self.roles_of(node, role))[0]

    async def roles_of(self, node: str, role: Role | None) -> tuple[Role, ...]:
        """A member of a cluster has both: its channels need the journal, so they come first.

        Raises: NotFound; InvalidRequest: two separate nodes have the name.
        """
        if role is not None:
            return (role,)
        has_logs = await self.records.load(node) is not None
        streams = [
            record for record in await stream_nodes.records(self.client) if record.node == node
        ]
        if not (has_logs or streams):
            raise NotFound(
                f"no node {node!r} has ever registered, or it has left and is already forgotten: "
                "see `woodpecker node list`"
            )
        if has_logs and streams:
            if streams[0].host:
                return Role.STREAMING, Role.LOGSTORE
            raise InvalidRequest(f"there are two nodes {node!r}: give --role logstore or streaming")
        return (Role.STREAMING,) if streams else (Role.LOGSTORE,)


def add_to(app: typer.Typer) -> typer.Typer:
    """Register the commands of this file. Returns: the group that has them."""
    group = CommandGroup(help="List, drain and remove nodes, or run a streaming node.")
    group.command("list")(list_nodes)
    group.command("show")(show)
    group.command("drain")(drain)
    group.command("cancel-drain")(cancel_drain)
    group.command("forget")(forget)
    app.add_typer(group, name="node")
    return group


def list_nodes(
    ctx: typer.Context,
    forgotten: Annotated[
        bool,
        typer.Option("--all", help="Also list the nodes that were removed with `node forget`."),
    ] = False,
) -> None:
    """List the nodes with their state, address and load, and whether they respond."""
    session: Session = ctx.obj

    async def work(nodes: Nodes) -> list[dict[str, Any]]:
        found = [stored.record for stored in await nodes.records.all()]
        shown = [r for r in found if forgotten or r.state is not NodeState.FORGOTTEN]
        streaming = await stream_nodes.records(nodes.client)
        # Members first: loading gRPC holds up the loop.
        members = await stream_nodes.facts(session, nodes.client, streaming)
        journals = await asyncio.gather(
            *(journal_nodes.facts(record, nodes.cluster) for record in shown)
        )
        return [*journals, *members]

    found = _with_nodes(session, work, reads=True)
    if session.is_json:
        print_json(found)
        return
    head = ("node", "role", "state", "answers", "address", "zone", "group", "holds", "pressure")
    print_table(head, [_row(facts) for facts in found])


def _row(facts: dict[str, Any]) -> tuple[object, ...]:
    if facts["role"] == Role.LOGSTORE:
        holds = f"{facts['unsealed_segments']} unsealed ({bytes_text(facts['unsealed_bytes'])})"
        if not (facts["answers"] or facts["refusal"] or facts["safe_to_terminate"]):
            # After a restore of the metadata, the record is as old as the snapshot.
            holds = f"unknown, earlier {holds}" if facts["unsealed_segments"] else "unknown"
    else:
        holds = (
            ""
            if facts["pchannels"] is None
            else f"{counted(stream_nodes.held(facts['pchannels']), 'pchannel')}"
        )
    return (
        facts["node"], facts["role"],
        facts["state"] if facts["up"] else f"{facts['state']}, stopped",
        "yes" if facts["answers"] else "refuses" if facts["refusal"] else "no", facts["address"], facts["zone"],
        facts.get("group"), holds, facts.get("pressure"),
    )  # fmt: skip


def show(ctx: typer.Context, node: NodeName, role: RoleOf = None) -> None:
    """Show the details of one node, including the status that it reports."""
    session: Session = ctx.obj

    async def work(nodes: Nodes) -> dict[str, Any]:
        if await nodes.role_of(node, role) is Role.STREAMING:
            known = [r for r in await stream_nodes.records(nodes.client) if r.node == node]
            if not known:
                raise NotFound(f"no streaming node {node!r} has ever registered")
            return (await stream_nodes.facts(session, nodes.client, known))[0]
        record = await _known(nodes.records, node)
        status = await journal_nodes.status(record, nodes.cluster)
        return {**await journal_nodes.facts(record, nodes.cluster), "status": status}

    found = _with_nodes(session, work, reads=True)
    if session.is_json:
        print_json(found)
        return
    if found["role"] == Role.STREAMING:
        if found["pchannels"] is not None:
            found["pchannels"] = (
                f"holds {stream_nodes.held(found['pchannels'])} (see --output json)"
            )
        print_facts({name: _text(value) for name, value in found.items()})
        return
    status = found.pop("status") or {}
    for name in ("started_at_ms", "beat_at_ms"):
        found[name.removesuffix("_ms")] = time_text(found.pop(name))
    found["unsealed_bytes"] = bytes_text(found["unsealed_bytes"])
    print_facts(found | {n: _text(value) for n, value in status.items() if n not in found})


def _text(value: object) -> object:
    """A fact on one line; what has many parts is for JSON."""
    if isinstance(value, dict):
        return ", ".join(f"{name} {part}" for name, part in value.items())
    if isinstance(value, list):
        return f"{len(value)} (see --output json)" if value else None
    return value


def drain(
    ctx: typer.Context,
    node: NodeName,
    wait: Annotated[
        bool,
        typer.Option("--wait", help="Show the progress and wait until the node is safe to stop."),
    ] = False,
    role: RoleOf = None,
) -> None:
    """Move all work off a node, so that it can be stopped safely.

    Its segments are sealed, its pchannels move to other nodes, and it gets no new work.
    """
    session: Session = ctx.obj

    async def work(nodes: Nodes) -> str:
        roles = await nodes.roles_of(node, role)
        if Role.LOGSTORE in roles:
            await _check_last_journals(nodes, node)
        states = set()
        if Role.STREAMING in roles:
            info = await stream_nodes.drain(session, nodes.client, node, on=True, wait=wait)
            states.add(NodeState.DRAINED if info.streaming_is_drained else NodeState.DRAINING)
        if Role.LOGSTORE in roles:
            record = await nodes.records.drain(node)
            states.add((await _watch_drain(nodes.records, node) if wait else record).state)
        return NodeState.DRAINED if states == {NodeState.DRAINED} else NodeState.DRAINING

    state = _with_nodes(session, work)
    if session.is_json:
        print_json({"node": node, "state": state})
    elif state == NodeState.DRAINED and role is not None and _is_member(session, node):
        print(
            f"the {role} role of member {node} is drained; run "
            f"`woodpecker node drain {node} --wait` before you stop the member"
        )
    elif state == NodeState.DRAINED:
        print(f"node {node} is drained: safe to terminate")
    else:
        print(f"node {node} is {state}; `woodpecker node drain {node} --wait` shows the progress")


def _is_member(session: Session, node: str) -> bool:
    """Whether one process has both roles under this name."""

    async def work(nodes: Nodes) -> bool:
        streams = await stream_nodes.records(nodes.client)
        has_journal = await nodes.records.load(node) is not None
        return has_journal and any(record.node == node and record.host for record in streams)

    return _with_nodes(session, work, reads=True)


def cancel_drain(ctx: typer.Context, node: NodeName, role: RoleOf = None) -> None:
    """Cancel a drain, so that the node gets new work again."""
    session: Session = ctx.obj

    async def work(nodes: Nodes) -> str:
        for held_role in await nodes.roles_of(node, role):
            if held_role is Role.STREAMING:
                await stream_nodes.drain(session, nodes.client, node, on=False, wait=False)
            else:
                await nodes.records.cancel_drain(node)
        return NodeState.ACTIVE

    state = _with_nodes(session, work)
    session.report({"node": node, "state": state}, f"node {node} is {state}")


def forget(ctx: typer.Context, node: NodeName, role: RoleOf = None) -> None:
    """Remove a node that is permanently gone from the cluster.

    The command fails while the node is running.
    """
    from woodpecker.log.integrity.noting import try_to_note_journals

    session: Session = ctx.obj

    async def work(nodes: Nodes) -> None:
        try:
            for held_role in await nodes.roles_of(node, role):
                if held_role is Role.STREAMING:
                    await stream_nodes.forget(session, nodes.client, node)
                else:
                    await nodes.records.forget(node)
                    await try_to_note_journals(nodes.client.environment)
        except NotFound:
            # The coordinator may have been quicker than a script that stops and forgets a member.
            if role is Role.LOGSTORE or await nodes.records.load(node):
                raise
            if await stream_nodes.was_broker(nodes.client, node):
                return
            if not await stream_nodes.has_had_coordinator(nodes.client):
                raise
            # A member without a Kafka port leaves no trace that would tell its name from a typo.
            warn(
                f"there is no node {node!r}: it is already forgotten, or its name is misspelled "
                "(see `woodpecker node list`)"
            )

    _with_nodes(session, work)
    session.report({"node": node, "state": NodeState.FORGOTTEN}, f"node {node} is forgotten")


def _with_nodes[T](
    session: Session,
    work: Callable[[Nodes], Awaitable[T]],
    *,
    reads: bool = False,
) -> T:
    async def main(client: Client) -> T:
        from woodpecker.app.client import cluster_of
        from woodpecker.log.metadata.node_records import NodeRecords

        env = client.environment
        records = NodeRecords(env.catalog.store, env.runtime)
        found = Nodes(session=session, client=client, records=records, cluster=cluster_of(client))
        return await work(found)

    return session.with_client(main, reads=reads)


async def _check_last_journals(nodes: Nodes, node: str) -> None:
    """Take empty pinned logs off the journals if too few of those would be left.

    Raises: InvalidRequest: channels need the journals.
    """
    from woodpecker.cli.cluster.mode import release_empty_logs

    others = [
        stored.record
        for stored in await nodes.records.all()
        if stored.record.node != node and stored.record.state is NodeState.ACTIVE
    ]
    if len(others) >= COPIES:
        return
    pchannels = await stream_nodes.pchannels(nodes.client)
    catalog = nodes.client.environment.catalog
    manifests = await asyncio.gather(*(catalog.read(pchannel.log) for pchannel in pchannels))
    needing = [manifest.name for manifest in manifests if manifest.options.mode is Kind.QUORUM]
    logs = [pchannel for pchannel in pchannels if pchannel.log in needing]
    if logs and not await release_empty_logs(nodes.session, nodes.client, logs):
        flag = (
            " --all"
            if any(pchannel.mode and pchannel.log in needing for pchannel in pchannels)
            else ""
        )
        raise InvalidRequest(
            f"node {node} keeps one of the last {counted(len(others) + 1, 'journal')}, and {COPIES} are "
            f"needed by {counted(len(needing), 'log')}, such as {needing[0]}: run `woodpecker "
            f"cluster mode object{flag}` first"
        )


async def _known(records: NodeRecords, node: str) -> NodeRecord:
    seen = await records.load(node)
    if seen is None:
        raise NotFound(f"no node {node!r} has ever registered: see `woodpecker node list`")
    return seen.record


async def _watch_drain(records: NodeRecords, node: str) -> NodeRecord:
    """Until the node is drained, with a line on stderr for each change.

    Raises: Unavailable: the node does not live, so that nothing will change.
    """
    from woodpecker.base.runtime.runtime import SystemRuntime

    runtime = SystemRuntime()
    shown, version, changed_ms = "", "", runtime.monotonic_ms()
    while True:
        seen = await records.load(node)
        assert seen is not None, "records are never removed"
        record = seen.record
        if record.state is NodeState.DRAINED:
            return record
        if record.state is not NodeState.DRAINING:
            raise Unavailable(f"node {node} is {record.state}: the drain was cancelled")
        if seen.version != version:
            version, changed_ms = seen.version, runtime.monotonic_ms()
        if not record.is_up or runtime.monotonic_ms() - changed_ms > 2 * record.dead_after_ms:
            raise Unavailable(
                f"node {node} is not running, so it cannot hand over its segments: start it again"
            )
        load = record.load
        line = f"{counted(load.unsealed_segments, 'segment')}, {bytes_text(load.unsealed_bytes)} to hand over"
        if line != shown:
            print(f"node {node} is draining: {line}", file=sys.stderr)
            shown = line
        await runtime.sleep_ms(LOOK_MS)
