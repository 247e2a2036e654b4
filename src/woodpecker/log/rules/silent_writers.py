"""What the replicas of an open ``quorum`` segment do when its writer has fallen silent.

Only the writer sends the LAC and closes its segment. If it dies and no other writer follows, its
last entries would stay invisible, and the segment would never reach the bucket. A replica cannot
tell a dead writer from an idle or a paused one, so nothing here may harm a writer that lives.

- [L56] The replicas ask each other, and advance the LAC to the highest block that A *active*
  replicas have synced. Every fence cover includes one of them, so every recovery keeps that block.
  A fenced replica does not count, because it may hold copies from a recovery that was overtaken.
  Nor does one that has lost records, because it may have lost its fence.
- [L57] They pass the writer's blocks on to the active replicas that lack them. To the receiver, that
  is a delayed request of the writer. Otherwise a reader of that replica would miss entries, and a
  block could not be confirmed while one of its holders is down.
- [L58] A replica closes the segment as a takeover would, but under the writer's own epoch and token.
  The first closing CAS decides, and the writer continues from that end in a new segment, whichever
  end it had found itself.
- A replica does so only if the writer's token has ``CONTINUES``, because writers of older
  versions end when their segment is closed. It waits until the writer is overdue to close the
  segment itself, so that an idle writer is not disturbed. A segment ages from its first entry, so
  one that has only the empty block of L43 stays open.
- [L1020] A read to the end does not wait for that. It asks the replicas itself, and begins once the
  LAC of L56 has reached the highest block that the writer may have acknowledged.
"""

from collections.abc import Mapping

from msgspec import Struct

from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.quorum import confirmed
from woodpecker.log.rules.rolling import max_age_ms

# A writer announces with this end of its token that it can continue in a new segment. A field of
# its own would be dropped whenever an older version rewrites the manifest.
CONTINUES = "c0471e5a"

QUIET_MS = 4_000.0  # replicas ask after this much silence if they hold unconfirmed blocks
# Otherwise they wait this long, so that most pauses of a writer cost no requests.
LONG_QUIET_MS = 14_000.0
MOST_ROUNDS = 16  # of questions in one silence; with their growing pauses, they take half an hour
OVERDUE_MS = 60_000.0  # how long a writer must be both silent and late with its close
TURN_MS = 15_000.0  # each replica waits this much longer than the previous one before it closes


class Report(Struct, frozen=True, kw_only=True, gc=False):
    """What a replica says of its copy. Asking for it changes nothing.

    Attributes:
        is_fenced: it has a fence, synced or not, or knows that the segment has ended.
        is_complete: it has lost no records.
    """

    synced: int = NO_BLOCK
    lac: int = NO_BLOCK
    is_fenced: bool = False
    is_complete: bool = True


def is_active(report: Report) -> bool:
    """Whether the replica has never been fenced, and so still accepts the writer's blocks."""
    return report.is_complete and not report.is_fenced


def confirmed_by(acks: int, reports: Mapping[int, Report]) -> int:
    """Return the LAC that follows from the reports, which are keyed by the replica's index [L56]."""
    held = confirmed([report.synced for report in reports.values() if is_active(report)], acks)
    return max(held, max((report.lac for report in reports.values()), default=NO_BLOCK))


def acknowledged_at_most(members: int, acks: int, reports: Mapping[int, Report]) -> int | None:
    """Return a block above which nothing was acknowledged before the replicas were asked [L1020].

    A replica that is silent or has lost records may have confirmed anything. None means that too
    many are. As in a recovery, the lower bounds of the latter suffice once all have answered.
    """
    held = sorted(
        (report.synced for report in reports.values() if report.is_complete), reverse=True
    )
    unknown = members - len(held)
    if unknown < acks:
        last = held[acks - unknown - 1]
    elif len(reports) == members:
        last = max(report.synced for report in reports.values())
    else:
        return None
    return max(last, *(report.lac for report in reports.values()))


def lagging(reports: Mapping[int, Report]) -> list[int]:
    """Return the active replicas that lack a block which another replica has [L57]."""
    last = max((report.synced for report in reports.values()), default=NO_BLOCK)
    return [i for i, report in reports.items() if is_active(report) and report.synced < last]


def announcing(token: str) -> str:
    """Turn a random token into that of a writer which can continue in a new segment."""
    return token[: -len(CONTINUES)] + CONTINUES


def may_close_for(segment: Segment) -> bool:
    """Whether the segment's writer can continue after its replicas have closed it."""
    return segment.ensemble is not None and segment.token.endswith(CONTINUES)


def has_ended(manifest: Manifest, segment_id: int) -> bool:
    """Whether the segment is no longer open, and no later one was opened.

    The manifest's ``next_seq`` and ``digest`` are then those of the segment's end, even if it has
    been dropped or trimmed since.
    """
    return manifest.open_segment is None and manifest.next_segment_id == segment_id + 1


def age_ms(manifest: Manifest, now_ms: int) -> int:
    """Return the age of the OPEN segment by the wall clock.

    It may have been prepared long before its predecessor was closed.
    """
    *before, segment = manifest.segments[-2:]
    return now_ms - max([segment.opened_at_ms, *(earlier.closed_at_ms for earlier in before)])


def close_in_ms(manifest: Manifest, index: int, *, age_ms: float, idle_ms: float) -> float:
    """Return how much longer the replica at index ``index`` leaves closing to the writer."""
    late_ms = age_ms - max_age_ms(manifest.options, is_staged=True)
    return OVERDUE_MS + index * TURN_MS - min(late_ms, idle_ms)
