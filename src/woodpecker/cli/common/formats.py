"""The input and output formats of entries on the command line. docs/reference/cli.md describes them."""

from enum import StrEnum


class Format(StrEnum):
    """The format in which input is split into entries."""

    LINES = "lines"
    JSONL = "jsonl"
    RAW = "raw"


class Shape(StrEnum):
    """The format in which entries are printed."""

    LINES = "lines"
    JSONL = "jsonl"
    RAW = "raw"
    HEX = "hex"


class Output(StrEnum):
    """The formats of ``read`` and ``consume``: those of ``Shape``, and two for whole tables."""

    LINES = "lines"
    JSONL = "jsonl"
    RAW = "raw"
    HEX = "hex"
    PARQUET = "parquet"
    ARROW = "arrow"


class MessageFormat(StrEnum):
    """The input format of ``produce``."""

    LINES = "lines"
    JSONL = "jsonl"
