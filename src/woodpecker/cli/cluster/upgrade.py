"""``woodpecker cluster upgrade``, which raises the feature level and activates stored settings."""

from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.text import one_line
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.base.security.credentials import Access
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.metadata.store import StreamRecords

Settings = dict[str, dict[str, str]]  # by topic


def upgrade(
    ctx: typer.Context,
    apply_stored_settings: Annotated[
        bool,
        typer.Option(
            "--apply-stored-settings",
            help="Also apply the topic settings that were stored but ignored. This may delete "
            "messages.",
        ),
    ] = False,
) -> None:
    """Raise the feature level of the store, once all members run this version.

    This enables the new features. It cannot be undone, and older members can no longer serve the store.
    It also writes the notes that `woodpecker repair` needs, so run it even if the level stays.
    """
    session: Session = ctx.obj
    level, inactive, failure = session.with_client(
        lambda client: _raise_level(client, session.access)
    )
    lines = [f"the store is at feature level {level}"]
    applied: Settings = {}
    if inactive and apply_stored_settings:
        applied, inactive = with_admin(session, lambda admin: _activate(admin, inactive)), {}
        lines += ["these settings are applied now:", *_listed(applied)]
    elif inactive:
        lines += [
            "these settings were stored but never applied, and they stay inactive:",
            *_listed(inactive),
            "this command applies them, which may delete messages:",
            "  woodpecker cluster upgrade --apply-stored-settings",
        ]
    facts = {"features": level, "inactive_settings": inactive, "applied_settings": applied}
    session.report(facts, "\n".join(lines))
    if failure is not None:
        typer.echo(
            "woodpecker: the bucket lacks some of the notes that a repair would need, so run this "
            "command again",
            err=True,
        )
        raise failure


async def _raise_level(
    client: Client, access: Access
) -> tuple[int, Settings, WoodpeckerError | None]:
    """Return the new level, the inactive settings, and why notes are missing, if any are."""
    from woodpecker.cli.cluster.standbys import check_standbys
    from woodpecker.log.metadata.node_records import NodeRecords
    from woodpecker.streaming.core.refusals import Refused
    from woodpecker.streaming.metadata.features import raise_level
    from woodpecker.streaming.metadata.older_store import retire_older_members
    from woodpecker.streaming.metadata.stamps import stamps_of
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    journals = [node.record for node in await NodeRecords(env.catalog.store, env.runtime).all()]
    old = [record.node for record in journals if record.is_up and not record.beat_ms]
    if old:
        raise InvalidRequest(
            f"journals {', '.join(old)} are of an older version: upgrade or forget them first"
        )
    records = StreamRecords(env.catalog.store, env.runtime)
    await retire_older_members(records, env.runtime)
    try:
        await check_standbys(client, access)
        level = (await raise_level(records)).level
    except Refused as error:
        raise InvalidRequest(error.refusal.message) from None
    await stamps_of(env).stamp_if_possible()
    await _allow_indexing(client, records)
    failure = await _write_notes(client)
    return level, await _inactive(records), failure


async def _write_notes(client: Client) -> WoodpeckerError | None:
    """Add what earlier releases left out. A full bucket must not keep the level from rising."""
    from woodpecker.log.integrity.noting import note_store
    from woodpecker.streaming.metadata.notes import notes_of

    try:
        await notes_of(client.environment).update()
        await note_store(client.environment)
    except WoodpeckerError as error:
        return error
    return None


async def _allow_indexing(client: Client, records: StreamRecords) -> None:
    """Let the service's logs, and the logs that users create from now on, keep large blocks."""
    from woodpecker.app.store.marker import allow_indexing
    from woodpecker.streaming.metadata.older_store import allow_large_blocks

    await allow_indexing(records.store)
    await allow_large_blocks(client)


async def _inactive(records: StreamRecords) -> Settings:
    from woodpecker.kafka.topics.topic_settings import inactive_settings
    from woodpecker.streaming.codec.records import VCHANNELS
    from woodpecker.streaming.core.records import Life

    found: Settings = {}
    start_after = ""
    while page := await records.page(VCHANNELS, start_after=start_after):
        for record in (item.record for item in page):
            if record.state is Life.ACTIVE and (settings := inactive_settings(record)):
                found[record.name] = settings
        start_after = page[-1].record.name
    return found


async def _activate(admin: AdminClient, inactive: Settings) -> Settings:
    """Set the settings again, and return those of the topics that still exist."""
    from woodpecker.kafka.topics.topic_settings import attributes_of
    from woodpecker.streaming.requests import ChangeChannel

    applied: Settings = {}
    for name, settings in inactive.items():
        request = ChangeChannel(
            name=name, attributes=attributes_of(settings), activate=tuple(settings)
        )
        try:
            await admin.ask(request, f"apply the settings of topic {name!r}", changes=True)
        except NotFound:
            continue
        applied[name] = settings
    return applied


def _listed(settings: Settings) -> list[str]:
    return [
        one_line(f"  {topic}: " + " ".join(f"{name}={value}" for name, value in values.items()))
        for topic, values in settings.items()
    ]
