"""The work queues of the channels.

- [C83] A queue's row holds all that must survive its leader: where it starts, what is finished or
  rejected, and the delivery counts and delays of returned messages.
- [C85] Progress counts only in the generation in which its messages were delivered. A rejected
  message is finished only as a dead letter, and only a redrive brings a finished one back.
- [C1600] A redrive reopens the original message in its own queue. It adds nothing to the channel,
  so the message keeps its id and no other reader sees it again.
- [C1604] The record that reopens jobs also counts their letters and remembers them, so a repeated
  redrive neither runs a job twice nor overlooks that letters are missing.
"""

from collections.abc import Container, Iterable

from msgspec.structs import replace

from woodpecker.streaming.core.queues.copies import unstaged
from woodpecker.streaming.core.queues.records import (
    NO_REDRIVES,
    ConfigureQueue,
    DeleteQueue,
    QueueProgress,
    QueueRecord,
    QueueRow,
    Redrives,
    ReopenJobs,
    StageCopies,
    StartQueue,
    Turn,
    in_parts,
)
from woodpecker.streaming.core.queues.rules import NO_SEQ, REMEMBERED_LETTERS
from woodpecker.streaming.core.queues.spans import (
    Range,
    Ranges,
    Spans,
    count_of,
    include,
    merged,
    missing,
    overlapping,
)
from woodpecker.streaming.core.queues.timetable import Appointment, Timetable
from woodpecker.streaming.core.tables.base import PerChannelTable

type _Rows[V] = tuple[tuple[int, int, V], ...]


class QueueTable(PerChannelTable[str, QueueRow]):
    """Holds each queue by the vcid of its channel and its name."""

    def of_channel(self, vcid: int) -> list[QueueRow]:
        """Return the queues of one channel."""
        return [self[key] for key in self.keys_of(vcid)]

    def apply(
        self, record: QueueRecord, tick: int, channels: Container[int], *, packs: bool = True
    ) -> None:
        """Change the queue that the record names, if its channel exists.

        Args:
            packs: whether the log's level allows a row to have a timetable.
        """
        key = (record.channel, record.name)
        row = self.get(key)
        if isinstance(record, StartQueue):
            if record.channel in channels:
                self.put(key, started(row, record, tick))
        elif row is None:
            return
        elif isinstance(record, DeleteQueue):
            self.remove(key)
        elif isinstance(record, ConfigureQueue):
            self[key] = replace(row, settings=record.settings)
        elif isinstance(record, ReopenJobs):
            self[key] = reopened(row, record)
        elif isinstance(record, StageCopies):
            staged = row.redrives.staged[: record.at] + record.part
            self[key] = replace(row, redrives=replace(row.redrives, staged=staged))
        elif is_current(row, record.generation):
            self[key] = progressed(row, record, packs=packs)


def started(before: QueueRow | None, record: StartQueue, tick: int) -> QueueRow:
    """Return the row of a queue that was created or reset. A reset keeps the copies [C1603]."""
    if before is None:
        return QueueRow(settings=record.settings, generation=tick, first=record.first)
    # A restore may have put the generation ahead of the ticks.
    generation = max(tick, before.generation + 1)
    row = QueueRow(
        settings=record.settings,
        generation=generation,
        first=record.first,
        dead=before.dead,
        redrives=Redrives(sent_back=before.redrives.sent_back, copies=before.redrives.copies),
    )
    return unfinishing(row, merged(before.redrives.copies))


def is_current(row: QueueRow, generation: int) -> bool:
    """Return whether progress of this generation counts [C85]."""
    return generation == row.generation


def progressed(row: QueueRow, record: QueueProgress, *, packs: bool = True) -> QueueRow:
    """Return the row after a record of its own generation."""
    # The offsets below ``first`` are treated as one more finished range, which begins at -1.
    adds = packs and record.returned and any(back.due_ms for _, _, back in record.returned)
    if not (row.delayed or adds):
        return _progressed(row, record, [(-1, row.first), *row.finished])
    timetable, closed = Timetable(row.delayed, count=0), _closed(row)
    named = merged([*record.finished, *record.returned, *record.rejected, *record.dead])
    for first, end, _ in timetable.take(named):
        closed.take(first, end)
    after = _progressed(row, record, [span[:2] for span in closed])
    closed, returned = _closed(after), Spans(after.returned, count=0)
    delayed = [
        (first, end, Appointment(back.due_ms, back.deliveries, NO_SEQ))
        for span in merged(record.returned)
        for first, end, back in returned.within(*span)
        if back.due_ms
    ]
    timetable.put(delayed)
    for first, end, _ in delayed:
        returned.take(first, end)
        closed.put(first, end, None)
    return _with_closed(
        replace(after, returned=tuple(returned.rows), delayed=tuple(timetable.pages)), closed
    )


def _closed(row: QueueRow) -> Spans[None]:
    """Return the finished and the delayed offsets, as ranges of which the first begins at -1."""
    return Spans(((a, b, None) for a, b in merged([(-1, row.first), *row.finished])), count=0)


def _with_closed(row: QueueRow, closed: Spans[None]) -> QueueRow:
    """Do the reverse of ``_closed``. Delayed messages keep ``first``, and so retention, behind."""
    (_, first, _), *others = closed.rows
    finished = [other[:2] for other in others]
    if row.delayed and (lowest := row.delayed[0].first) < first:
        first, finished = lowest, [(lowest, first), *finished]
    return replace(row, first=first, finished=tuple(finished))


