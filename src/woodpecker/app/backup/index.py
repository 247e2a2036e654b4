"""The index of a backup, which names its logs and holds the streaming service's records."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from woodpecker.app.backup.records import (
    Values,
    encoded,
    one_of,
)
from woodpecker.client.export import ExportReport
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.host.directories import sync_directory
from woodpecker.host.syncs import sync_file
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.features import SPLITS
from woodpecker.streaming.core.records import (
    CheckpointRef,
    CheckpointsRecord,
)

FORMAT = 2
INDEX, LOGS = "backup.json", "logs"

Told = Callable[[str, ExportReport], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """The contents of a backup directory.

    ``checkpoints`` maps the name of a log to the checkpoints that may be in its file.
    ``tails`` maps it to the log's tail before any log was copied [C133].
    """

    logs: tuple[str, ...]
    records: Values
    checkpoints: Mapping[str, tuple[CheckpointRef, ...]]
    tails: Mapping[str, int]


def make_empty(directory: Path) -> None:
    try:
        directory.parent.mkdir(parents=True, exist_ok=True)
        if any(directory.parent.iterdir()):
            raise InvalidRequest(f"{directory.parent} is not empty: name a new directory")
        directory.mkdir()
    except OSError as error:
        raise InvalidRequest(f"{directory} cannot be made: {error.strerror}") from error


def _format_of(backup: Backup) -> int:
    """Make older versions, which do not check the level, refuse before they import any log."""
    features = one_of(backup.records, codec.FEATURES)
    return FORMAT if features is not None and features.level >= SPLITS else 1


def write_index(path: Path, backup: Backup) -> None:
    document = {
        "woodpecker": "backup",
        "format": _format_of(backup),
        "logs": backup.logs,
        "tails": backup.tails,
        "records": {key: base64.b64encode(v).decode() for key, v in backup.records.items()},
        "checkpoints": {
            name: base64.b64encode(encoded(CheckpointsRecord(checkpoints=refs))).decode()
            for name, refs in backup.checkpoints.items()
        },
    }
    part = path.with_suffix(".part")
    try:
        with part.open("w") as file:
            json.dump(document, file)
            file.flush()
            sync_file(file.fileno())
        part.rename(path)
        sync_directory(path.parent)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be written: {error.strerror}") from error


def read_index(path: Path) -> Backup:
    try:
        document: dict[str, Any] = json.loads(path.read_bytes())
        if document["woodpecker"] != "backup":
            raise KeyError("woodpecker")
        if document["format"] > FORMAT:
            raise InvalidRequest(
                f"{path} was written by a newer version of Woodpecker: upgrade, then restore it"
            )
        checkpoints = {
            name: codec.decode(base64.b64decode(value), CheckpointsRecord, where=f"{path}#{name}")
            for name, value in document["checkpoints"].items()
        }
        return Backup(
            logs=tuple(document["logs"]),
            tails={name: int(seq) for name, seq in document.get("tails", {}).items()},
            records={key: base64.b64decode(v) for key, v in document["records"].items()},
            checkpoints={name: record.checkpoints for name, record in checkpoints.items()},
        )
    except FileNotFoundError:
        raise NotFound(
            f"{path} is missing: there is no backup here, or the backup was interrupted"
        ) from None
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Corrupt(f"{path} is not a backup index ({error!r})", where=str(path)) from error
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error
