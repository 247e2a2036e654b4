"""``woodpecker coordinator serve`` and ``node serve``, which each run one streaming role."""

import os
import sys
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.system import refuse_on_windows
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.setting_flags import with_settings
from woodpecker.config import SETTINGS, Config
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.server.roles.streaming import Ready
    from woodpecker.server.roles.streaming_settings import ProcessSettings

OAUTH = tuple(name for name in SETTINGS if name.startswith("streaming.oauth_"))
COMMON = (
    "secret_file", "tls_ca", "tls_cert", "tls_key", "allow_anonymous",
    "streaming.listen", "streaming.advertise", "streaming.http", "streaming.console",
    "streaming.http_tls", "streaming.console_hosts", "schema_registry",
    "streaming.client_certificates", *OAUTH,
    "streaming.session_ttl_ms", "streaming.beat_ms",
)  # fmt: skip
STORE = ("store", "metadata", "buffer")
PACING = (
    "streaming.linger_ms",
    "streaming.max_cost_per_month",
    "streaming.put_budget",
    "streaming.slow_producers",
)
BROKER = (
    "streaming.kafka_auto_create", "streaming.kafka_partitions", "streaming.kafka_rebalance_delay_ms",
    "streaming.kafka_min_session_ms", "streaming.kafka_max_session_ms",
)  # fmt: skip
COORDINATOR_FLAGS = (
    *STORE,
    *COMMON,
    "streaming.pchannels",
    "streaming.mode",
    "streaming.expected_nodes",
)
NODE_FLAGS = (
    *STORE, *COMMON, "zone", "streaming.node", "streaming.tail_bytes", *BROKER,
    "streaming.direct_port", "streaming.kafka_client_certificates", "streaming.workers", *PACING,
    "streaming.metrics_limit", "streaming.memory_bytes",
)  # fmt: skip

Kafka = Annotated[
    list[str] | None,
    typer.Option(
        metavar="[NAME@]HOST:PORT[=HOST:PORT]",
        help="Serve Kafka clients at this address, or off. The advertised address follows "
        "=. Can be repeated. [env: WOODPECKER_STREAMING_KAFKA]",
    ),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the ready line as JSON.")]


def add_to(app: typer.Typer, node: typer.Typer) -> None:
    """Register the commands of this file; ``node``: the group that has those of nodes."""
    group = CommandGroup(help="Run coordinators, which assign pchannels to streaming nodes.")
    group.callback()(_group)
    group.command("serve")(with_settings(COORDINATOR_FLAGS)(serve_coordinator))
    app.add_typer(group, name="coordinator")
    node.command("serve")(with_settings(NODE_FLAGS)(serve_node))


def _group() -> None:
    return


def serve_coordinator(ctx: typer.Context, flags: dict[str, Any], as_json: AsJson = False) -> None:
    """Run a coordinator until Ctrl-C or SIGTERM.

    You can run any number of them. One is active and the others stand by.
    """
    session: Session = ctx.obj
    session = session.with_flags(flags)
    settings = settings_of(session.config, coordinator=True, node=False)
    _run(settings, as_json=as_json or session.is_json)


def serve_node(
    ctx: typer.Context, flags: dict[str, Any], kafka: Kafka = None, as_json: AsJson = False
) -> None:
    """Run a streaming node until Ctrl-C or SIGTERM.

    The node serves the pchannels that the coordinator assigns to it.
    """
    session: Session = ctx.obj
    session = session.with_flags({**flags, **kafka_flag(kafka)})
    settings = settings_of(session.config, coordinator=False, node=True)
    _run(settings, as_json=as_json or session.is_json)


def kafka_flag(addresses: list[str] | None) -> dict[str, str]:
    """As a setting."""
    return {"streaming.kafka": ",".join(addresses)} if addresses else {}


def settings_of(
    config: Config, *, coordinator: bool, node: bool, alone: bool = False
) -> ProcessSettings:
    """Raises: InvalidRequest: one is missing or wrong, or this is Windows."""
    refuse_on_windows("running a server")
    from woodpecker.server.roles.streaming_settings import STREAM, make_settings

    if config["read_only"]:
        raise InvalidRequest(
            f"read_only is set ({config.source('read_only')}), but a server has to write"
        )

    known = {name for name in SETTINGS if not name.startswith(("log.", "logstore."))}
    values = {
        setting.name.replace("streaming.", ""): chosen.value
        for setting, chosen in config
        if setting.name in known
    }
    chosen = {
        name: value
        for name in STREAM
        if config.source(f"streaming.{name}") != "default"
        and isinstance(value := values[name], int)
    }
    return make_settings(
        values,
        os.environ,
        coordinator=coordinator,
        node=node,
        chosen=chosen if alone else None,
    )


def _run(settings: ProcessSettings, *, as_json: bool) -> None:
    from woodpecker.cli.common.serving import run_server
    from woodpecker.server.roles.streaming_process import StreamingProcess

    run_server(partial(StreamingProcess, settings), partial(say_ready, as_json=as_json))


def say_ready(facts: Ready, *, as_json: bool) -> None:
    """Print the ready line."""
    from woodpecker.cli.common.output import print_json

    if as_json:
        print_json(facts)
    else:
        scheme = "https" if facts.http_tls else "http"
        http = f", {scheme}://{facts.http}" if facts.http else ""
        what = f"{facts.role} {facts.node}".strip() if facts.role != "standalone" else "streaming"
        kafka = f", Kafka on {facts.kafka}" if facts.kafka else ""
        workers = f", {facts.workers} workers" if facts.workers > 1 else ""
        print(f"ready: {what} on {facts.address}{kafka}{http}{workers}, store {facts.store}")
    sys.stdout.flush()
