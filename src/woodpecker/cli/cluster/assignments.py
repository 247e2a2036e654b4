"""``woodpecker cluster status``, ``assignment list|move|freeze|policy|add``, ``txn describe``."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import bytes_text, counted, print_facts, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.streaming.core.cluster.node_state import node_state

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import ClusterState, PchannelInfo, Request, TransactionState

Pchannel = Annotated[
    str,
    typer.Argument(
        metavar="PCHANNEL", help="The pchannel, as `woodpecker assignment list` shows it."
    ),
]
NodeName = Annotated[str, typer.Argument(metavar="NODE", help="The name of a streaming node.")]


def add_to(app: typer.Typer) -> typer.Typer:
    """Register the commands of this file. Returns: the group ``cluster``."""
    group = whole = CommandGroup(help="Inspect, configure and upgrade the cluster.")
    group.callback()(_group)
    group.command("status")(status)
    app.add_typer(group, name="cluster")
    group = CommandGroup(
        help="Control which node leads which pchannel.\n\nA pchannel is a log that carries "
        "the messages of many channels."
    )
    group.command("list")(list_assignments)
    group.command("move")(move)
    group.command("freeze")(freeze)
    group.command("policy")(policy)
    group.command("add")(add)
    app.add_typer(group, name="assignment")
    group = CommandGroup(
        help="Look up the transactions of native producers.\n\nFor the transactions of Kafka "
        "producers, use `woodpecker transaction`."
    )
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
    """Show the coordinator, the nodes and the state of each pchannel."""
    session: Session = ctx.obj
    state = with_admin(session, cluster_state)
    if session.is_json:
        print_json(asdict(state))
        return
    serving = sum(pchannel.state == "assigned" for pchannel in state.pchannels)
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
            (n.node, node_state(is_alive=n.is_alive, draining=n.draining, frozen=n.frozen, is_sick=bool(n.sick)),
             len(n.pchannels), n.address, n.zone, n.version, n.waits_for)
            for n in state.nodes
        ],
    )  # fmt: skip
    waiting = [pchannel for pchannel in state.pchannels if pchannel.waits_for or pchannel.reason]
    if waiting:
        print()
        _print_assignments(waiting)


def list_assignments(ctx: typer.Context) -> None:
    """List the pchannels with their term, node, state and load."""
    session: Session = ctx.obj
    state = with_admin(session, cluster_state)
    if session.is_json:
        print_json([asdict(pchannel) for pchannel in state.pchannels])
    else:
        _print_assignments(state.pchannels)


def _print_assignments(pchannels: Any) -> None:  # noqa: ANN401  a list of PchannelInfo
    print_table(
        ("pchannel", "log", "term", "state", "node", "serves", "channels", "rate", "lag ms", "why"),
        [_row(pchannel) for pchannel in pchannels],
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
    node: Annotated[
        str,
        typer.Argument(metavar="[NODE]", help="The node to move it to. [default: chosen by load]"),
    ] = "",
) -> None:
    """Move a pchannel to another node.

    Clients reconnect to the new node automatically.
    """
    from woodpecker.streaming.requests import Move

    _do(
        ctx,
        Move(pchannel=pchannel, node=node),
        f"move pchannel {pchannel}",
        f"moving pchannel {pchannel} to {node or 'another node'}",
    )


def freeze(
    ctx: typer.Context,
    node: NodeName,
    off: Annotated[
        bool, typer.Option("--off", help="Unfreeze the node, so that it gets new pchannels again.")
    ] = False,
) -> None:
    """Stop assigning new pchannels to a node.

    The node keeps the pchannels that it already has.
    """
    from woodpecker.streaming.requests import Freeze

    said = (
        f"node {node} can get new pchannels again"
        if off
        else f"node {node} is frozen and gets no new pchannels"
    )
    what = f"unfreeze node {node}" if off else f"freeze node {node}"
    _do(ctx, Freeze(node=node, frozen=not off), what, said)


def policy(
    ctx: typer.Context,
    balance: Annotated[
        bool,
        typer.Option(
            "--balance/--no-balance",
            help="Move and split the pchannels of overloaded nodes. This is the default.",
        ),
    ] = True,
    expected_nodes: Annotated[
        int,
        typer.Option(
            min=0,
            metavar="N",
            help="When the service first starts, wait up to 15 s for this many nodes. "
            "Later, an alert fires if fewer are running.",
        ),
    ] = 0,
) -> None:
    """Set how pchannels are spread over the nodes.

    An option that you do not give is reset to its default.
    """
    from woodpecker.streaming.requests import SetPolicy

    moves = (
        "are moved away from overloaded nodes"
        if balance
        else "are not moved away from overloaded nodes"
    )
    waits = f"a first start waits for {counted(expected_nodes, 'node')}" if expected_nodes else ""
    said = "; ".join(text for text in (f"pchannels {moves}", waits) if text)
    request = SetPolicy(balance=balance, expected_nodes=expected_nodes)
    _do(ctx, request, "set the policy", said)


def add(
    ctx: typer.Context,
    count: Annotated[
        int, typer.Argument(min=1, metavar="N", help="The number of pchannels to add.")
    ],
) -> None:
    """Add pchannels to the service.

    Pchannels cannot be removed later.
    """
    from woodpecker.streaming.requests import AddPchannels

    what = counted(count, "pchannel")
    _do(ctx, AddPchannels(count=count), f"add {what}", f"added {what}")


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
    producer: Annotated[
        str, typer.Argument(metavar="PRODUCER", help="The name or id of the producer.")
    ],
    epoch: Annotated[
        int, typer.Argument(min=0, metavar="EPOCH", help="The epoch of the producer.")
    ],
    number: Annotated[
        int, typer.Argument(min=0, metavar="NUMBER", help="The number of the transaction.")
    ],
) -> None:
    """Show whether a transaction is open, committed, aborted or unknown."""
    session: Session = ctx.obj

    async def work(admin: AdminClient) -> TransactionState:
        from woodpecker.streaming.requests import DescribeTransaction

        info = await admin.channel(name)
        request = DescribeTransaction(
            pchannel=info.pchannel,
            producer=producer,
            epoch=epoch,
            txn_number=number,
            vcid=info.vcid,
        )
        return await admin.ask_owner(info.pchannel, request, f"describe transaction {number}")

    found = with_admin(session, work)
    if session.is_json:
        print_json(asdict(found))
    else:
        position = "" if found.position is None else f" at seq {found.position.seq}"
        reason = f": {found.reason}" if found.reason else ""
        print(
            f"transaction {number} of {producer} is {transaction_state(found.state)}{position}{reason}"
        )


def transaction_state(state: str) -> str:
    """Of a transaction; the log cannot tell what it has forgotten from what never was."""
    return (
        "not known: it never existed, or its record has expired" if state == "forgotten" else state
    )
