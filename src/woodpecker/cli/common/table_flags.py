"""The flags of ``read`` and ``consume`` for the formats ``parquet`` and ``arrow``."""

import sys
from enum import StrEnum
from typing import Annotated

import typer

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.cli.common.formats import Output, Shape
from woodpecker.errors import InvalidRequest


class PayloadAs(StrEnum):
    """The form that payloads take in a table."""

    BINARY = "binary"
    TEXT = "text"
    JSON = "json"


class OnError(StrEnum):
    """What happens to a payload that does not fit."""

    RAISE = "raise"
    NULL = "null"


class OnUnknownField(StrEnum):
    """What happens to a JSON field that is not in the schema."""

    ERROR = "error"
    IGNORE = "ignore"


def _count_or_all(text: str) -> str:
    if text != "all" and int(text) < 1:
        raise typer.BadParameter("give a number of 1 or more, or all")
    return text


_PANEL = "With --format parquet or arrow"
Payload = Annotated[
    PayloadAs | None,
    typer.Option(
        help="The type of the payloads. json makes a column for each field. [default: binary]",
        rich_help_panel=_PANEL,
    ),
]
Schema = Annotated[
    str | None,
    typer.Option(
        metavar="FIELDS",
        help="The schema of JSON payloads, such as 'state:string,total:float64'. [default: "
        "inferred]",
        rich_help_panel=_PANEL,
    ),
]
Errors = Annotated[
    OnError | None,
    typer.Option(
        help="What to do with a value that does not fit. null writes null and an error "
        "column. [default: raise]",
        rich_help_panel=_PANEL,
    ),
]
UnknownFields = Annotated[
    OnUnknownField | None,
    typer.Option(
        help="What to do with JSON fields that are not in the schema. [default: error]",
        rich_help_panel=_PANEL,
    ),
]
InferRows = Annotated[
    str | None,
    typer.Option(
        parser=_count_or_all,
        metavar="N|all",
        help="Infer the schema from the first N payloads, or from all. [default: 10000]",
        rich_help_panel=_PANEL,
    ),
]
SkipBlank = Annotated[
    bool,
    typer.Option(
        "--skip-blank",
        help="Leave out payloads that are empty or only white space. Tombstones stay.",
        rich_help_panel=_PANEL,
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class TableFlags:
    """Holds ``--format`` and the flags that only tables have. None means that one was not given."""

    output: Output
    payload: PayloadAs | None
    schema: str | None
    errors: OnError | None
    unknown_fields: OnUnknownField | None
    infer_rows: str | None
    skip_blank: bool = False

    def checked(self, *, follow: bool, template: str | None) -> Shape | TableFlags:
        """Return the format of entries, or these flags for a table. Raises: InvalidRequest."""
        if self.output not in (Output.PARQUET, Output.ARROW):
            for name in (
                "payload",
                "schema",
                "errors",
                "unknown_fields",
                "infer_rows",
                "skip_blank",
            ):
                if getattr(self, name) not in (None, False):
                    flag = name.replace("_", "-")
                    raise InvalidRequest(f"--{flag} needs --format parquet or --format arrow")
            return Shape(self.output.value)
        what = f"--format {self.output}"
        if follow:
            raise InvalidRequest(f"{what} writes a file that must have an end: leave out --follow")
        if template is not None:
            raise InvalidRequest(f"give either {what} or --template")
        if sys.stdout.isatty():
            raise InvalidRequest(
                f"{what} is binary, and the output is a terminal: add `> data.{self.output}`"
            )
        return self