def _progressed(row: QueueRow, record: QueueProgress, finished: list[Range]) -> QueueRow:
    rejected = _with(row.rejected, record.rejected, finished)
    returned = _with(row.returned, record.returned, finished)
    done = [part for span in record.finished for part in missing(rejected, *span)]
    for first, end in done:
        include(finished, first, end)
    dead = row.dead
    for first, end in record.dead:
        dead += count_of(missing(finished, first, end))
        include(finished, first, end)
    redriven, redrives = row.redriven, row.redrives
    if redrives.copies:
        redrives = replace(redrives, copies=_without(redrives.copies, [*done, *record.dead]))
    if returned or redriven:
        again = [part for a, b, _ in record.returned for part in _overlap(rejected, a, b)]
        closed = [*done, *record.dead, *(span[:2] for span in record.rejected), *again]
        returned, redriven = _without(returned, closed), _without(redriven, closed)
    return QueueRow(
        settings=row.settings,
        generation=row.generation,
        first=finished[0][1],
        finished=tuple(finished[1:]),
        returned=returned,
        rejected=_without(rejected, record.dead),
        dead=dead,
        redriven=redriven,
        redrives=redrives,
    )


def is_finished(row: QueueRow, offset: int) -> bool:
    """Return whether a queue has finished a message."""
    is_closed = offset < row.first or not missing(row.finished, offset, offset + 1)
    return is_closed and not Timetable(row.delayed, count=0).within(offset, offset + 1)


def finished_ranges(row: QueueRow) -> Ranges:
    """Return the finished offsets above ``first``, without the delayed ones."""
    delayed = merged(Timetable(row.delayed, count=0))
    return tuple([part for span in row.finished for part in missing(delayed, *span)])


def first_needed(row: QueueRow) -> int:
    """Return the first unfinished offset for which a queue needs the channel's message [C1603]."""
    if not row.redrives.copies:
        return row.first
    return merged([(-1, row.first), *finished_ranges(row), *row.redrives.copies])[0][1]


def count_open_copies(row: QueueRow) -> int:
    """Return how many of a queue's copies still need a worker [C1603]."""
    return sum([not _overlap(row.rejected, first, end) for first, end, _ in row.redrives.copies])


def skipping_copies(channel: int, name: str, row: QueueRow) -> Iterable[QueueProgress]:
    """Return the records that finish the copies of a queue that has just been reset."""
    copies = tuple(merged(row.redrives.copies))
    whole = QueueProgress(channel=channel, name=name, generation=row.generation, finished=copies)
    return in_parts(whole) if copies else ()


def needs_level_12(row: QueueRow) -> bool:
    """Return whether a row has anything that the formats of lower levels lack."""
    return bool(row.redriven or row.delayed or row.redrives != NO_REDRIVES) or any(
        isinstance(back.suspicion, tuple) for _, _, back in row.returned
    )


def unfinishing(row: QueueRow, ranges: Iterable[Range]) -> QueueRow:
    """Return the row in which none of these offsets is finished. None of them may be delayed."""
    closed = _closed(row)
    for first, end in ranges:
        closed.take(first, end)
    return _with_closed(row, closed)


def reopened(row: QueueRow, record: ReopenJobs) -> QueueRow:
    """Return the row in which the finished ones among a record's messages wait again [C1600]."""
    jobs = [job for job in record.jobs if is_finished(row, job[0])]
    number = 1 + max([turn.number for _, _, turn in row.redriven], default=0)
    redriven = Spans(row.redriven, count=0)
    for offset, key in jobs:
        redriven.put(
            offset, offset + 1, Turn() if key is None else Turn(record.behind, number, key)
        )
    row = unfinishing(row, merged((offset, offset + 1) for offset, _ in jobs))
    redrives = _redrives_after(row, record, {offset for offset, _ in jobs})
    return replace(row, redriven=tuple(redriven.rows), redrives=redrives)


def _redrives_after(row: QueueRow, record: ReopenJobs, offsets: Container[int]) -> Redrives:
    before, stored = row.redrives, set(record.stored)
    added = unstaged(before.staged) if record.has_copies else ()
    copies = [*before.copies, *(one for one in added if one[0] in offsets)]
    letters = [one for one in (*before.letters, *record.letters) if one not in stored]
    count = before.sent_back + len(record.letters) if before.sent_back >= 0 else -1
    return Redrives(
        # A letter may have been written twice, or be sent back twice on purpose.
        sent_back=min(max(count, record.sent_back), row.dead),
        letters=tuple(letters[-REMEMBERED_LETTERS:]),
        copies=tuple(sorted(copies, key=lambda one: one[0])),
    )


def _overlap[V](rows: _Rows[V], first: int, end: int) -> list[Range]:
    low, high = overlapping(rows, first, end)
    return [row[:2] for row in rows[low:high]]


def _with[V](rows: _Rows[V], added: _Rows[V], finished: list[Range]) -> _Rows[V]:
    """Add rows, or the parts of them that are unfinished. They replace what is there."""
    if not added:
        return rows
    spans = Spans(rows, count=0)
    for first, end, value in added:
        for part in missing(finished, first, end):
            spans.take(*part)
            spans.put(*part, value)
    return tuple(spans.rows)


def _without[V](rows: _Rows[V], ranges: Iterable[Range]) -> _Rows[V]:
    hit = [span for span in ranges if _overlap(rows, *span)] if rows else ()
    if not hit:
        return rows
    spans = Spans(rows, count=0)
    for first, end in hit:
        spans.take(first, end)
    return tuple(spans.rows)
