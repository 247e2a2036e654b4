"""``woodpecker logstore serve``, which runs one LogStore node."""

import os
import sys
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.system import require_linux
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.setting_flags import with_settings
from woodpecker.config import SETTINGS, Config

if TYPE_CHECKING:
    from woodpecker.server.roles.logstore import Ready, ServiceSettings

FLAGS = (
    "store", "metadata", "zone", "secret_file", "tls_ca", "tls_cert", "tls_key", "allow_anonymous",
    *(name for name in SETTINGS if name.startswith("logstore.")),
)  # fmt: skip


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(
        help="Run LogStore nodes, which keep the open segments of mode quorum on their disks."
    )
    group.callback()(_group)
    group.command("serve")(with_settings(FLAGS)(serve))
    app.add_typer(group, name="logstore")


def _group() -> None:
    return


def serve(
    ctx: typer.Context,
    flags: dict[str, Any],
    as_json: Annotated[bool, typer.Option("--json", help="Print the ready line as JSON.")] = False,
) -> None:
    """Run a LogStore node until Ctrl-C or SIGTERM.

    The node prints one line when it is ready, and logs to stderr.
    """
    require_linux("a LogStore node")
    from woodpecker.cli.common.serving import run_server
    from woodpecker.server.roles.logstore import Service

    session: Session = ctx.obj
    session = session.with_flags(flags)
    settings = _settings(session.config)
    say = partial(_say_ready, as_json=as_json or session.is_json)
    run_server(partial(Service, settings), say)


def _settings(config: Config) -> ServiceSettings:
    """Raises: InvalidRequest: one is missing or wrong."""
    from woodpecker.server.roles.logstore import make_settings

    values = {setting.name.replace("logstore.", ""): chosen.value for setting, chosen in config}
    if config.source("store") == "default":  # a command's; a node's must be said
        values["store"] = None
    return make_settings(values, os.environ)


def _say_ready(facts: Ready, *, as_json: bool) -> None:
    from woodpecker.cli.common.output import print_json

    if as_json:
        print_json(facts)
    else:
        scheme = "https" if facts.http_tls else "http"
        http = f", {scheme}://{facts.http}" if facts.http else ""
        print(f"ready: node {facts.node} on {facts.address}{http}")
    sys.stdout.flush()
