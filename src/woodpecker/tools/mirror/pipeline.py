"""Moves record batches from the source's leaders to ours, in bounded memory.

One task fetches from each broker. It does not wait for a write before it fetches again, so the
latency of a distant bucket limits nothing until the window is full. After any error a partition
leaves the pipeline, and the copier adds it again when it has compared both sides.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.kafka.wire.records_api import FetchPartitionResponse
from woodpecker.streaming.client.connection.failures import as_error
from woodpecker.streaming.core.mirror.health import BEGUN, decode, mark_for
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.mirror import CopiedRange, MirroredPartition
from woodpecker.tools.mirror.core.batches import aborts_in, longer_wait, pick_committed
from woodpecker.tools.mirror.core.completeness import (
    Freshness,
    Watch,
    resumed_freshness,
    value_to_store,
)
from woodpecker.tools.mirror.core.rules import identity_problem, must_mark_as_seen
from woodpecker.tools.mirror.link import TRANSIENT, Compared, Link, contained
from woodpecker.tools.mirror.source import FETCH_WAIT_MS, SourcePartition, error_of

# No Fetch begins while this much is being written. Encoding a request copies it several times.
WINDOW_BYTES = 24 << 20
WINDOW_WRITES = 64
FETCH_BYTES = 2 << 20
ALL_FETCHES_BYTES = 16 << 20
EMPTY_PAUSE_MS = 10
STALLED_MS = 30_000
# These mean that another copier, a promotion or a deletion came first.
OVERTAKEN = (ErrorCode.CONDITION, ErrorCode.FENCED, ErrorCode.GONE)


@dataclass(slots=True, kw_only=True, eq=False)
class Position:
    """How far one partition has been copied.

    Attributes:
        stored_code: The code of its health that was last sent, or was found here.
        durable_code: The code of its health that the partition is known to have.
        marked_end: The offset below which lie all the holes that the stored mark refers to.
        checked: The last mark for which the keys were found to agree with the source's.
        hole_ms: When a hole was last passed without a mark, or 0.
        owes_mark: Whether such a hole needs a mark after all.
        stalled_ms: Since when the source returns nothing although it has more, or 0.
        sent: The end of the last range that was sent, where the next one begins.
        copied: The end that is durable here.
        sent_start: The source's start as far as it has been passed on.
        start, stable, end: The source's offsets, when it was last asked.
        first_end: The source's end when it was first asked, or -1 before that.
        first_copied: The copy's end at that time.
        writes: The number of ranges that await their answer.
    """

    there: SourcePartition
    here: Channel
    topic_id: str
    watch: Watch
    allows_gaps: bool = False
    freshness: Freshness | None = None
    stored_code: int = 0
    durable_code: int = 0
    marked_end: int = 0
    checked: int = 0
    hole_ms: int = 0
    owes_mark: bool = False
    stalled_ms: int = 0
    has_fetched: bool = False
    leader_epoch: int = -1
    sent: int = 0
    copied: int = 0
    sent_start: int = 0
    start: int = 0
    stable: int = 0
    end: int = 0
    first_end: int = -1
    first_copied: int = 0
    writes: int = 0

    @property
    def next(self) -> int:
        """The offset from which to fetch."""
        return max(self.sent, self.start)

    @property
    def is_working(self) -> bool:
        """Whether something was copied, or there is nothing to copy."""
        return self.has_fetched and (self.copied > self.first_copied or self.copied >= self.stable)

    @property
    def is_unchecked(self) -> bool:
        """Whether the partition has a mark, or is about to get one."""
        return (
            self.owes_mark
            or decode(self.stored_code).is_marked
            or decode(self.durable_code).is_marked
        )

    @property
    def can_be_checked(self) -> bool:
        """Whether the keys must be checked, and all the holes in question have been copied."""
        is_due = decode(self.stored_code).is_marked and self.checked != self.stored_code
        return is_due and self.copied >= self.marked_end


class Pipeline:
    """Copies the partitions that were added to it.

    Args:
        tasks: Owns the tasks that fetch and write.
        on_leave: Is told of a partition that has left, with the error if there was one.
        warn: Is told of a partition that makes no progress.
    """

    def __init__(
        self,
        link: Link,
        tasks: asyncio.TaskGroup,
        on_leave: Callable[[Position, WoodpeckerError | None], None],
        warn: Callable[[str], None],
    ) -> None:
        self.copied_bytes = 0
        self._link = link
        self._tasks = tasks
        self._on_leave = on_leave
        self._warn = warn
        self._waits_ms: dict[int, int] = {}
        # The partitions of each leader, in the order in which they take turns.
        self._led: dict[int, dict[Position, None]] = {}
        self._fetching: set[Position] = set()
        self._writing_bytes = 0
        self._has_written = asyncio.Event()

    def __contains__(self, position: Position) -> bool:
        """Return whether a partition is being copied, or still has a request under way."""
        return self._is_active(position) or position in self._fetching or position.writes > 0

    def is_leaving(self, position: Position) -> bool:
        """Return whether a partition was removed, but cannot be added again yet."""
        return position in self and not self._is_active(position)

    def add(self, position: Position, found: Compared) -> None:
        """Copy a partition from where the comparison has found its end."""
        state, offsets, leader = found.state, found.offsets, found.there.leader
        position.there, position.leader_epoch = found.there, state.leader_epoch
        if state.complete_ms != position.stored_code:
            position.marked_end = offsets.stable
        position.stored_code = position.durable_code = min(state.complete_ms, self._now_ms())
        position.freshness = resumed_freshness(
            position.freshness, position.sent, state.end, position.stored_code
        )
        position.sent, position.copied, position.sent_start = state.end, state.end, state.start
        position.start, position.stable, position.end = offsets.start, offsets.stable, offsets.end
        if position.first_end < 0:
            position.first_end, position.first_copied = offsets.end, state.end
        if leader not in self._led:
            self._led[leader] = {}
            self._tasks.create_task(self._follow(leader), name=f"mirror broker {leader}")
        self._led[leader][position] = None

    def remove(self, position: Position) -> None:
        """Stop fetching a partition. A broker's task ends with its last one."""
        self._led.get(position.there.leader, {}).pop(position, None)

    def _is_active(self, position: Position) -> bool:
        return position in self._led.get(position.there.leader, ())

    def _leave(self, position: Position, error: WoodpeckerError | None) -> None:
        self.remove(position)
        self._on_leave(position, error)

    def _now_ms(self) -> int:
        return self._link.runtime.now_us() // 1000

    async def _follow(self, leader: int) -> None:
        while positions := list(self._led[leader]):
            if self._writing_bytes >= WINDOW_BYTES:
                self._has_written.clear()
                await self._has_written.wait()
                continue
            self._fetching.update(positions)
            try:
                with contained():
                    await self._fetch(leader, positions)
            except WoodpeckerError as error:
                # The failure of a whole request is no reason to stop any of its topics.
                for position in positions:
                    self._leave(position, Unavailable(str(error)))
            self._fetching.difference_update(positions)
        del self._led[leader]

    async def _fetch(self, leader: int, positions: Sequence[Position]) -> None:
        source, asked_ms = self._link.source, self._now_ms()
        max_bytes = min(FETCH_BYTES, ALL_FETCHES_BYTES // len(self._led))
        offsets = {fetched.there: fetched.next for fetched in positions}
        wait_ms = self._waits_ms.get(leader, FETCH_WAIT_MS)
        answers = await source.fetch(offsets, max_bytes, wait_ms=wait_ms)
        served = [
            fetched
            for fetched in positions
            if fetched.there in answers and any(answers[fetched.there].records)
        ]
        # A Fetch names its topics, so it could have read a new topic that has the same name.
        ids = (
            await source.ids_at(leader, sorted({fetched.there.topic for fetched in served}))
            if served
            else {}
        )
        for position in served:
            if identity_problem(position.topic_id, ids.get(position.there.topic)):
                self._leave(position, None)
        ranges = {}
        for position in positions:
            if position.there in answers and self._is_active(position):
                try:
                    with contained():
                        if copied := self._advance(position, answers[position.there], asked_ms):
                            ranges[position] = copied
                except WoodpeckerError as error:
                    self._leave(position, error)
        self._notice_stall(leader, positions, offsets)
        if ranges:
            self._send(leader, ranges)
        else:
            await self._link.runtime.sleep_ms(EMPTY_PAUSE_MS)

    def _notice_stall(
        self, leader: int, positions: Sequence[Position], offsets: Mapping[SourcePartition, int]
    ) -> None:
        """Adjust the wait after a Fetch from these offsets, and warn of a partition that is stuck."""
        behind = [position for position in positions if offsets[position.there] < position.stable]
        if all(position.next >= position.stable for position in behind):
            self._waits_ms.pop(leader, None)
            return
        # Only the first partition that has more is sure to be served, whatever its batch's size.
        topics = dict.fromkeys(partition.topic for partition in offsets)
        ranks = {topic: rank for rank, topic in enumerate(topics)}
        first = min(behind, key=lambda position: ranks[position.there.topic])
        if first.next > offsets[first.there] or not self._is_active(first):
            return
        self._waits_ms[leader] = longer_wait(self._waits_ms.get(leader, FETCH_WAIT_MS))
        self._take_turns(leader, [first])
        first.stalled_ms = first.stalled_ms or self._now_ms()
        if self._now_ms() - first.stalled_ms >= STALLED_MS:
            self._warn(
                f"{first.there} makes no progress: the source returns nothing at offset {first.next}, "
                f"although it has more; check the log of broker {leader}, its tiered storage, "
                "and whether a quota on the source limits reading this topic"
            )

    def _advance(
        self, position: Position, answer: FetchPartitionResponse, asked_ms: int
    ) -> CopiedRange | None:
        """Move a position past a response, and return what there is to write."""
        assert position.freshness is not None
        if answer.error_code:
            raise error_of(answer.error_code, f"return the messages of {position.there.topic}")
        # A response that is already full may say nothing about the remaining partitions.
        if answer.high_watermark < 0:
            return None
        picked = pick_committed(b"".join(answer.records), position.next, aborts_in(answer))
        needs_mark = position.owes_mark
        if position.sent <= position.start:
            # An empty copy holds no value that a tombstone could delete.
            position.freshness = position.freshness._replace(began_ms=asked_ms)
        elif picked.has_holes and not position.allows_gaps:
            if position.watch.may_hide_tombstone(position.freshness, self._now_ms()):
                needs_mark = True
            else:
                position.hole_ms = self._now_ms()
        position.has_fetched = True
        if picked.end > position.next:
            position.stalled_ms = 0
            # The marker with which a Woodpecker closes a gap has no epoch.
            is_known = picked.leader_epoch >= 0
            position.leader_epoch = picked.leader_epoch if is_known else position.there.leader_epoch
        position.stable, position.end = answer.last_stable_offset, answer.high_watermark
        position.freshness = position.freshness.after_fetch(picked.end, position.stable, asked_ms)
        position.start = max(position.start, min(answer.log_start_offset, picked.end))
        is_idle = picked.end == position.sent and position.start <= position.sent_start
        if needs_mark:
            position.marked_end = max(position.stable, picked.end)
            value = mark_for(position.marked_end)
        else:
            value = value_to_store(
                position.stored_code,
                position.freshness.complete_ms,
                position.checked,
                is_idle=is_idle,
            ) or (BEGUN if must_mark_as_seen(picked.end, position.stored_code) else 0)
        if is_idle and not value:
            return None
        position.stored_code = value or position.stored_code
        copied = CopiedRange(
            vcid=position.here.vcid,
            expected_end=position.sent,
            end=picked.end,
            batches=picked.batches,
            start=position.start,
            leader_epoch=position.leader_epoch,
            complete_ms=value,
        )
        position.sent, position.sent_start = picked.end, position.start
        return copied

    def _take_turns(self, leader: int, served: Collection[Position]) -> None:
        # Topics take turns as well, because a request lists the partitions of each one together.
        topics = {position.there.topic for position in served}
        self._led[leader] = dict.fromkeys(
            sorted(
                self._led[leader],
                key=lambda position: (position.there.topic in topics, position in served),
            )
        )

    def _send(self, leader: int, ranges: dict[Position, CopiedRange]) -> None:
        self._take_turns(leader, ranges)
        for position in ranges:
            position.writes += 1
        weight = max(sum(map(_size_of, ranges.values())), WINDOW_BYTES // WINDOW_WRITES)
        self._writing_bytes += weight
        self._tasks.create_task(self._write(ranges, weight), name="mirror write")

    async def _write(self, ranges: dict[Position, CopiedRange], weight: int) -> None:
        try:
            await self._append(ranges)
        finally:
            for position in ranges:
                position.writes -= 1
            self._writing_bytes -= weight
            self._has_written.set()

    async def _append(self, ranges: dict[Position, CopiedRange]) -> None:
        try:
            with contained():
                states = await self._link.mirrors.append(
                    [(due.here, ranges[due]) for due in ranges]
                )
        except WoodpeckerError as error:
            if len(ranges) == 1 or isinstance(error, TRANSIENT):
                for position in ranges:
                    self._leave(position, error)
            else:
                # One damaged batch fails the whole call, and must not stop the other topics.
                for position, copied in ranges.items():
                    await self._append({position: copied})
        else:
            for (position, copied), state in zip(ranges.items(), states, strict=True):
                self._on_written(position, copied, state)

    def _on_written(
        self, position: Position, copied: CopiedRange, state: MirroredPartition
    ) -> None:
        if state.refusal is None:
            if copied.end >= position.copied:
                position.copied, position.durable_code = copied.end, state.complete_ms
            position.owes_mark &= not decode(copied.complete_ms).is_marked
            self.copied_bytes += _size_of(copied)
        elif state.refusal.kind in OVERTAKEN:
            self._leave(position, None)
        else:
            error = as_error(state.refusal, f"write to {position.there.topic}")
            is_final = isinstance(error, InvalidRequest | Corrupt)
            self._leave(position, error if is_final else Unavailable(str(error)))


def _size_of(copied: CopiedRange) -> int:
    return sum(map(len, copied.batches))
