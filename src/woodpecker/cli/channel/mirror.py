"""``woodpecker mirror run|status|promote|revert``, which copy topics from another cluster."""

from typing import Annotated

import typer

from woodpecker.base.amounts import seconds_in
from woodpecker.cli.channel.mirror_options import (
    PATTERNS,
    Allowed,
    ConfigFile,
    Excluded,
    SourceOption,
    selection_of,
)
from woodpecker.cli.channel.mirror_revert import revert
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.kafka_session import Brokers
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import InvalidRequest
from woodpecker.tools.mirror.core.findings import GAPS, OF_DRY_RUN, OF_PROMOTION, allowed_keys

Force = Annotated[
    bool, typer.Option("--force", help="Do not ask the source. Whatever was not copied is lost.")
]
SourceArgument = Annotated[
    str | None,
    typer.Argument(
        metavar="[SOURCE]", help="HOST:PORT of the source's brokers, separated by commas."
    ),
]
Topics = Annotated[
    list[str] | None,
    typer.Option("--topics", metavar="PATTERN", help=f"{PATTERNS} Can be repeated. [default: all]"),
]
AllowGaps = Annotated[
    bool,
    typer.Option(
        "--allow-gaps",
        help="Continue if the source has deleted messages before they were copied.",
    ),
]
NoModes = Annotated[
    bool,
    typer.Option(
        "--no-modes",
        help="Let new copies follow this cluster's mode, even if their topics have their own.",
    ),
]
Once = Annotated[bool, typer.Option("--once", help="Copy what the source holds now, and exit.")]
CheckAcls = Annotated[bool, typer.Option("--acls", help="Also check the ACLs and their users.")]
WATCH = "How long to wait for a commit of groups that have messages left, but no members."


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Copy topics from Kafka or another Woodpecker, with their offsets.")
    group.command("run")(run)
    group.command("status")(status)
    group.command("promote")(promote)
    group.command("revert")(revert)
    app.add_typer(group, name="mirror")


def run(
    ctx: typer.Context,
    source: SourceArgument = None,
    topics: Topics = None,
    exclude: Excluded = None,
    client_config: ConfigFile = None,
    acls: Annotated[bool, typer.Option("--acls", help="Also copy ACLs.")] = False,
    once: Once = False,
    allow_gaps: AllowGaps = False,
    allow: Allowed = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only list what would be copied, and what cannot be.")
    ] = False,
    kafka: Brokers = None,
    no_modes: NoModes = False,
) -> None:
    """Copy topics with their offsets, settings and consumer groups, until they are promoted.

    The copies are read-only. If the command is interrupted, run it again to resume.
    """
    from woodpecker.cli.channel.mirror_plan import DryRun
    from woodpecker.cli.channel.mirror_run import MirrorRun
    from woodpecker.cli.channel.mirror_source import find_source

    session: Session = ctx.obj
    if not dry_run:
        session.writable()
    _check_kafka(kafka, acls=acls)
    allowed = allowed_keys(allow or (), OF_DRY_RUN if dry_run else (GAPS,))
    servers, config = find_source(source, client_config)
    if dry_run:
        plan = DryRun(
            session=session,
            servers=servers,
            config=config,
            selection=selection_of(topics, exclude),
            with_acls=acls,
            kafka=kafka,
            allow_gaps=allow_gaps,
            allowed=allowed,
            modes=not no_modes,
        )
        with_admin(session, plan)
        return
    work = MirrorRun(
        session=session,
        servers=servers,
        config=config,
        file=client_config,
        selection=selection_of(topics, exclude),
        with_acls=acls,
        kafka=kafka,
        once=once,
        allow_gaps=allow_gaps,
        gaps_in=[key.partition(":")[2] for key in allowed],
        modes=not no_modes,
    )
    with_admin(session, work)


