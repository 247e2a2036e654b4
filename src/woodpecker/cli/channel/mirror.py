"""``woodpecker mirror run|status|promote``, which copy topics from another cluster."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.kafka_session import Brokers
from woodpecker.cli.common.output import counted, print_json, print_table, time_text, warn
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.core.text import one_line
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.mirror.core.rules import Selection

if TYPE_CHECKING:
    from woodpecker.mirror.promotion import Promoted
    from woodpecker.mirror.status import GroupStatus, TopicStatus
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import Channel

PATTERNS = "Names or patterns such as 'orders*'."
ConfigFile = Annotated[
    Path | None,
    typer.Option(
        "--client-config",
        metavar="FILE",
        help="A Kafka client's properties file, with the TLS and SASL settings for the source.",
    ),
]
Force = Annotated[
    bool, typer.Option("--force", help="Do not ask the source. Whatever was not copied is lost.")
]
SourceOption = Annotated[
    str | None,
    typer.Option(
        "--source",
        metavar="HOST:PORT",
        help="The source's address. [default: the one that `mirror run` used]",
    ),
]
Excluded = Annotated[
    list[str] | None,
    typer.Option("--exclude", metavar="PATTERN", help="Leave out these topics. Can be repeated."),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Copy topics from Kafka or another Woodpecker, with their offsets.")
    group.command("run")(run)
    group.command("status")(status)
    group.command("promote")(promote)
    app.add_typer(group, name="mirror")


def run(
    ctx: typer.Context,
    source: Annotated[
        str | None,
        typer.Argument(
            metavar="[SOURCE]", help="HOST:PORT of the source's brokers, separated by commas."
        ),
    ] = None,
    topics: Annotated[
        list[str] | None,
        typer.Option(
            "--topics", metavar="PATTERN", help=f"{PATTERNS} Can be repeated. [default: all]"
        ),
    ] = None,
    exclude: Excluded = None,
    client_config: ConfigFile = None,
    acls: Annotated[bool, typer.Option("--acls", help="Also copy ACLs.")] = False,
    once: Annotated[
        bool, typer.Option("--once", help="Copy what the source holds now, and exit.")
    ] = False,
    allow_gaps: Annotated[
        bool,
        typer.Option(
            "--allow-gaps",
            help="Continue if the source has deleted messages before they were copied.",
        ),
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only list what would be copied, and what cannot be.")
    ] = False,
    kafka: Brokers = None,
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
    if kafka and not acls:
        raise InvalidRequest("--kafka names this service's Kafka port, which only --acls needs")
    servers, config = find_source(source, client_config)
    if dry_run:
        plan = DryRun(
            session=session,
            servers=servers,
            config=config,
            selection=_selection(topics, exclude),
            with_acls=acls,
            kafka=kafka,
            allow_gaps=allow_gaps,
        )
        with_admin(session, plan)
        return
    work = MirrorRun(
        session=session,
        servers=servers,
        config=config,
        file=client_config,
        selection=_selection(topics, exclude),
        with_acls=acls,
        kafka=kafka,
        once=once,
        allow_gaps=allow_gaps,
    )
    with_admin(session, work)


def status(
    ctx: typer.Context,
    patterns: Annotated[
        list[str] | None, typer.Argument(metavar="[TOPIC]...", help=f"{PATTERNS} [default: all]")
    ] = None,
    source: SourceOption = None,
    client_config: ConfigFile = None,
) -> None:
    """Show how far each mirrored topic and each consumer group lags behind the source."""
    from woodpecker.cli.channel.mirror_source import find_source, open_link
    from woodpecker.mirror.status import mirrored_topics, status_of, status_without_source

    session: Session = ctx.obj
    topics: list[TopicStatus] = []
    groups: list[GroupStatus] = []
    errors: list[Exception] = []

    async def work(admin: AdminClient) -> None:
        for servers, own in (await mirrored_topics(admin.mirrors, _selection(patterns))).items():
            try:
                async with open_link(
                    admin.mirrors, *find_source(source, client_config, servers)
                ) as link:
                    own_topics, own_groups = await link.patiently(partial(status_of, link, own))
                topics.extend(own_topics)
                groups.extend(own_groups)
            except (Unavailable, InvalidRequest) as error:
                errors.append(error)
                topics.extend(await status_without_source(admin.mirrors, own, servers, str(error)))

    with_admin(session, work)
    if session.is_json:
        print_json({"topics": topics, "groups": groups})
    else:
        _print_status(topics, groups)
    if errors:
        raise errors[0]


def promote(
    ctx: typer.Context,
    patterns: Annotated[list[str], typer.Argument(metavar="TOPIC...", help=PATTERNS)],
    exclude: Excluded = None,
    source: SourceOption = None,
    client_config: ConfigFile = None,
    force: Force = False,
) -> None:
    """Check that nothing is missing, and make mirrored topics writable.

    Stop the producers first. A promoted topic cannot become a mirror again.
    """
    from woodpecker.cli.channel.mirror_source import find_source, open_link
    from woodpecker.mirror import promotion
    from woodpecker.mirror.status import mirrored_topics

    session: Session = ctx.obj
    session.writable()
    if force and (source or client_config):
        raise InvalidRequest(
            "--force does not ask the source: leave out --source and --client-config"
        )
    selection = _selection(patterns, exclude)

    async def check_again(admin: AdminClient, names: list[str], stored: str) -> None:
        # A promoted topic no longer names its source.
        if source or client_config:
            async with open_link(
                admin.mirrors, *find_source(source, client_config, stored or source or "")
            ) as link:
                await promotion.check_late_writes(link, names)
        else:
            warn(
                f"did not check the source for late writes to {counted(len(names), 'topic')} promoted "
                "earlier: to do that, add --source HOST:PORT"
            )

    async def work(admin: AdminClient) -> list[Promoted]:
        found = await mirrored_topics(admin.mirrors, selection)
        topics = [one for own in found.values() for one in own]
        earlier = await promotion.promoted_earlier(admin.mirrors, selection)
        names = [*(one.name for one in topics), *(one.topic for one in earlier)]
        if unmatched := selection.unmatched(names):
            raise NotFound(
                f"no mirrored topic matches {unmatched[0]!r}: see `woodpecker mirror status`"
            )
        if force:
            return earlier + await promotion.force(admin.mirrors, topics)
        promoted = []
        if found:
            promoted = await _promote_checked(admin, found, selection, source, client_config)
        if earlier:
            await check_again(admin, [one.topic for one in earlier], min(found, default=""))
        return earlier + promoted

    promoted = sorted(with_admin(session, work), key=lambda one: one.topic)
    lines = [
        f"{one.topic} is promoted and writable ({counted(len(one.ends), 'partition')})"
        for one in promoted
    ]
    session.report({"topics": promoted, "forced": force}, "\n".join(lines))


async def _promote_checked(
    admin: AdminClient,
    found: dict[str, list[Channel]],
    selection: Selection,
    source: str | None,
    client_config: Path | None,
) -> list[Promoted]:
    from woodpecker.cli.channel.mirror_source import find_source, open_link
    from woodpecker.mirror import promotion

    if len(found) > 1 and not source:
        raise InvalidRequest(
            f"these topics come from {' and '.join(found)}: promote them separately, or give --source if that is one cluster"
        )
    async with open_link(admin.mirrors, *find_source(source, client_config, min(found))) as link:
        try:
            await link.source.topics()
        except Unavailable as error:
            raise Unavailable(f"{error}; if the source is gone for good, use --force") from error
        topics = [one for own in found.values() for one in own]
        return await promotion.promote(link, topics, selection)


def _selection(patterns: list[str] | None, excluded: list[str] | None = None) -> Selection:
    def split(values: list[str]) -> list[str]:
        return [one.strip() for value in values for one in value.split(",")]

    return Selection(split(patterns or ["*"]), split(excluded or []))


def _print_status(topics: list[TopicStatus], groups: list[GroupStatus]) -> None:
    from woodpecker.mirror.status import STOPPED

    if not topics:
        print("no topic is being mirrored")
        return
    print_table(
        ("topic", "source", "state", "partitions", "lag", "last copied"),
        [
            (one.topic, one.source, one.state, one.partitions, one.lag, time_text(one.copied_ms))
            for one in topics
        ],
    )
    if groups:
        print()
        print_table(
            ("group", "state", "lag", "active in source"),
            [
                (one.group, one.state, one.lag, "yes" if one.is_active_in_source else "no")
                for one in groups
            ],
        )
    for one in topics:
        # Without a lag, the table does not show why a topic is behind.
        if one.state == STOPPED or (one.problem and one.lag == 0):
            print(f"\n{one.topic}: {one_line(one.problem)}")
