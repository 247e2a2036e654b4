"""Keeps the cursors of a log's guests, and protects their snapshots (``log/rules/guests.py``)."""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.environment import Environment
from woodpecker.log.formats import records
from woodpecker.log.metadata.cursors import Cursors
from woodpecker.log.rules import guests, snapshots
from woodpecker.log.rules.guests import Guest
from woodpecker.log.rules.manifest import Manifest


class Owner(NamedTuple):
    """The replica whose snapshots a cursor stands for.

    Attributes:
        prefix: that of its objects.
        removal: says how to remove it, or is "" if nothing can need those objects any more.
    """

    name: str
    prefix: str
    removal: str
    is_of_channel: bool = True


def guest_in(cursor: str, data: bytes) -> Guest | None:
    """Return the guest that a cursor names, or None for any other cursor."""
    if cursor.startswith(guests.CURSOR_PREFIX):
        # Other data belongs to an ordinary cursor, or to a newer version.
        with suppress(Corrupt, InvalidRequest):
            return records.decode_guest(data)
    return None


async def note_guest(
    env: Environment, manifest: Manifest, guest: Guest, *, replaces: bool = True
) -> None:
    """Create a guest's cursor, or update it if it ``replaces`` one. Raises: Unavailable, OutcomeUnknown."""
    # The snapshots need none of this log's entries.
    wanted = records.Cursor(position=manifest.next_seq, data=records.encode_guest(guest))
    await _cursors(env).change(
        manifest.log_id,
        guests.cursor_name(guest.prefix),
        lambda found: wanted if found is None or (replaces and found.data != wanted.data) else None,
    )


async def forget_guest(env: Environment, log_id: str, prefix: str) -> None:
    """Delete the cursor of a guest whose objects are gone. Raises: Unavailable, OutcomeUnknown."""
    await _cursors(env).delete(log_id, guests.cursor_name(prefix))


async def owner_of(env: Environment, log: str, cursor: str, data: bytes) -> Owner | None:
    """Return whose snapshots a cursor stands for, or None if it is an ordinary one."""
    if (guest := guest_in(cursor, data)) is not None:
        removal = guests.how_to_remove(guest) if await _may_need(env, log, guest) else ""
        return Owner(str(guest), guest.prefix, removal)
    if (name := cursor.removeprefix(snapshots.CURSOR_PREFIX)) == cursor:
        return None
    prefix, removal = (
        snapshots.prefix_of(name),
        f"run `woodpecker cursor delete {log} {cursor} --force`",
    )
    with suppress(Corrupt, InvalidRequest):
        listing = records.decode_listing(data)  # as 0.6.0 wrote it
        return Owner(str(listing.owner), prefix, removal if listing.kept else "")
    with suppress(Corrupt, InvalidRequest):
        records.decode_any_listing(data)
        return None  # it is fenced, and its objects belong to a guest
    return Owner(f"replica {name!r}", prefix, removal, is_of_channel=False)


async def needing_channels(
    env: Environment, log: str, cursors: Iterable[tuple[str, bytes]]
) -> list[Owner]:
    """Return the replicas of channels that may need a log, given the data of its cursors."""
    owners = [await owner_of(env, log, name, data) for name, data in cursors]
    return [owner for owner in owners if owner and owner.is_of_channel and owner.removal]


async def _may_need(env: Environment, log: str, guest: Guest) -> bool:
    if guest.log != log:
        return False
    if not guest.hidden_log:
        return True
    manifest = (await env.catalog.load(guest.hidden_log)).manifest
    return manifest is not None and not (manifest.deleting or manifest.is_tombstone)


def _cursors(env: Environment) -> Cursors:
    return Cursors(env.catalog.store, env.runtime, read_only=env.read_only)
