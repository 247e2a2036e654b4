"""The ``woodpecker`` command and its global options. ``catalog.py`` lists its subcommands.

Every invocation imports this module, so it imports as little as possible.
"""

import gc
import io
import logging
import os
import sys
from contextlib import redirect_stdout
from typing import Annotated, Any, TextIO, cast

import typer
from typer.core import TyperGroup

from woodpecker.base.host.system import print_in_utf8
from woodpecker.cli.catalog import SECTIONS, LazyCommands
from woodpecker.cli.common.exits import Debug, guarded
from woodpecker.cli.common.global_options import Buffer, Metadata, Output, Store, Trace
from woodpecker.cli.common.help import help_text

TYPED = "woodpecker.typed"  # where the context keeps the words of the command line
YOUNG_OBJECTS = 50_000
# Imports create many objects and little garbage, so the first collection waits until they are done.
FIRST_COLLECTION_OBJECTS = 500_000


class Commands(TyperGroup):
    """The root command group. It turns any command's error into one line and an exit code."""

    def __init__(self, **settings: Any) -> None:  # noqa: ANN401  as TyperGroup
        super().__init__(**settings)
        self.commands = cast("Any", LazyCommands())

    def list_commands(self, ctx: Any) -> list[str]:  # noqa: ANN401  as TyperGroup
        return list(self.commands)

    def format_help(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401  as TyperGroup
        sections = {
            heading: [(command.name, command.summary) for command in listed]
            for heading, listed in SECTIONS.items()
        }
        formatter.write(help_text(ctx, sections))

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


app = typer.Typer(
    cls=Commands,
    no_args_is_help=True,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
    help="Woodpecker is a write-ahead log on object storage, with a streaming service that also "
    "speaks Kafka's protocol.",
    epilog="Run `woodpecker COMMAND --help` for the options of a command, and `woodpecker docs cli` "
    "for settings, formats and exit codes.",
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
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version."
        ),
    ] = False,
) -> None:
    from woodpecker.cli.common.session import Session

    Debug.on = debug
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        # A name that the terminal cannot show must not fail a command that has done its work.
        sys.stdout.reconfigure(errors="backslashreplace")
    if sys.stdout is not None and sys.stdout.isatty():
        from woodpecker.cli.common.terminal import EscapedText

        ctx.with_resource(redirect_stdout(cast("TextIO", EscapedText(sys.stdout))))
    assert logging.lastResort is not None
    logging.getLogger("woodpecker").addHandler(logging.lastResort)  # warnings go to stderr
    ctx.obj = Session({"store": store, "metadata": metadata, "buffer": buffer, "output": output})


def _collect_as_usual(_phase: str, _facts: object) -> None:
    if gc.get_threshold()[0] == FIRST_COLLECTION_OBJECTS:
        gc.set_threshold(YOUNG_OBJECTS)
    gc.callbacks.remove(_collect_as_usual)


def main() -> None:
    """Entry point of the installed command."""
    if os.environ.get("_WOODPECKER_COMPLETE") is None:
        gc.freeze()  # What is loaded now stays, so collections need not look at it again.
        gc.set_threshold(FIRST_COLLECTION_OBJECTS)
        gc.callbacks.append(_collect_as_usual)
    # We report broken connections ourselves, so gRPC need not log them.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    print_in_utf8()
    try:
        # On Windows, Click would replace an argument such as the grant `*` with names of files.
        app(prog_name="woodpecker", windows_expand_args=False)
    finally:
        # Python would otherwise spend a tenth of a second on collecting its modules as it exits.
        gc.freeze()
