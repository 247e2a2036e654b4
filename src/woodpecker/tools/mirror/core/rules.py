"""Decides which topics are copied, when a copy must stop, and when it may be promoted."""

from collections.abc import Sequence
from fnmatch import fnmatchcase

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tools.mirror.core.findings import Finding

START_AGAIN = "delete the topic here to copy it again"
OR_ALLOW_GAPS = f"{START_AGAIN}, or accept the loss with `mirror run --allow gaps:TOPIC`"
OR_FORCE = f"{START_AGAIN}, or keep the copy with `mirror promote --force`"
NOT_A_MIRROR = (
    "a topic of this name exists here and is not a mirror: check that the source is not this "
    "service, then leave the topic out with --exclude, or delete it here if nobody needs its messages"
)
HALF_REVERTED = (
    "its revert has not finished, so some partitions may be read-only: repeat `mirror revert` to "
    "make it a mirror, or `mirror promote` to keep it writable"
)
# A problem that has one of these phrases ends only after further checks.
TRUNCATED, DELETED, TOMBSTONES = "was truncated", "has deleted the topic", "keys whose tombstones"
# A slow link copies 10 MB/s, which other partitions share.
SLOW_BYTES_PER_MS = 1_000
USUAL_MESSAGE_BYTES = 1_000


@dataclass(frozen=True, slots=True)
class Selection:
    """The names that match one of the shell-style ``patterns`` and none of the ``excluded`` ones."""

    patterns: Sequence[str] = ("*",)
    excluded: Sequence[str] = ()

    def __contains__(self, name: str) -> bool:
        is_excluded = any(fnmatchcase(name, pattern) for pattern in self.excluded)
        return not is_excluded and any(fnmatchcase(name, pattern) for pattern in self.patterns)

    def unmatched(self, names: Sequence[str]) -> list[str]:
        """Return the patterns that match none of these names."""
        return [
            pattern
            for pattern in self.patterns
            if not any(fnmatchcase(name, pattern) for name in names)
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The offsets of a partition in the source, and where its copy ends.

    Attributes:
        stable: The last stable offset, which is below ``end`` while a transaction is open.
        epoch: The leader epoch of the last copied batch, or -1.
        epoch_end: The newest epoch up to that one which the source has, and where it ends there.
        was_seen: Whether a copier has stored the code of its health.
        is_added: Whether the partition was added after the mirror was created.
        is_unchecked: Whether its keys have yet to be compared with the source's [C281].
    """

    start: int
    stable: int
    end: int
    copied: int
    epoch: int = -1
    epoch_end: tuple[int, int] = (-1, -1)
    was_seen: bool = False
    is_added: bool = False
    is_unchecked: bool = False

    @property
    def lag(self) -> int:
        """The number of offsets that remain to be copied."""
        return max(0, self.end - max(self.copied, self.start))


def identity_problem(copied_id: str, source_id: str | None) -> str:
    """Say why the source's topic is not the one that was copied, or return "" if it is.

    An id has the form ``CLUSTER/TOPIC``. Kafka before 2.8 has no topic ids, so the second part may
    be empty.
    """
    if source_id is None:
        return f"the source {DELETED}, or hides it from this user: delete it here too, or keep the copy with `mirror promote --force`"
    (cluster, _, topic), (other_cluster, _, other) = (
        copied_id.rpartition("/"),
        source_id.rpartition("/"),
    )
    if cluster != other_cluster:
        return f"it was copied from cluster {cluster}, but the source is cluster {other_cluster}: check the address"
    if topic and other and topic != other:
        return f"the source {DELETED} and created it again: {OR_FORCE}"
    return ""


def copy_problem(found: Comparison, *, allow_gaps: bool = False) -> str:
    """Say why the copy cannot continue at its end, or return "" if it can."""
    epoch, epoch_end = found.epoch_end
    shared_end = found.end if epoch_end < 0 else min(found.end, epoch_end)
    if shared_end < found.copied or 0 <= epoch < found.epoch:
        return truncation_problem(found.copied)
    # [C196] Only the first copy of a new mirror may begin wherever its source does.
    has_begun = found.copied > 0 or found.was_seen or found.is_added
    if has_begun and found.copied < found.start and not allow_gaps:
        return (
            f"the source has deleted offsets {found.copied} to {found.start - 1} before they were "
            f"copied: {OR_ALLOW_GAPS}"
        )
    return ""


def truncation_problem(copied: int) -> str:
    """Describe a source that lacks messages below this end of the copy."""
    return (
        f"the source {TRUNCATED}, and has lost messages below offset {copied} that were already "
        f"copied: {OR_FORCE}"
    )


def stale_keys_problem(offset: int) -> str:
    """Describe a copy that keeps deleted keys, one of which has its value at this offset."""
    return (
        f"the copy holds {TOMBSTONES} expired in the source before they were copied, such as the key "
        f"at offset {offset}: raise delete.retention.ms in the source, and then either delete those "
        f"keys there again, or {START_AGAIN}; to keep them, use `mirror run --allow gaps:TOPIC`"
    )


def must_mark_as_seen(fetched: int, stored_code: int) -> bool:
    """Return whether to store a value because nothing else would show that a copy has begun [C196]."""
    return fetched == 0 and not stored_code


def promotion_problem(found: Comparison) -> str:
    """Say what the copy of a partition lacks, or return "" if it is complete."""
    if problem := copy_problem(found):
        return problem
    if found.stable < found.end:
        return f"a transaction is open in the source at offset {found.stable}: wait until it ends or times out"
    if found.copied < found.end:
        return (
            f"the copy ends at offset {found.copied} and the source at {found.end}: stop the "
            "producers, and let `mirror run` catch up"
        )
    if found.is_unchecked:
        return (
            "the source has compacted messages before they were copied, so the copy's keys must be "
            "compared with the source's: let `mirror run` finish that"
        )
    return ""


def slow_first_copy(
    topic: str, kept_ms: int | None, offsets: int, message_bytes: int = USUAL_MESSAGE_BYTES
) -> Finding | None:
    """Warn of a compacted topic whose first copy may outlast its tombstones. It is no refusal.

    Args:
        kept_ms: ``CopiedSettings.tombstones_kept_ms``.
        offsets: The number of offsets to copy, in all partitions.
    """
    if kept_ms is None or offsets * message_bytes <= kept_ms * SLOW_BYTES_PER_MS:
        return None
    return Finding(
        kind="slow-copy",
        subject=topic,
        problem=(
            f"its first copy may take longer than delete.retention.ms={kept_ms}, so the mirror may "
            "have to read it twice, and stops if it has missed the deletion of a key"
        ),
        remedy="raise delete.retention.ms in the source before the copy begins",
    )
