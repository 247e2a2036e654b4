"""``woodpecker up``, which runs a whole service or, with ``--advertise``, one cluster member."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.home import expanded
from woodpecker.base.host.system import refuse_on_windows, require_linux
from woodpecker.cli.cluster.stream_serve import (
    BROKER,
    OAUTH,
    PACING,
    STORE,
    Kafka,
    kafka_flag,
    say_ready,
    settings_of,
)
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.setting_flags import with_settings
from woodpecker.config import Config
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.server.roles.member import MemberSettings
    from woodpecker.server.roles.streaming_process import StreamingProcess

FLAGS = (
    *STORE, "zone", "secret_file", "tls_ca", "tls_cert", "tls_key", "streaming.http", "streaming.console",
    "streaming.http_tls", "streaming.console_hosts", "schema_registry",
    "streaming.client_certificates", *BROKER, "streaming.direct_port",
    "streaming.kafka_client_certificates", "streaming.pchannels", "streaming.workers", *PACING,
    "streaming.expected_nodes", "allow_anonymous",
    "streaming.metrics_limit", *OAUTH,
)  # fmt: skip
NODE = "standalone"
LOST = (
    "another `woodpecker up` took this store over and now serves it. To run "
    "several members on one store, start each with --advertise"
)
JOURNAL_PORT = 7100


Advertise = Annotated[
    str | None,
    typer.Option(
        metavar="HOST",
        help="Join the cluster on this store. Other members and clients reach this member "
        "at HOST. With auto, it is the address from which this machine reaches the "
        "store.",
    ),
]
Directory = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        metavar="DIR",
        help="With --advertise, the directory on a local disk for the member's journal.",
    ),
]
Name = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        help="With --advertise, the permanent name of the member. [default: the name saved "
        "in --dir, or an unused one]",
    ),
]
Host = Annotated[
    str | None,
    typer.Option(
        metavar="HOST",
        help="The address to listen on. [default: the advertised host, or else the setting "
        "streaming.listen]",
    ),
]
Port = Annotated[
    int | None,
    typer.Option(
        min=0,
        max=65_535,
        metavar="P",
        help="The port for native clients and other members. 0 picks a free port.",
    ),
]
JournalPort = Annotated[
    int, typer.Option(min=1, max=65_535, metavar="P", help="The port of the member's journal.")
]


def add_to(app: CommandGroup) -> None:
    """Register the command of this file."""
    app.command("up")(with_settings(FLAGS)(up))


def up(
    ctx: typer.Context,
    flags: dict[str, Any],
    advertise: Advertise = None,
    directory: Directory = None,
    name: Name = "",
    host: Host = None,
    port: Port = None,
    journal_port: JournalPort = JOURNAL_PORT,
    kafka: Kafka = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the ready line as JSON.")] = False,
) -> None:
    """Run the streaming service until Ctrl-C or SIGTERM.

    To form a cluster, run it on each machine with the same --store and with --advertise. Kafka
    clients are served on port 9092 if it is free, or at the address given with --kafka.
    """
    refuse_on_windows("running a server")
    from woodpecker.cli.common.serving import run_server

    session: Session = ctx.obj
    session = session.with_flags({**flags, **kafka_flag(kafka)})
    say = partial(say_ready, as_json=as_json or session.is_json)
    if session.config.source("streaming.advertise") != "default":
        raise InvalidRequest(
            "the setting streaming.advertise applies only to `woodpecker node serve`: give "
            "`up` --advertise HOST"
        )
    if advertise is None:
        _refuse_members_flags(directory, name)
        run_server(_alone(session, host, port), say)
        return
    if directory is not None:
        require_linux("a member's journal", "leave out --dir")
    from woodpecker.server.roles import member

    settings = replace(
        _member_settings(session, advertise, host, port),
        name=name,
        directory=None if directory is None else expanded(directory).absolute(),
        journal_port=journal_port,
    )
    run_server(partial(member.MemberProcess, settings), say)


def _alone(session: Session, host: str | None, port: int | None) -> Callable[[], StreamingProcess]:
    """Makes a whole service of one process. Raises: InvalidRequest."""
    from woodpecker.server.roles.streaming_process import StreamingProcess

    session = session.with_flags({"streaming.node": NODE})
    session = session.with_flags({"streaming.listen": _listen(session.config, host, port)})
    settings = settings_of(session.config, coordinator=True, node=True, alone=True)
    return partial(StreamingProcess, replace(settings, when_lost=LOST))


def _listen(config: Config, host: str | None, port: int | None) -> str:
    """Host and port as given, else those of ``streaming.listen``. Raises: InvalidRequest."""
    from woodpecker.base.security.credentials import parse_address

    set_host, set_port = parse_address(str(config["streaming.listen"]), "streaming.listen")
    host = set_host if host is None else host
    return f"{f'[{host}]' if ':' in host else host}:{set_port if port is None else port}"


def _refuse_members_flags(directory: Path | None, name: str) -> None:
    """Raises: InvalidRequest."""
    if directory is not None:
        raise InvalidRequest(
            "--dir holds the journal of a cluster member and needs --advertise. To keep "
            f"the service's data in this directory, give --store {directory}"
        )
    if name:
        raise InvalidRequest("--name names a cluster member and needs --advertise")


def _member_settings(
    session: Session, advertise: str, host: str | None, port: int | None
) -> MemberSettings:
    """All but its name and what it keeps. Raises: InvalidRequest."""
    from woodpecker.server.roles.member import (
        LOST as NAME_LOST,
    )
    from woodpecker.server.roles.member import MemberSettings, advertised_host, listening_host

    config = session.config
    if config.source("store") == "default":
        raise InvalidRequest(
            "a member needs --store: the bucket or directory that all members share"
        )
    if config["buffer"] is not None:
        raise InvalidRequest(
            "--buffer keeps messages on the disk of one machine, where other members "
            "cannot read them: leave it out, and use `woodpecker cluster mode quorum` for "
            "low latency"
        )
    at = advertised_host(advertise, session.store)
    listen = _listen(config, host or listening_host(at), port)
    port = int(listen.rpartition(":")[2])
    if port == 0:
        raise InvalidRequest(
            "--port 0 cannot be used with --advertise, because other members have to know the port"
        )
    given = session.with_flags(
        {
            "streaming.node": "joining",
            "streaming.listen": listen,
            "streaming.advertise": f"{at}:{port}",
        }
    )
    serving = settings_of(given.config, coordinator=True, node=True)
    return MemberSettings(
        serving=replace(serving, when_lost=NAME_LOST),
        name="",
        directory=None,
        journal=_journal_values(config),
        journal_port=JOURNAL_PORT,
    )


def _journal_values(config: Config) -> dict[str, Any]:
    """As for ``logstore serve``: its table of the settings holds for members too."""
    return {setting.name.replace("logstore.", ""): chosen.value for setting, chosen in config}
