"""The options that every command accepts, before or after its name."""

from typing import Annotated, Any

import typer

from woodpecker.cli.common.help import GLOBAL_PANEL

Store = Annotated[
    str | None,
    typer.Option(
        metavar="URL",
        rich_help_panel=GLOBAL_PANEL,
        help="The store: a directory, or a URL that starts with file://, s3://, gs://, az://, "
        "oss://, cos:// or wp://. [env: WOODPECKER_STORE; default: ~/.local/share/woodpecker]",
    ),
]
Metadata = Annotated[
    str | None,
    typer.Option(
        metavar="URL",
        rich_help_panel=GLOBAL_PANEL,
        help="Keep metadata apart from the store, in etcd://host:port/prefix or, on one machine, "
        "in file:///dir. [env: WOODPECKER_METADATA]",
    ),
]
Buffer = Annotated[
    str | None,
    typer.Option(
        metavar="URL",
        rich_help_panel=GLOBAL_PANEL,
        help="Write open segments to this local directory instead of the bucket. "
        "[env: WOODPECKER_BUFFER]",
    ),
]
Output = Annotated[
    str | None,
    typer.Option(
        "--output",
        "-o",
        metavar="table|json",
        rich_help_panel=GLOBAL_PANEL,
        help="Print results as text or as JSON. [env: WOODPECKER_OUTPUT]",
    ),
]
Trace = Annotated[
    bool,
    typer.Option("--debug", rich_help_panel=GLOBAL_PANEL, help="Print the traceback of an error."),
]
GLOBALS: dict[str, Any] = {
    "store": Store,
    "metadata": Metadata,
    "buffer": Buffer,
    "output": Output,
    "debug": Trace,
}
