"""The index of a backup, which names its logs and holds the streaming service's records."""

import base64
import json
from collections.abc import Callable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, Protocol

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.filesystems import require_directory_sync
from woodpecker.base.host.permissions import DIRECTORY_MODE, closed_opener
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.file_pool import begin_step
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.log.export.export import ExportReport
from woodpecker.log.formats.records import digest_of
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.records import (
    CheckpointRef,
    CheckpointsRecord,
)
from woodpecker.tools.backup.core.catalog import Chunk
from woodpecker.tools.backup.core.place_format import MARKER
from woodpecker.tools.backup.records import (
    Values,
    encoded,
)

FORMAT = 7
INDEX, LOGS = "backup.json", "logs"

Told = Callable[[str, ExportReport], None]


class Meter(Protocol):
    """Shows the progress of a backup, a restore or a verification."""

    def expect(self, total_bytes: int) -> None:
        """Take an estimate of all work."""

    def advance(self, count_bytes: int) -> None:
        """Take the work that was done since the last call."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """The contents of a backup.

    ``checkpoints`` maps the name of a log to the checkpoints that may be in its file.
    ``tails`` maps it to the log's tail before any log was copied [C133].
    ``caveat`` says why the backup is not one moment of the service. It is empty if the backup is.
    ``lacks`` says what is missing or was damaged in the store. It is empty for a good backup.
    ``short_logs`` names those of its logs that may lack acknowledged entries, or a snapshot.
    ``hidden_logs`` names the logs of channels' replicas, including those that it lacks.
    ``is_checked`` is False for a backup of a version that did not check archives.
    """

    logs: tuple[str, ...]
    records: Values
    checkpoints: Mapping[str, tuple[CheckpointRef, ...]]
    tails: Mapping[str, int]
    caveat: str = ""
    lacks: tuple[str, ...] = ()
    short_logs: tuple[str, ...] = ()
    hidden_logs: tuple[str, ...] = ()
    is_checked: bool = False

    @property
    def faults(self) -> tuple[str, ...]:
        """All that keeps it from being good. Up to 0.6.0, ``lacks`` did not repeat the caveat."""
        return tuple(dict.fromkeys(filter(None, (*self.lacks, self.caveat))))


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """What the index of a backup in a place repeats of the catalog, so that it can replace it."""

    store_id: str = ""
    source: str = ""
    history: str = ""
    started_ms: int = 0
    bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """What a backup holds. In a place, it also has the chunk with the recipe of each log."""

    backup: Backup
    recipes: Mapping[str, Chunk]
    origin: Origin
    digest: str


def make_empty(directory: Path) -> None:
    require_directory_sync(directory.parent)
    try:
        directory.parent.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
        _refuse_place(directory.parent)
        if any(directory.parent.iterdir()):
            raise InvalidRequest(f"{directory.parent} is not empty: name a new directory")
        begin_step()
        directory.mkdir(DIRECTORY_MODE)
    except OSError as error:
        raise InvalidRequest(f"{directory} cannot be made: {error.strerror}") from error


def encode_index(
    backup: Backup,
    recipes: Mapping[str, Chunk] | None = None,
    origin: Origin | None = None,
) -> bytes:
    """Encode an index. That of a backup in a place also refers to the recipe of each log."""
    document: dict[str, object] = {
        "woodpecker": "backup",
        "format": FORMAT,
        "logs": backup.logs,
        "tails": backup.tails,
        "records": {key: base64.b64encode(v).decode() for key, v in backup.records.items()},
        "checkpoints": {
            name: base64.b64encode(encoded(CheckpointsRecord(checkpoints=refs))).decode()
            for name, refs in backup.checkpoints.items()
        },
        "caveat": backup.caveat,
        "lacks": backup.lacks,
        "short_logs": backup.short_logs,
        "is_checked": backup.is_checked,
    }
    if backup.hidden_logs:
        document["hidden_logs"] = backup.hidden_logs
    if recipes is not None:
        document["recipes"] = {name: recipes[name] for name in backup.logs}
    if origin is not None:
        document["origin"] = asdict(origin)
    return json.dumps(document | {"digest": digest_of(json.dumps(document).encode())}).encode()


def is_index(data: bytes) -> bool:
    """Whether data begins as an index does."""
    return data.startswith(b'{"woodpecker": "backup",')


def parse_index(data: bytes, where: str) -> Index:
    """Decode an index. Raises: Corrupt, or InvalidRequest for a newer format."""
    try:
        document: dict[str, Any] = json.loads(data)
        if document["woodpecker"] != "backup":
            raise KeyError("woodpecker")
        if document["format"] > FORMAT:
            raise InvalidRequest(
                f"{where} was written by a newer version of Woodpecker: upgrade, then restore it"
            )
        stated = document.pop("digest", None)
        digest = digest_of(json.dumps(document).encode())
        # Versions up to 0.2.0 wrote no digest.
        if stated != digest and (stated is not None or "is_checked" in document):
            raise Corrupt(f"{where} is damaged: it fails its checksum", where=where)
        checkpoints = {
            name: codec.decode(base64.b64decode(value), CheckpointsRecord, where=f"{where}#{name}")
            for name, value in document["checkpoints"].items()
        }
        backup = Backup(
            logs=tuple(document["logs"]),
            tails={name: int(seq) for name, seq in document.get("tails", {}).items()},
            records={key: base64.b64decode(v) for key, v in document["records"].items()},
            checkpoints={name: record.checkpoints for name, record in checkpoints.items()},
            caveat=str(document.get("caveat", "")),
            lacks=tuple(document.get("lacks", ())),
            short_logs=tuple(document.get("short_logs", ())),
            hidden_logs=tuple(document.get("hidden_logs", ())),
            is_checked=bool(document.get("is_checked")),
        )
        recipes = {name: Chunk(*fields) for name, fields in document.get("recipes", {}).items()}
        origin = Origin(**document.get("origin", {}))
        return Index(
            backup=backup,
            recipes=recipes,
            origin=origin,
            digest=digest,
        )
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Corrupt(f"{where} is not a backup index ({error!r})", where=where) from error


def write_index(path: Path, backup: Backup) -> None:
    part = path.with_suffix(".part")
    try:
        with open(part, "wb", opener=closed_opener) as file:
            file.write(encode_index(backup))
            file.flush()
            sync_file(file.fileno())
        begin_step()
        part.rename(path)
        sync_directory(path.parent)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be written: {error.strerror}") from error


def read_index(path: Path) -> Index:
    try:
        return parse_index(path.read_bytes(), str(path))
    except FileNotFoundError:
        _refuse_place(path.parent)
        raise NotFound(
            f"{path} is missing: there is no backup here, or the backup was interrupted"
        ) from None
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error


def _refuse_place(directory: Path) -> None:
    if (directory / MARKER).exists():
        raise InvalidRequest(
            f"{directory} is a place with several backups: name it by its URL, "
            f"{directory.absolute().as_uri()}"
        )
