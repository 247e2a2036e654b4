"""The options that the commands of ``woodpecker mirror`` share."""

from pathlib import Path
from typing import Annotated

import typer

from woodpecker.tools.mirror.core.rules import Selection

PATTERNS = "Names or patterns such as 'orders*'."
ConfigFile = Annotated[
    Path | None,
    typer.Option(
        "--client-config",
        metavar="FILE",
        help="A Kafka client's properties file, with the TLS and SASL settings for the source.",
    ),
]
SourceOption = Annotated[
    str | None,
    typer.Option(
        "--source",
        metavar="HOST:PORT",
        help="The source's address. [default: the one that `mirror run` used]",
    ),
]
Allowed = Annotated[
    list[str] | None,
    typer.Option(
        "--allow",
        metavar="KIND:NAME",
        help="Override one finding on one topic, group or user. Can be repeated.",
    ),
]
Excluded = Annotated[
    list[str] | None,
    typer.Option("--exclude", metavar="PATTERN", help="Leave out these topics. Can be repeated."),
]


def selection_of(patterns: list[str] | None, excluded: list[str] | None = None) -> Selection:
    """Return the topics that these options select. Each value may be a list with commas."""

    def split(values: list[str]) -> list[str]:
        return [part.strip() for value in values for part in value.split(",")]

    return Selection(split(patterns or ["*"]), split(excluded or []))
