"""``woodpecker restore``, for a whole backup or for some of its logs and channels."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.local_paths import scheme_of
from woodpecker.cli.common.output import bytes_text, counted, print_json
from woodpecker.cli.common.session import Session, run
from woodpecker.cli.log.backup_common import (
    Reports,
    Where,
    facts,
    path_of,
    refuse_without_place,
)
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.environment import Environment as Service
    from woodpecker.tools.backup.parts import Parts, Restored
    from woodpecker.tools.backup.restoring import Choices
    from woodpecker.tools.backup.sources import Source

ConfirmUsers = Annotated[
    bool,
    typer.Option(
        "--confirm-users", help="Give the users, keys and ACLs of the backup their access again."
    ),
]


def restore(
    ctx: typer.Context,
    directory: Where,
    name: Annotated[
        str | None,
        typer.Option(
            "--name",
            metavar="NAME",
            help="The backup in the place. Required if that has backups of several stores. [default: the newest good one]",
        ),
    ] = None,
    channel: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME[=NEW]",
            help="Bring only this channel into the running service, or with 'PREFIX*' all that begin so. Repeatable.",
        ),
    ] = None,
    log: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME[=NEW]", help="Bring only this log into the store. Repeatable."),
    ] = None,
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="Use what the backup has, even if it lacks something."),
    ] = False,
    confirm_users: ConfirmUsers = False,
    keep_expired: Annotated[
        bool | None,
        typer.Option(
            "--keep-expired/--no-keep-expired",
            help="Remove the age limits that restored messages have passed. [default: only where the older half has]",
        ),
    ] = None,
) -> None:
    """Restore a whole backup into a new store, or some of its logs and channels into one in use.

    A channel comes back with its offsets, settings, groups, subscriptions, queues and snapshots. It
    appears whole or not at all, and you can repeat the command.
    """
    from woodpecker.tools.backup.parts import Parts
    from woodpecker.tools.backup.restoring import Choices

    session: Session = ctx.obj
    if not scheme_of(directory):
        refuse_without_place({"--name": name}, directory)
    parts = Parts(logs=_by_new_name("--log", log), channels=_by_new_name("--channel", channel))
    choices = Choices(
        accepts_loss=accept_loss, confirms_users=confirm_users, keeps_expired=keep_expired
    )
    session.writable()
    if parts.logs or parts.channels:
        if confirm_users:
            raise InvalidRequest("--channel and --log restore no users: leave out --confirm-users")
        run(_restore_parts(session, directory, name, parts, choices))
    else:
        run(_restore_all(session, directory, name, choices))


def _by_new_name(flag: str, given: Sequence[str] | None) -> dict[str, str]:
    names: dict[str, str] = {}
    for text in given or ():
        old, is_renamed, new = text.partition("=")
        if not old or (is_renamed and not new):
            raise InvalidRequest(f"{flag} {text!r}: give NAME, or NAME=NEW for another name")
        if names.setdefault(new or old, old) != old:
            raise InvalidRequest(f"{flag}: two would be restored as {new or old!r}")
    return names


async def _restore_all(session: Session, where: str, name: str | None, choices: Choices) -> None:
    from woodpecker.tools.backup import open_place
    from woodpecker.tools.backup.locating import refuse_store_inside
    from woodpecker.tools.backup.restoring import restore_all
    from woodpecker.tools.backup.sources import open_backup, open_directory

    async with AsyncExitStack() as stack:
        # The backup is opened first, so that a mistyped name leaves no new store behind.
        source: Source
        if scheme_of(where):
            place = await stack.enter_async_context(open_place(where))
            chosen = await place.find(name)
            await refuse_store_inside(session.store, where)
            source = await open_backup(place, chosen)
            backup = facts(chosen, await place.damaged([chosen]))
            done = f"restored {chosen.name} from {place.url}"
        else:
            source = await open_directory(path_of(where))
            backup, done = None, f"restored {source.where}"
        client = await stack.enter_async_context(session.connect(creates=True))
        with Reports(session) as reports:
            await restore_all(client, source, reports.take, choices, meter=reports.meter)
        count = len(await client.list_logs())
    result = reports.all if backup is None else {"backup": backup, "logs": reports.all}
    session.report(result, f"{done}: {counted(count, 'log')}")


async def _restore_parts(
    session: Session, where: str, name: str | None, parts: Parts, choices: Choices
) -> None:
    from woodpecker.tools.backup import open_place
    from woodpecker.tools.backup.choosing import backup_with
    from woodpecker.tools.backup.parts import restore_parts
    from woodpecker.tools.backup.sources import open_directory
    from woodpecker.tools.copies import Copy, left_behind

    result: dict[str, Any] = {"backup": None, "logs": {}, "channels": {}}

    def told(kind: str, new: str, restored: Restored) -> None:
        result[f"{kind}s"][new] = restored
        if not session.is_json:
            print(f"{kind} {new}: {_text_of(restored)}", flush=True)

    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(session.connect())
        source: Source
        if scheme_of(where):
            place = await stack.enter_async_context(open_place(where))
            chosen, source = await backup_with(place, name, parts)
            result["backup"] = facts(chosen, await place.damaged([chosen]))
        else:
            source = await open_directory(path_of(where))
        service = (
            await stack.enter_async_context(_as_member(session, client)) if parts.channels else None
        )
        try:
            await restore_parts(client, service, source, parts, told, choices)
        finally:
            # Some parts may have been restored although others have failed.
            if session.is_json and (result["logs"] or result["channels"]):
                print_json(result)
    if not session.is_json:
        for text in left_behind(Copy.CHANNEL) if parts.channels else ():
            print(f"not restored: {text}")
        print(f"restored from {source.where}")


@asynccontextmanager
async def _as_member(session: Session, store: Client) -> AsyncIterator[Service]:
    """Connect to the store's service with its own secret, because no user may adopt a log."""
    from woodpecker.app.dialing import ClientDialer, addresses_of, service_addresses
    from woodpecker.cli.common.stream_session import access_from_store
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.store_proof import refuse_copy

    env, given = store.environment, session.config.text("streaming.address")
    addresses = await addresses_of(store) if given is None else service_addresses(given)
    access = await access_from_store(
        store, replace(session.access, key="", token="", token_file=None)
    )
    dialer = ClientDialer(env.runtime, access).prepare(addresses)
    try:
        await refuse_copy(dialer, env.catalog.store, addresses)
        async with StreamingClient(dialer, addresses, runtime=env.runtime) as client:
            yield client.environment
    finally:
        await dialer.close()


def _text_of(restored: Restored) -> str:
    from woodpecker.tools.backup.channels import RestoredChannel

    if restored is None:
        return "already there, with the backup's data"
    if not isinstance(restored, RestoredChannel):
        return f"{counted(restored.entries, 'entry')}, {bytes_text(restored.bytes)}"
    sizes = (
        counted(restored.partitions, "partition"),
        counted(restored.messages, "message"),
        bytes_text(restored.bytes),
        counted(len(restored.groups), "group"),
        counted(len(restored.subscriptions), "subscription"),
        *([counted(len(restored.replicas), "replica")] if restored.replicas else []),
    )
    return ", ".join(sizes)
