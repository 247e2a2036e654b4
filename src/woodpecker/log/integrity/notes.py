"""Writes and reads a log's notes (``log/formats/notes.py``), which lie in the store's own bucket.

[L39] A log's name is noted before the log is created, a new mode or storage before it is used, and a
trim or a deletion before it removes data. Otherwise nothing would contradict an old manifest once the
data is gone, or lies where that manifest does not lead. If a trim cannot be noted, the last
closed segment stays. If a name cannot, its note follows as those of ``option_notes.py`` do.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.errors import (
    Corrupt,
    InvalidRequest,
    NotFound,
    NotWritten,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.formats import notes, records
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.storage.creating import ensure_object
from woodpecker.log.stores import Stores

PATIENCE_S = 30.0

_log = logging.getLogger("woodpecker.background")


async def write_note(env: Stores, key: str, manifest: Manifest | None) -> None:
    """Write a note unless it exists. Raises: Unavailable, NotWritten, InvalidRequest."""
    if not env.has_rights:
        return
    data = b"" if manifest is None else records.encode_manifest(at_anchor(manifest))
    try:
        await ensure_object(env.adapters.objects(""), env.runtime, key, data)
    except OutcomeUnknown as error:
        # A note alone changes nothing that a caller can see.
        raise Unavailable(str(error)) from error


async def try_note(env: Stores, key: str, manifest: Manifest | None) -> bool:
    """Write a note before a deletion. Return False if that fails, as it does in a full bucket."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            await write_note(env, key, manifest)
    except TimeoutError, NotWritten, InvalidRequest, Unavailable:
        return False
    return env.has_rights


async def note_import(env: Stores, manifest: Manifest) -> None:
    """Note that an import has succeeded, which a failure here cannot undo."""
    try:
        await write_note(env, notes.plain(manifest.log_id, notes.IMPORTED), manifest)
    except WoodpeckerError as error:
        _log.warning("log %s exists, but that could not be noted: %s", manifest.name, error)


def at_anchor(manifest: Manifest) -> Manifest:
    """Return the manifest as if the log ended where its first retained segment begins."""
    anchor = manifest.anchor
    return replace(
        manifest,
        pages=(),
        segments=(),
        graves=(),
        next_segment_id=anchor.first_segment,
        next_seq=anchor.seq,
        digest=anchor.digest,
        register=anchor.register,
        register_key=anchor.register_key,
    )


async def read_note(env: Stores, key: str) -> Manifest | None:
    """Return the manifest in a note, or None if it was deleted. Raises: Corrupt, Unavailable."""
    objects = env.adapters.objects("")
    with suppress(NotFound):
        data, _ = await objects.get(key)
        try:
            return records.decode_manifest(data, where=f"{objects.url}/{key}")
        except Corrupt as error:
            raise Corrupt(
                f"{error}. This note holds no entries, and `woodpecker log verify NAME --repair` "
                "rewrites it. If that fails too, restore this object from a copy, or delete it",
                where=error.where,
            ) from error
    return None


async def damaged_notes(env: Stores, manifest: Manifest) -> dict[str, Corrupt]:
    """Read the notes of a log, any of which may be absent, and return the errors by key."""
    damaged: dict[str, Corrupt] = {}
    if not env.has_rights:
        return damaged
    listed = [
        note.key
        async for page in env.adapters.objects("").list(notes.plain(manifest.log_id, ""))
        for info in page
        if (note := notes.parse(info.key)) is not None and note.kind != notes.DELETED
    ]
    for key in (notes.name_prefix(manifest.name) + manifest.log_id, *listed):
        try:
            await read_note(env, key)
        except Corrupt as error:
            damaged[key] = error
    return damaged


def possible_moves(manifest: Manifest) -> dict[str, Manifest]:
    """Return by key the note of each mode in each of the log's storages."""
    moved = (
        replace(manifest, storage=storage, options=replace(manifest.options, mode=mode))
        for storage in range(len(manifest.storages))
        for mode in Kind
    )
    return {notes.moved(old): old for old in moved}


async def rewrite_note(env: Stores, key: str, manifest: Manifest) -> None:
    """Replace a damaged note. That of any anchor gives way to that of the manifest's anchor."""
    await env.adapters.objects("").delete([key])
    if (note := notes.parse(key)) is not None and note.kind == notes.OPTIONS:
        await write_note(env, notes.options(manifest, note.number), manifest)
    elif not key.startswith(notes.plain(manifest.log_id, notes.ANCHOR)):
        await write_note(env, key, manifest)
    elif manifest.anchor.first_segment:
        await write_note(env, notes.anchor(manifest), manifest)


async def name_notes(env: Stores, prefix: str) -> dict[str, str]:
    """Return the keys of the notes of names under a prefix, by log id."""
    if not env.has_rights:
        return {}
    return {
        log_id: info.key
        async for page in env.adapters.objects("").list(prefix)
        for info in page
        if (log_id := notes.named_log(info.key)) is not None
    }


async def complete_anchor(env: Stores, manifest: Manifest, listed: Sequence[notes.NoteKey]) -> None:
    """Note the last trim if an older version has left that out, and delete outdated notes of trims."""
    objects = env.adapters.objects("")
    anchors = sorted(note.key for note in listed if note.kind == notes.ANCHOR)
    key = notes.anchor(manifest)
    is_missing = manifest.anchor.first_segment > 0 and key > max(anchors, default="")
    if is_missing and await try_note(env, key, manifest):
        anchors.append(key)
    if anchors[:-1]:
        await objects.delete(anchors[:-1])