def status(
    ctx: typer.Context,
    patterns: Annotated[
        list[str] | None, typer.Argument(metavar="TOPIC...", help=f"{PATTERNS} [default: all]")
    ] = None,
    exclude: Excluded = None,
    source: SourceOption = None,
    client_config: ConfigFile = None,
    check: Annotated[
        bool,
        typer.Option("--check", help="Exit with code 6 if a topic is stopped or out of date."),
    ] = False,
    max_age: Annotated[
        str | None,
        typer.Option(
            metavar="DURATION",
            help="For --check, how long ago a topic may last have been complete. [default: 5m]",
        ),
    ] = None,
    allow: Allowed = None,
    watch: Annotated[str, typer.Option(metavar="DURATION", help=WATCH)] = "0s",
    acls: CheckAcls = False,
    kafka: Brokers = None,
) -> None:
    """Show how far each mirrored topic and group lags, and what would hold up a promotion."""
    from woodpecker.cli.channel.mirror_check import CheckOptions
    from woodpecker.cli.channel.mirror_status import show_status
    from woodpecker.streaming.core.mirror.health import LATE_MS

    _check_kafka(kafka, acls=acls)
    if max_age is not None and not check:
        raise InvalidRequest("--max-age sets the limit of --check: add that")
    options = CheckOptions(
        session=ctx.obj,
        selection=selection_of(patterns, exclude),
        source=source,
        client_config=client_config,
        with_acls=acls,
        kafka=kafka,
        allowed=allowed_keys(allow or (), OF_PROMOTION),
        watch_ms=_milliseconds("--watch", watch),
    )
    max_age_ms = LATE_MS if max_age is None else _milliseconds("--max-age", max_age)
    show_status(options, is_named=bool(patterns), max_age_ms=max_age_ms if check else None)


def promote(
    ctx: typer.Context,
    patterns: Annotated[list[str], typer.Argument(metavar="TOPIC...", help=PATTERNS)],
    exclude: Excluded = None,
    source: SourceOption = None,
    client_config: ConfigFile = None,
    allow: Allowed = None,
    watch: Annotated[
        str | None, typer.Option(metavar="DURATION", help=f"{WATCH} [default: 10s]")
    ] = None,
    acls: Annotated[
        bool,
        typer.Option("--acls", help="Copy the ACLs once more, and check them and their users."),
    ] = False,
    kafka: Brokers = None,
    force: Force = False,
) -> None:
    """Check that every group would read here what it would read from the source, and allow writes.

    Stop the producers first.
    """
    from woodpecker.cli.channel.mirror_check import CheckOptions
    from woodpecker.cli.channel.mirror_promote import promote_topics
    from woodpecker.tools.mirror.survey import WATCH_MS

    session: Session = ctx.obj
    session.writable()
    _check_kafka(kafka, acls=acls)
    if force and (source or client_config):
        raise InvalidRequest(
            "--force does not ask the source: leave out --source and --client-config"
        )
    if force and (allow or watch or acls):
        raise InvalidRequest("--force checks nothing: leave out --allow, --watch and --acls")
    options = CheckOptions(
        session=session,
        selection=selection_of(patterns, exclude),
        source=source,
        client_config=client_config,
        with_acls=acls,
        kafka=kafka,
        allowed=allowed_keys(allow or (), OF_PROMOTION),
        watch_ms=WATCH_MS if watch is None else _milliseconds("--watch", watch),
    )
    promote_topics(options, force=force)


def _check_kafka(kafka: str | None, *, acls: bool) -> None:
    if kafka and not acls:
        raise InvalidRequest("--kafka names this service's Kafka port, which only --acls needs")


def _milliseconds(option: str, text: str) -> int:
    seconds = 0 if text == "0" else seconds_in(text)
    if seconds is None or not 0 <= seconds < 1 << 32:
        raise typer.BadParameter(f"{text!r} is not a duration such as 30s or 5m", param_hint=option)
    return round(seconds * 1000)
