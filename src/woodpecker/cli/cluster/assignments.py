"""``woodpecker cluster status``, ``assignment list|move|freeze|policy|add``, ``txn describe``."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.commands import Group
from woodpecker.cli.common.output import bytes_text, print_facts, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.streaming.core.node_state import node_state

if TYPE_CHECKING:
    from woodpecker.streaming.client.admin import AdminClient
    from woodpecker.streaming.requests import ClusterState, PchannelInfo, Request, TransactionState

Pchannel = Annotated[str, typer.Argument(metavar="PCHANNEL", help="see `assignment list`")]
NodeName = Annotated[str, typer.Argument(metavar="NODE", help="name of a streaming node")]


def add_to(app: typer.Typer) -> typer.Typer:
    """Register the commands of this file. Returns: the group ``cluster``."""
    group = whole = Group(help="The streaming service as a whole.")
    group.callback()(_group)
    group.command("status")(status)
    app.add_typer(group, name="cluster")
    group = Group(help="Which streaming node has which pchannel.")
    group.command("list")(list_assignments)
    group.command("move")(move)
    group.command("freeze")(freeze)
    group.command("policy")(policy)
    group.command("add")(add)
    app.add_typer(group, name="assignment")
    group = Group(help="Transactions of producers.")
    group.callback()(_group)
    group.command("describe")(describe_transaction)
    app.add_typer(group, name="txn")
    return whole


def _group() -> None:
    return


async def cluster_state(admin: AdminClient) -> ClusterState:
    """What the coordinator knows of the service."""
    from woodpecker.streaming.requests import DescribeCluster

    return await admin.ask(DescribeCluster(), "describe the cluster")


def status(ctx: typer.Context) -> None:
    """Show the coordinator, the nodes, and what pchannels wait for."""
    session: Session = ctx.obj
    state = with_admin(session, cluster_state)
    if session.is_json:
        print_json(asdict(state))
        return
    serving = sum(each.state == "assigned" for each in state.pchannels)
    print_facts(
        {
            "coordinator": f"{state.coordinator}, epoch {state.epoch}",
            "features": state.features,
            "pchannels": f"{len(state.pchannels)}, {serving} assigned",
        }
    )
    print()
    print_table(
        ("node", "state", "pchannels", "address", "zone", "version", "waits for"),
        [
            (n.node, node_state(is_alive=n.is_alive, draining=n.draining, frozen=n.frozen), len(n.pchannels), n.address,
             n.zone, n.version, n.waits_for)
            for n in state.nodes
        ],
    )  # fmt: skip
    waiting = [each for each in state.pchannels if each.waits_for or each.reason]
    if waiting:
        print()
        _print_assignments(waiting)


def list_assignments(ctx: typer.Context) -> None:
    """List the pchannels: term, owner, state and load of each."""
    session: Session = ctx.obj
    state = with_admin(session, cluster_state)
    if session.is_json:
        print_json([asdict(each) for each in state.pchannels])
    else:
        _print_assignments(state.pchannels)


def _print_assignments(pchannels: Any) -> None:  # noqa: ANN401  a list of PchannelInfo
    print_table(
        ("pchannel", "log", "term", "state", "node", "serves", "channels", "rate", "lag ms", "why"),
        [_row(each) for each in pchannels],
    )


def _row(info: PchannelInfo) -> tuple[object, ...]:
    why = "; ".join(text for text in (info.reason, info.waits_for) if text)
    seen = info.status
    if seen is None:
        return info.pchannel, info.log, info.term, info.state, info.node, "", "", "", "", why
    state = seen.state
    if seen.total_bytes and state in {"opening", "replaying"}:
        state += f" {100 * seen.done_bytes // seen.total_bytes} %"
    return (
        info.pchannel, info.log, info.term, info.state, info.node, state, seen.vchannels,
        f"{bytes_text(seen.bytes_s)}/s", seen.lag_ms, why or seen.reason,
    )  # fmt: skip


def move(
    ctx: typer.Context,
    pchannel: Pchannel,
    node: Annotated[str, typer.Argument(metavar="[NODE]", help="default: chosen by load")] = "",
) -> None:
    """Move a pchannel to another node. Its clients follow."""
    from woodpecker.streaming.requests import Move

    _do(
        ctx,
        Move(pchannel=pchannel, node=node),
        f"move pchannel {pchannel}",
        f"pchannel {pchannel} moves to {node or 'another node'}",
    )


def freeze(
    ctx: typer.Context,
    node: NodeName,
    off: Annotated[bool, typer.Option("--off", help="assign pchannels to it again")] = False,
) -> None:
    """Assign no more pchannels to a node. It keeps those it has."""
    from woodpecker.streaming.requests import Freeze

    said = f"node {node} takes part again" if off else f"node {node} gets nothing new"
    what = f"let node {node} take part again" if off else f"freeze node {node}"
    _do(ctx, Freeze(node=node, frozen=not off), what, said)


def policy(
    ctx: typer.Context,
    balance: Annotated[
        bool, typer.Option("--balance/--no-balance", help="move pchannels from full nodes")
    ] = True,
    expected_nodes: Annotated[
        int,
        typer.Option(min=0, metavar="N", help="nodes that a first start waits for, 15 s at most"),
    ] = 0,
) -> None:
    """Set how pchannels are spread over the nodes. An option that is not given gets its default."""
    from woodpecker.streaming.requests import SetPolicy

    moves = "move from full nodes" if balance else "are not moved from full nodes"
    waits = f"a first start waits for {expected_nodes} nodes" if expected_nodes else ""
    said = "; ".join(text for text in (f"pchannels {moves}", waits) if text)
    request = SetPolicy(balance=balance, expected_nodes=expected_nodes)
    _do(ctx, request, "set the policy", said)


def add(
    ctx: typer.Context,
    count: Annotated[int, typer.Argument(min=1, metavar="N", help="how many to add")],
) -> None:
    """Add pchannels. They cannot be removed again."""
    from woodpecker.streaming.requests import AddPchannels

    _do(ctx, AddPchannels(count=count), f"add {count} pchannels", f"{count} pchannels were added")


def _do(ctx: typer.Context, request: Request[Any], what: str, said: str) -> None:
    session: Session = ctx.obj
    session.writable()

    async def work(admin: AdminClient) -> None:
        await admin.ask(request, what, changes=True)

    with_admin(session, work)
    if session.is_json:
        print_json({"done": asdict(request)})  # type: ignore[call-overload]  # all are dataclasses
    else:
        print(said)


def describe_transaction(
    ctx: typer.Context,
    name: ChannelName,
    producer: Annotated[str, typer.Argument(metavar="PRODUCER", help="its name or id")],
    epoch: Annotated[int, typer.Argument(min=0, metavar="EPOCH")],
    number: Annotated[int, typer.Argument(min=0, metavar="NUMBER", help="of the transaction")],
) -> None:
    """Show the state of a transaction: open, committed, aborted or unknown."""
    session: Session = ctx.obj

    async def work(admin: AdminClient) -> TransactionState:
        from woodpecker.streaming.requests import DescribeTransaction

        info = await admin.channel(name)
        request = DescribeTransaction(
            pchannel=info.pchannel, producer=producer, epoch=epoch, txn_number=number
        )
        return await admin.ask_owner(info.pchannel, request, f"describe transaction {number}")

    found = with_admin(session, work)
    if session.is_json:
        print_json(asdict(found))
    else:
        place = "" if found.position is None else f" at seq {found.position.seq}"
        reason = f": {found.reason}" if found.reason else ""
        print(
            f"transaction {number} of {producer} is {transaction_state(found.state)}{place}{reason}"
        )


def transaction_state(state: str) -> str:
    """Of a transaction; the log cannot tell what it has forgotten from what never was."""
    return "not known: it never was, or was forgotten" if state == "forgotten" else state
