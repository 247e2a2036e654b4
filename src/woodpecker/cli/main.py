"""The ``woodpecker`` command, with its global options and its tree of subcommands."""

from __future__ import annotations

import gc
import io
import logging
import os
import sys
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from woodpecker.cli import config, docs
from woodpecker.cli.channel import (
    broadcast,
    channels,
    consume,
    groups,
    produce,
    subscriptions,
    transactions,
    trim,
    verify,
)
from woodpecker.cli.cluster import (
    assignments,
    audit,
    doctor,
    logstore,
    nodes,
    quotas,
    secret,
    status,
    stream_serve,
    ui,
    up,
    users,
)
from woodpecker.cli.common.commands import Buffer, Group, Metadata, Output, Store, Trace
from woodpecker.cli.common.exits import Debug, guarded
from woodpecker.cli.common.session import Session
from woodpecker.cli.dev import bench, sim
from woodpecker.cli.dev import cluster as dev
from woodpecker.cli.log import append, cursors, logs, maintenance, plan, portable, read, segments

TYPED = "woodpecker.typed"  # where the context keeps the words of the command line


class Commands(TyperGroup):
    """The root command group. It turns any command's error into one line and an exit code."""

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: Any = None,  # noqa: ANN401  click's or typer's own context
        **extra: Any,  # noqa: ANN401
    ) -> Any:  # noqa: ANN401
        with guarded(args):
            return super().make_context(info_name, list(args), parent, **extra)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401
        ctx.meta[TYPED] = list(args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> object:  # noqa: ANN401
        with guarded(ctx.meta[TYPED]):
            return super().invoke(ctx)


app = Group(
    cls=Commands,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
    help="Woodpecker: durable, ordered, fenced logs in a directory or a bucket, and channels on them.",
    epilog="The manual: woodpecker docs. Exit codes, formats and settings: woodpecker docs cli",
)


def _print_version(wanted: bool) -> None:
    if wanted:
        from woodpecker import __version__

        typer.echo(f"woodpecker {__version__}")
        raise typer.Exit


@app.callback()
def _globals(
    ctx: typer.Context,
    store: Store = None,
    metadata: Metadata = None,
    buffer: Buffer = None,
    output: Output = None,
    debug: Trace = False,
    _version: Annotated[
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="print the version"),
    ] = False,
) -> None:
    Debug.on = debug
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        # A name that the terminal cannot show must not fail a command that has done its work.
        sys.stdout.reconfigure(errors="backslashreplace")
    assert logging.lastResort is not None
    logging.getLogger("woodpecker").addHandler(logging.lastResort)  # warnings go to stderr
    ctx.obj = Session({"store": store, "metadata": metadata, "buffer": buffer, "output": output})


log_app = Group(help="Create, inspect and maintain logs.")
logs.add_to(log_app)
maintenance.add_to(log_app)
app.add_typer(log_app, name="log")
append.add_to(app)
read.add_to(app)
cursors.add_to(app)
segments.add_to(app)
up.add_to(app)
stream_serve.add_to(app, nodes.add_to(app))
channel_group = channels.add_to(app)
trim.add_to(channel_group)
verify.add_to(channel_group)
produce.add_to(app)
consume.add_to(app)
subscriptions.add_to(app)
groups.add_to(app)
transactions.add_to(app)
users.add_to(app)
quotas.add_to(app)
audit.add_to(app)
cluster_group = assignments.add_to(app)
status.add_to(app, cluster_group)
secret.add_to(cluster_group)
broadcast.add_to(app)
logstore.add_to(app)
dev.add_to(app)
portable.add_to(app)
doctor.add_to(app)
ui.add_to(app)
plan.add_to(app)
config.add_to(app)
docs.add_to(app)
app.add_typer(bench.app, name="bench")
app.add_typer(sim.app, name="sim")


def main() -> None:
    """Entry point of the installed command."""
    if os.environ.get("_WOODPECKER_COMPLETE") is None:
        gc.freeze()  # what is loaded now stays: collections need not look at it again
        gc.set_threshold(50_000)
    # Its own log of broken connections is ours to tell.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    app(prog_name="woodpecker")
