"""``woodpecker dev cluster``, which runs a whole cluster as real processes on this machine."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.host.home import expanded
from woodpecker.base.host.system import require_linux
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.session import Session
from woodpecker.cli.dev.kafka import kafka

if TYPE_CHECKING:
    from woodpecker.cli.dev.layout import Layout
    from woodpecker.cli.dev.processes import Child

DataDirectory = Annotated[
    Path,
    typer.Option(
        "--dir",
        metavar="DIR",
        help="The directory for data and logs. Using it again restarts the same cluster.",
    ),
]
StreamingNodes = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=16,
        metavar="N",
        help="The number of streaming nodes. Two coordinators are started with them. "
        "[default: none]",
    ),
]
FirstPort = Annotated[
    int | None,
    typer.Option(
        min=1024,
        max=60_000,
        metavar="P",
        help="The first port. LogStore nodes listen from P, streaming nodes from P+20 and "
        "coordinators from P+40. Each HTTP port is 100 higher. [default: free ports]",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Run a trial cluster, or a Kafka broker for tests.")
    group.callback()(_group)
    group.command("cluster")(cluster)
    group.command("kafka")(kafka)
    app.add_typer(group, name="dev")


def _group() -> None:
    return


def cluster(
    ctx: typer.Context,
    directory: DataDirectory,
    nodes: Annotated[
        int | None,
        typer.Option(min=2, max=16, metavar="N", help="The number of LogStore nodes. [default: 3]"),
    ] = None,
    streaming: StreamingNodes = None,
    port: FirstPort = None,
    etcd: Annotated[
        bool, typer.Option("--etcd", help="Keep metadata in etcd instead of a file in DIR.")
    ] = False,
    s3: Annotated[
        bool,
        typer.Option(
            "--s3", help="Keep sealed segments in SeaweedFS instead of a directory in DIR."
        ),
    ] = False,
    zones: Annotated[
        bool, typer.Option("--zones", help="Spread the nodes over three zones.")
    ] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print one JSON document when all processes are ready.")
    ] = False,
) -> None:
    """Run a cluster of local processes until Ctrl-C or SIGTERM.

    A process that you kill is not restarted.
    """
    require_linux("a development cluster", "run `woodpecker up` instead")
    import asyncio

    from woodpecker.cli.dev import layout as dev_layout

    session: Session = ctx.obj
    directory = expanded(directory).absolute()
    with dev_layout.held(directory):
        wanted = dev_layout.Wanted(
            nodes=nodes, streaming=streaming, port=port, etcd=etcd, s3=s3, zones=zones
        )
        layout = dev_layout.lay_out(directory, wanted)
        asyncio.run(_run(directory, layout, as_json=as_json or session.is_json))


async def _run(directory: Path, layout: Layout, *, as_json: bool) -> None:
    import signal

    from woodpecker.cli.common.serving import done_before, stop_signals
    from woodpecker.cli.dev import layout as dev_layout
    from woodpecker.cli.dev.processes import Child, stop_all

    started: list[Child] = []

    async def start() -> None:
        for make in (dev_layout.stores, dev_layout.nodes, dev_layout.streaming):
            for program in make(directory, layout):
                started.append(await Child.start(program, directory))  # noqa: PERF401  one by one
            for child in started:
                await child.wait_ready()

    def ended(child: Child, code: int) -> None:
        if not stop.is_set():
            _say_ended(child, code)

    def kill_all() -> None:
        for child in started:
            child.signal(signal.SIGKILL)

    with stop_signals(at_second=kill_all) as stop:
        try:
            if await done_before(stop, start()):
                _say_ready(directory, layout, started, as_json=as_json)
                for child in started:
                    child.on_end(ended)
                await stop.wait()
        finally:
            for role in ("coordinator", "streaming", "logstore"):  # nobody moves what ends
                await stop_all([child for child in started if child.program.role == role])
            await stop_all(started)


def _say_ready(directory: Path, layout: Layout, started: list[Child], *, as_json: bool) -> None:
    from woodpecker.cli.common.output import print_json, print_table

    if as_json:
        programs = [(child.program, child.pid) for child in started]
        processes = [
            {
                "name": program.name,
                "role": program.role,
                "pid": pid,
                "address": program.address,
                "argv": program.argv,
                "log": str(program.log),
            }
            for program, pid in programs
        ]
        print_json(
            {
                "url": layout.url,
                "streaming": layout.streaming_addresses,
                "processes": processes,
            }
        )
    else:
        head = ("name", "role", "pid", "address", "zone")
        zones = {node.name: node.zone for node in layout.members}
        print_table(
            head,
            [
                (child.program.name, child.program.role, child.pid, child.program.address,
                 zones.get(child.program.name))
                for child in started
            ],
        )  # fmt: skip
        print(f"\nready: {layout.url}   logs: {directory / 'logs'}   Ctrl-C stops the cluster")
    sys.stdout.flush()


def _say_ended(child: Child, code: int) -> None:
    how = f"exit code {code}" if code >= 0 else f"signal {-code}"
    print(f"woodpecker: {child.program.name} has ended ({how}) and stays down", file=sys.stderr)
