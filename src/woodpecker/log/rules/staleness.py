"""Decides whether a log's data proves that its manifest is an old copy.

[L37] Data is written or deleted only after the CAS that allows it, so it is *evidence* of that CAS.
A manifest is stale if it was read after the evidence was found, and does not show the CAS. Every
stage below only advances, so neither a late write nor an outdated listing can cause a false alarm.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple, TypeGuard

from woodpecker.errors import Corrupt
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.keeping import floor_of
from woodpecker.log.rules.manifest import Manifest

# A restore is assumed to take this long, from the last current answer to the first old one.
RESTORE_MS = 30_000


class StaleMetadata(Corrupt):
    """The metadata is older than the data, as after a restore of etcd."""


def is_damage(error: BaseException) -> TypeGuard[Corrupt]:
    """Return whether stored bytes are damaged. Old metadata says nothing about them."""
    return isinstance(error, Corrupt) and not isinstance(error, StaleMetadata)


def stale_error(what: str, *, where: str) -> StaleMetadata:
    """Return the error for old metadata. ``what`` says what was found."""
    return StaleMetadata(
        f"{what}: the metadata is older than the data, as when an old copy of the metadata is restored. "
        "Stop all writers, and run `woodpecker repair`",
        where=where,
    )


def closed_error(name: str) -> StaleMetadata:
    """Return the error for a log that waits for its journals [C582]."""
    return StaleMetadata(
        f"log {name!r} is closed until its journals have answered, because they may hold its newest "
        "entries. Start all members or LogStore nodes, and run `woodpecker repair` again",
        where=name,
    )


class Stage(StrEnum):
    """What has happened to a log, or to a segment or seq, as a template for messages."""

    OPENED = "segment {} was opened"
    UPLOADED = "segment {} has a sealed object"
    SEALED = "the blocks of segment {} were released"
    CLOSED = "segment {} was closed"
    DROPPED = "segment {} was removed"
    TRIMMED = "seq {} was trimmed"
    IMPORTED = "the log was created"
    DELETED = "the log was deleted"


class Evidence(NamedTuple):
    """The data at ``where`` proves that the segment or seq ``number`` has reached a stage."""

    stage: Stage
    number: int
    where: str

    def __str__(self) -> str:
        return f"{self.where} shows that {self.stage.format(self.number)}"


def is_reservation(manifest: Manifest) -> bool:
    """Whether the manifest only reserves its name for an import."""
    return manifest.deleting and manifest.epoch == 0 and not manifest.is_tombstone


def known_ids(manifest: Manifest | None) -> set[str]:
    """Return the ids of the logs that the record of one name accounts for."""
    if manifest is None:
        return set()
    return {manifest.log_id, *(grave.log_id for grave in manifest.graves)}


def first_unknown(
    manifest: Manifest | None, log_id: str, found: Iterable[Evidence]
) -> Evidence | None:
    """Return the first evidence about log ``log_id`` that the record of its name does not show."""
    found = list(found)
    if manifest is None or manifest.log_id != log_id:
        is_deleted = any(evidence.stage is Stage.DELETED for evidence in found)
        return None if is_deleted or log_id in known_ids(manifest) else next(iter(found), None)
    return next((evidence for evidence in found if not _shows(manifest, evidence)), None)


def _shows(manifest: Manifest, evidence: Evidence) -> bool:
    if manifest.deleting:
        # A deletion is final, and an import writes its objects before its manifest.
        return not (is_reservation(manifest) and evidence.stage is Stage.IMPORTED)
    if evidence.stage in (Stage.IMPORTED, Stage.DELETED):
        return evidence.stage is Stage.IMPORTED
    opened, last = manifest.next_segment_id, manifest.open_segment
    closed = opened if last is None else last.id
    reached = {
        Stage.OPENED: opened,
        # A takeover may upload a quorum segment before it closes it [L27].
        Stage.UPLOADED: opened if last is not None and last.kind is Kind.QUORUM else closed,
        Stage.CLOSED: closed,
        Stage.SEALED: floor_of(manifest, manifest.log_id),
        Stage.DROPPED: manifest.anchor.first_segment,
        Stage.TRIMMED: manifest.trim_point,
    }
    return evidence.number < reached[evidence.stage]


def lacks_options(*, noted: int, recorded: int, are_equal: bool) -> bool:
    """Whether the newest note of a log's options proves that the metadata is old [C580].

    Args:
        noted, recorded: the note's number, and the one that was read from the metadata afterwards.
        are_equal: whether the manifest has the note's options. A difference alone proves nothing,
            because a note follows its change, and older versions write none.
    """
    return recorded < noted and not are_equal


def moment_of(manifest: Manifest) -> tuple[int, int, int]:
    """Order the manifests and notes of one log. A later one never has a lower value."""
    return manifest.epoch, manifest.timestamp_us, manifest.trim_point


def may_be_forgotten(unconfirmed_ms: float, *, has_evidence: bool) -> bool:
    """Whether a restore may have removed an open segment from the manifest unnoticed [L43]."""
    return not has_evidence and unconfirmed_ms >= RESTORE_MS


class ManifestCounters(NamedTuple):
    """A log's id, and the numbers of its manifest that only grow."""

    log_id: str
    numbers: tuple[int, ...]


def progress_of(manifest: Manifest) -> ManifestCounters:
    """Return what a process remembers of a manifest."""
    numbers = manifest.epoch, manifest.next_segment_id, manifest.next_seq
    return ManifestCounters(manifest.log_id, numbers)


def has_gone_back(before: ManifestCounters, manifest: Manifest | None) -> bool:
    """Whether a manifest shows less than one that was read earlier, which calls for a check."""
    if manifest is None or manifest.log_id != before.log_id:
        return before.log_id not in known_ids(manifest)
    return progress_of(manifest).numbers < before.numbers
