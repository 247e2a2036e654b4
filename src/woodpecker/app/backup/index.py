"""The index of a backup, which names its logs and holds the streaming service's records."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from woodpecker.app.backup.records import (
    Values,
    encoded,
    one_of,
)
from woodpecker.client.export import ExportReport
from woodpecker.codec.backup_place import MARKER
from woodpecker.core.backup_catalog import Chunk
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.host.directories import sync_directory
from woodpecker.host.syncs import sync_file
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.features import SPLITS
from woodpecker.streaming.core.records import (
    CheckpointRef,
    CheckpointsRecord,
)

FORMAT = 3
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
    """

    logs: tuple[str, ...]
    records: Values
    checkpoints: Mapping[str, tuple[CheckpointRef, ...]]
    tails: Mapping[str, int]
    caveat: str = ""


def make_empty(directory: Path) -> None:
    try:
        directory.parent.mkdir(parents=True, exist_ok=True)
        _refuse_place(directory.parent)
        if any(directory.parent.iterdir()):
            raise InvalidRequest(f"{directory.parent} is not empty: name a new directory")
        directory.mkdir()
    except OSError as error:
        raise InvalidRequest(f"{directory} cannot be made: {error.strerror}") from error


def _format_of(backup: Backup) -> int:
    """Make older versions, which do not check the level, refuse before they import any log."""
    features = one_of(backup.records, codec.FEATURES)
    if features is None or features.level < SPLITS:
        return 1
    return 2 if features.level == SPLITS else FORMAT


def encode_index(backup: Backup, recipes: Mapping[str, Chunk] | None = None) -> bytes:
    """Encode an index. That of a backup in a place also refers to the recipe of each log."""
    document: dict[str, object] = {
        "woodpecker": "backup",
        "format": _format_of(backup),
        "logs": backup.logs,
        "tails": backup.tails,
        "records": {key: base64.b64encode(v).decode() for key, v in backup.records.items()},
        "checkpoints": {
            name: base64.b64encode(encoded(CheckpointsRecord(checkpoints=refs))).decode()
            for name, refs in backup.checkpoints.items()
        },
        "caveat": backup.caveat,
    }
    if recipes is not None:
        document["recipes"] = {name: recipes[name] for name in backup.logs}
    return json.dumps(document).encode()


def parse_index(data: bytes, where: str) -> tuple[Backup, dict[str, Chunk]]:
    """Return a backup and its recipes. Raises: Corrupt, or InvalidRequest for a newer format."""
    try:
        document: dict[str, Any] = json.loads(data)
        if document["woodpecker"] != "backup":
            raise KeyError("woodpecker")
        if document["format"] > FORMAT:
            raise InvalidRequest(
                f"{where} was written by a newer version of Woodpecker: upgrade, then restore it"
            )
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
        )
        return backup, {name: Chunk(*one) for name, one in document.get("recipes", {}).items()}
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Corrupt(f"{where} is not a backup index ({error!r})", where=where) from error


def write_index(path: Path, backup: Backup) -> None:
    part = path.with_suffix(".part")
    try:
        with part.open("wb") as file:
            file.write(encode_index(backup))
            file.flush()
            sync_file(file.fileno())
        part.rename(path)
        sync_directory(path.parent)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be written: {error.strerror}") from error


def read_index(path: Path) -> Backup:
    try:
        return parse_index(path.read_bytes(), str(path))[0]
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
