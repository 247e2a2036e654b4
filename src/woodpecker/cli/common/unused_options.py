"""Warns about options that have no effect in the combination in which they were given.

Each of these combinations is harmless and has always been accepted, so it is not refused. A
combination that would write something other than what was asked for is refused by its command.
"""

from collections.abc import Callable, Iterator
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.session import Session
from woodpecker.config import Value


class CommandLine:
    """The options that were typed before or after a command's name, by their long names."""

    def __init__(self, ctx: Any) -> None:  # noqa: ANN401  click's or typer's own context
        self._typed = {**_typed_in(ctx.find_root()), **_typed_in(ctx)}
        self._session: Session = ctx.obj
        names: list[str] = []
        while ctx.parent is not None:
            names.insert(0, ctx.info_name)
            ctx = ctx.parent
        self.command = " ".join(names)

    def __contains__(self, option: str) -> bool:
        return option in self._typed

    def __getitem__(self, option: str) -> Any:  # noqa: ANN401  whatever the option takes
        return self._typed.get(option)

    def setting(self, name: str) -> Value:
        """Return a setting from its flag, or else from the environment or the file."""
        typed: Value = self["--" + name.rpartition(".")[2].replace("_", "-")]
        return typed or self._session.config[name]

    @property
    def asks_for_json(self) -> bool:
        """Whether ``--output json`` was typed."""
        return str(self["--output"]).lower() == "json"


@dataclass(frozen=True, slots=True)
class Rule:
    """The ``options`` of these ``commands`` have no effect ``when`` the condition holds.

    The name of a group stands for all of its commands.
    """

    commands: tuple[str, ...]
    options: tuple[str, ...]
    reason: str
    when: Callable[[CommandLine], object] = lambda _: True


_STORE = ("--store", "--metadata", "--buffer")
_PRINTING = ("read", "consume", "subscribe")
_SERVERS = ("up", "node serve", "coordinator serve")

RULES = (
    Rule(
        ("plan", "docs", "backups list", "dev kafka"), _STORE,
        "this command uses no store",
    ),
    Rule(("dev cluster",), _STORE, "this cluster keeps its store under --dir"),
    Rule(("logstore serve",), ("--buffer",), "a LogStore node keeps its journal in --dir"),
    Rule(
        _PRINTING, ("--output",), "for JSON, use --format jsonl",
        lambda line: line.asks_for_json and line["--format"] != "jsonl",
    ),
    Rule(_PRINTING, ("--format",), "--template replaces it", lambda line: "--template" in line and line["--format"] not in ("parquet", "arrow")),
    Rule(
        ("read",), ("--follow",), "--to tail ends at the last entry that exists now",
        lambda line: line["--to"] in ("tail", "latest"),
    ),
    Rule(
        ("append",), ("--entry-bytes",), "it applies only to --format raw",
        lambda line: line["--format"] != "raw",
    ),
    Rule(
        ("up",), ("--journal-port",), "only a member with --advertise and --dir has a journal",
        lambda line: "--dir" not in line,
    ),
    Rule(
        _SERVERS, ("--console", "--console-hosts", "--schema-registry"), "the console is served at --http, which is not set",
        lambda line: not line.setting("streaming.http"),
    ),
    Rule(_SERVERS, ("--http-tls",), "--http is not set", lambda line: not line.setting("streaming.http")),
    Rule(("logstore serve",), ("--http-tls",), "--http is not set", lambda line: not line.setting("logstore.http")),
    Rule(
        ("up", "node serve"), ("--metrics-limit",), "metrics are served at --http, which is not set",
        lambda line: not line.setting("streaming.http"),
    ),
    Rule(
        _SERVERS, ("--client-certificates",), "certificates are asked for only with --tls-ca",
        lambda line: line["--client-certificates"] == "on" and not line.setting("tls_ca"),
    ),
    Rule(
        ("up", "node serve"),
        ("--kafka-auto-create", "--kafka-client-certificates", "--kafka-partitions",
         "--kafka-rebalance-delay-ms", "--kafka-min-session-ms", "--kafka-max-session-ms"),
        "Kafka clients are not served without --kafka", lambda line: not _serves_kafka(line),
    ),
    Rule(
        (*_SERVERS, "logstore serve", "dev cluster"), ("--output",), "--json replaces it",
        lambda line: "--json" in line and not line.asks_for_json,
    ),
    Rule(
        ("dev kafka",), ("--output",), "only the command that it runs prints anything",
        lambda line: line.asks_for_json and line["command"],
    ),
    Rule(
        ("docs",), ("--output",), "a page is printed as Markdown",
        lambda line: line.asks_for_json and line["page"],
    ),
    Rule(
        ("bench",), ("--output",), "for JSON, use --json -",
        lambda line: line.asks_for_json and "--json" not in line,
    ),
    Rule(("bench",), ("--store",), "--server starts a store of its own", lambda line: "--server" in line),
    Rule(("bench kafka",), ("--nodes",), "this benchmark starts its own servers"),
)  # fmt: skip


def warn_of_unused(ctx: Any) -> None:  # noqa: ANN401  click's or typer's own context
    """Print a line for each option of the current command that will have no effect."""
    for text in _unused(CommandLine(ctx)):
        warn(text)


def _unused(line: CommandLine) -> Iterator[str]:
    for rule in RULES:
        if line.command in rule.commands or line.command.partition(" ")[0] in rule.commands:
            typed = [option for option in rule.options if option in line]
            if typed and rule.when(line):
                yield from (f"{option} has no effect: {rule.reason}" for option in typed)


def _typed_in(ctx: Any) -> dict[str, Any]:  # noqa: ANN401  click's or typer's own context
    return {
        parameter.opts[0]: ctx.params[parameter.name]
        for parameter in ctx.command.params
        if parameter.name in ctx.params
        and ctx.get_parameter_source(parameter.name).name == "COMMANDLINE"
    }


def _serves_kafka(line: CommandLine) -> bool:
    given = ",".join(line["--kafka"] or ()) or line.setting("streaming.kafka")
    return given != "off" and (given is not None or line.command == "up")
