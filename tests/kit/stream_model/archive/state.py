"""The states, worlds and replaceable rules of the archive's model."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.stream_model.archive.stories import Message

from woodpecker.streaming.core.archive import compaction, freeing, retention
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension, Replacement
from woodpecker.streaming.core.batch_meta import Cut
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.isolation import Visibility, visibility_of
from woodpecker.streaming.core.records import CheckpointsRecord


class Work(NamedTuple):
    """A change whose object has been written, and which has not been recorded yet."""

    change: Extension | Replacement
    stored: ArchiveObject
    cut: Cut | None = None


class Leader(NamedTuple):
    """A leader. One that was replaced keeps running, but its records never reach the log.

    Attributes:
        log: all that it has sequenced.
        safe: the end of the sealed part of the log while it still owned it.
    """

    term: int
    log: int
    safe: int
    work: Work | None = None


class Reader(NamedTuple):
    """A consumer of committed messages. ``held``: it has read the batch at ``seq`` from the log."""

    seq: int = 0
    held: bool = False
    last: Message | None = None


class Backup(NamedTuple):
    """A backup that has placed its hold. ``log`` is -1 until it has copied the log."""

    is_held: bool = True
    log: int = -1
    is_done: bool = False


class State(NamedTuple):
    """Everything. The last leader owns the log, so its ``log`` and ``safe`` are the true ones."""

    leaders: tuple[Leader, ...]
    trimmed: int = 0
    record: CheckpointsRecord = CheckpointsRecord()
    objects: frozenset[ArchiveObject] = frozenset()
    written: int = 0  # objects so far
    checkpoints: int = 0  # so far
    now_ms: int = 1
    reader: Reader = Reader()
    backup: Backup | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A world: its story, how often things may happen, and who takes part."""

    story: str
    objects: int = 1
    checkpoints: int = 0
    takeovers: int = 0
    loses_buffer: bool = False
    deletes: bool = False
    trims_in_place: bool = False
    expires: bool = False
    compacts: bool = False
    has_reader: bool = False
    has_backup: bool = False
    loses_hold: bool = False

    def __str__(self) -> str:
        flags = {
            "a lost buffer": self.loses_buffer,
            "deletion": self.deletes,
            "trims in place": self.trims_in_place,
            "expiry": self.expires,
            "compaction": self.compacts,
            "a reader": self.has_reader,
            "a backup": self.has_backup,
            "a lost hold": self.loses_hold,
        }
        counts = (
            f"{self.objects} objects, {self.checkpoints} checkpoints, {self.takeovers} takeovers"
        )
        return ", ".join([self.story, counts, *(name for name, is_on in flags.items() if is_on)])


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    safe: Callable[[Leader, State, int], int] = lambda leader, _state, _end: leader.safe
    may_sweep: Callable[[int, int], bool] = freeing.may_sweep
    visibility: Callable[..., Visibility] = visibility_of
    may_drop_tombstone: Callable[..., bool] = compaction.may_drop_tombstone
    start_floor: Callable[[Fold], int] = retention.start_floor
    records_low: bool = True
    raises_start: bool = True
    stops_at_open: bool = True
    spares_pending: bool = True
    respects_hold: bool = True
    checks_backup: bool = True
    dates_when_recording: bool = True


RULES = Rules()
