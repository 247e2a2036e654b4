"""Deletes the files that a sink has left behind, without listing the table. Everything here blocks.

[C1051] Before a sink writes a file, or expires the last snapshot that has it, it names the file in an
*intent* beside the table's metadata. It deletes the intent once it knows the file's fate. Of an old
intent, any sink deletes the files that no snapshot has, because no sink commits files that old.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from pyarrow.fs import FileSelector
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.table import Table, TableProperties
from pyiceberg.table.snapshots import Snapshot

from woodpecker.tables.iceberg.core.upkeep import HOUR_MS, may_delete

# Rows wait for their commit for a day at most. The rest allows for slow requests and wrong clocks.
COMMIT_WITHIN_MS = 36 * HOUR_MS
OLD_MS = 48 * HOUR_MS
# Looking for the files reads all manifests, so intents are left until a day's worth is old.
OVERDUE_MS = 72 * HOUR_MS

Step = Callable[[], None]


def write_intent(table: Table, io: FileIO, token: str, paths: Iterable[str]) -> str:
    """Return the path of a new intent."""
    intent = f"{_directory(table)}/{token}.txt"
    with io.new_output(intent).create(overwrite=True) as stream:
        stream.write("".join(f"{path}\n" for path in paths).encode())
    return intent


def delete(io: FileIO, paths: Iterable[str], step: Step) -> None:
    """Delete the files that still exist."""
    for path in paths:
        with suppress(FileNotFoundError):
            io.delete(path)
        step()


def own_files(table: Table, paths: Iterable[str]) -> set[str]:
    """Leave out the files that were imported from elsewhere, which belong to someone else."""
    names = TableProperties.WRITE_DATA_PATH, TableProperties.WRITE_METADATA_PATH
    locations = filter(None, (table.location(), *map(table.properties.get, names)))
    roots = tuple(f"{location.rstrip('/')}/" for location in locations)
    return {path for path in paths if path.startswith(roots) and "/../" not in path}


def files_of(snapshots: Iterable[Snapshot], io: FileIO, step: Step) -> Iterator[str]:
    """Yield the path of each manifest list, manifest, data file and delete file in use."""
    seen: set[str] = set()
    for snapshot in snapshots:
        yield snapshot.manifest_list
        for manifest in snapshot.manifests(io):
            if manifest.manifest_path not in seen:
                seen.add(manifest.manifest_path)
                yield manifest.manifest_path
                entries = manifest.fetch_manifest_entry(io, discard_deleted=True)
                yield from (entry.data_file.file_path for entry in entries)
                step()
        step()


def sweep(table: Table, load: Callable[[], Table], now_ms: int, step: Step) -> None:
    """Delete the old intents, and those of their files that the table does not use."""
    ages_ms = {intent: now_ms - time_ms for intent, time_ms in _intents(table)}
    if max(ages_ms.values(), default=0) < OVERDUE_MS:
        return
    newest = load()
    if newest.metadata.table_uuid != table.metadata.table_uuid or not may_delete(newest.properties):
        return
    intents, io = [intent for intent, age_ms in ages_ms.items() if age_ms >= OLD_MS], newest.io
    named: set[str] = set()
    for intent in intents:
        # Another sink may be sweeping too.
        with suppress(FileNotFoundError), io.new_input(intent).open() as stream:
            # A kill may have cut off the last line.
            named.update(stream.read().decode(errors="replace").split("\n")[:-1])
        step()
    orphans = own_files(newest, named)
    orphans.difference_update(files_of(newest.snapshots(), io, step))
    orphans.difference_update(file.statistics_path for file in newest.metadata.statistics)
    delete(io, [*sorted(orphans), *intents], step)


def _directory(table: Table) -> str:
    # A renamed table shares its location with a new one that has its old name.
    name = f"woodpecker-pending/{table.metadata.table_uuid}"
    return table.location_provider().new_metadata_location(name)


def _intents(table: Table) -> Iterator[tuple[str, int]]:
    """Yield the path of each intent, and when it was written."""
    io = table.io if isinstance(table.io, PyArrowFileIO) else PyArrowFileIO(table.io.properties)
    directory = _directory(table)
    # pyiceberg's interface to the storage cannot list files.
    found: Any = io.new_input(directory)
    for info in found._filesystem.get_file_info(FileSelector(found._path, allow_not_found=True)):  # noqa: SLF001
        if info.is_file and info.mtime_ns is not None:
            yield f"{directory}/{info.base_name}", info.mtime_ns // 1_000_000
