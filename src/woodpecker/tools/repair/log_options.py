"""Finds the last options of a log among its old manifest and its notes."""

from collections.abc import Sequence
from dataclasses import replace

from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, notes
from woodpecker.log.integrity.notes import read_note
from woodpecker.log.integrity.option_notes import newest_options
from woodpecker.log.metadata.serials import load_serial
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.staleness import moment_of


async def last_settings(
    env: Environment, old: Manifest, listed: Sequence[notes.NoteKey]
) -> Manifest:
    """Return the manifest or note that has the log's latest options and storage.

    The last note of options is not always that one, because older versions note only moves and trims.
    """
    others = [note.key for note in listed if note.kind not in (notes.OPTIONS, notes.DELETED)]
    objects = env.adapters.objects("")
    dated = [(info.modified_ms, key) for key in others if (info := await objects.head(key))]
    found = [noted for _, key in sorted(dated) if (noted := await read_note(env, key))]
    newest = newest_options(listed)
    if newest is not None and (noted := await read_note(env, newest.key)) is not None:
        recorded, _ = await load_serial(env.catalog.store, keys.OPTIONS + old.log_id)
        is_later = recorded.number >= newest.number
        found += [noted, old] if is_later else [noted]
    elif not found or (notes.moved(found[-1]) == notes.moved(old) and old.segments):
        found.append(old)
    else:
        found.insert(0, old)
    # Of those that show the log at the same moment, the last in this list counts.
    return max(reversed(found), key=moment_of)


def with_settings(base: Manifest, settings: Manifest, last: Segment | None) -> Manifest:
    """Give a manifest these options, and the mode of the log's last segment if that is newer."""
    options, modes = settings.options, (Kind.OBJECT, Kind.QUORUM)
    # Older versions note each mode only once. A sealed segment no longer shows its mode.
    is_newer = last is not None and last.sealed is None and last.epoch > settings.epoch
    if last is not None and is_newer and last.kind in modes and options.mode in modes:
        options = replace(options, mode=last.kind)
    url = settings.storages[settings.storage]
    storage = base.storages.index(url) if url in base.storages else base.storage
    return replace(base, options=options, attributes=settings.attributes, storage=storage)
