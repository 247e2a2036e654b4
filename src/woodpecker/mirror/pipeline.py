"""Moves record batches from the source's leaders to ours, in bounded memory.

One task fetches from each broker. It does not wait for a write before it fetches again, so the
latency of a distant bucket limits nothing until the window is full. After any error a partition
leaves the pipeline, and the copier adds it again when it has compared both sides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from woodpecker.errors import Conflict, Corrupt, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.kafka.wire.records_api import FetchPartitionResponse
from woodpecker.mirror.core.batches import pick_committed
from woodpecker.mirror.core.rules import (
    TOMBSTONES_LOST,
    Freshness,
    identity_problem,
    must_mark_as_seen,
    resumed_freshness,
)
from woodpecker.mirror.link import Compared, Link
from woodpecker.mirror.source import SourcePartition, error_of
from woodpecker.streaming.client.connection.failures import as_error
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.mirror import CopiedRange

# No Fetch begins while this much is being written. Encoding a request copies it several times.
WINDOW_BYTES = 24 << 20
WINDOW_WRITES = 64
FETCH_BYTES = 2 << 20
ALL_FETCHES_BYTES = 16 << 20
EMPTY_PAUSE_MS = 10
# These mean that another copier, a promotion or a deletion came first.
OVERTAKEN = (ErrorCode.CONDITION, ErrorCode.FENCED, ErrorCode.GONE)


@dataclass(slots=True, kw_only=True, eq=False)
class Position:
    """How far one partition has been copied.

    Attributes:
        stored_ms: The ``complete_ms`` that was last sent, or was found here.
        sent: The end of the last range that was sent, where the next one begins.
        copied: The end that is durable here.
        sent_start: The source's start as far as it has been passed on.
        start, stable, end: The source's offsets, when it was last asked.
        first_end: The source's end when it was first asked, or -1 before that.
        writes: The number of ranges that await their answer.
    """

    there: SourcePartition
    here: Channel
    topic_id: str
    tombstones_kept_ms: int | None = None
    allows_gaps: bool = False
    freshness: Freshness | None = None
    stored_ms: int = 0
    has_fetched: bool = False
    leader_epoch: int = -1
    sent: int = 0
    copied: int = 0
    sent_start: int = 0
    start: int = 0
    stable: int = 0
    end: int = 0
    first_end: int = -1
    writes: int = 0

    @property
    def next(self) -> int:
        """The offset from which to fetch."""
        return max(self.sent, self.start)


class Pipeline:
    """Copies the partitions that were added to it.

    Args:
        tasks: Owns the tasks that fetch and write.
        on_leave: Is told of a partition that has left, with the error if there was one.
    """

    def __init__(
        self,
        link: Link,
        tasks: asyncio.TaskGroup,
        on_leave: Callable[[Position, WoodpeckerError | None], None],
    ) -> None:
        self.copied_bytes = 0
        self._link = link
        self._tasks = tasks
        self._on_leave = on_leave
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
        position.stored_ms = min(state.complete_ms, self._now_ms())
        position.freshness = resumed_freshness(
            position.freshness, position.sent, state.end, position.stored_ms
        )
        position.sent, position.copied, position.sent_start = state.end, state.end, state.start
        position.start, position.stable, position.end = offsets.start, offsets.stable, offsets.end
        if position.first_end < 0:
            position.first_end = offsets.end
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
                await self._fetch(leader, positions)
            except WoodpeckerError as error:
                for position in positions:
                    self._leave(position, error)
            self._fetching.difference_update(positions)
        del self._led[leader]

    async def _fetch(self, leader: int, positions: Sequence[Position]) -> None:
        source, asked_ms = self._link.source, self._now_ms()
        max_bytes = min(FETCH_BYTES, ALL_FETCHES_BYTES // len(self._led))
        answers = await source.fetch({one.there: one.next for one in positions}, max_bytes)
        served = [
            one for one in positions if one.there in answers and any(answers[one.there].records)
        ]
        # A Fetch names its topics, so it could have read a new topic that has the same name.
        ids = (
            await source.ids_at(leader, sorted({one.there.topic for one in served}))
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
                    if copied := self._advance(position, answers[position.there], asked_ms):
                        ranges[position] = copied
                except WoodpeckerError as error:
                    self._leave(position, error)
        if ranges:
            self._send(leader, ranges)
        else:
            await self._link.runtime.sleep_ms(EMPTY_PAUSE_MS)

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
        aborts = [(one.first_offset, one.producer_id) for one in answer.aborted_transactions or ()]
        picked = pick_committed(b"".join(answer.records), position.next, aborts)
        kept_ms, was_empty = position.tombstones_kept_ms, position.sent <= position.start
        if was_empty:
            position.freshness = Freshness(asked_ms)
        elif (
            picked.has_holes
            and not position.allows_gaps
            and position.freshness.may_miss_tombstones(kept_ms, self._now_ms())
        ):
            raise Conflict(TOMBSTONES_LOST)
        position.has_fetched = True
        if picked.end > position.next:
            # The marker with which a Woodpecker closes a gap has no epoch.
            is_known = picked.leader_epoch >= 0
            position.leader_epoch = picked.leader_epoch if is_known else position.there.leader_epoch
        position.stable, position.end = answer.last_stable_offset, answer.high_watermark
        position.freshness = position.freshness.after_fetch(picked.end, position.stable, asked_ms)
        position.start = max(position.start, min(answer.log_start_offset, picked.end))
        is_idle = picked.end == position.sent and position.start <= position.sent_start
        stores_time = must_mark_as_seen(picked.end, position.stored_ms) or (
            picked.end > position.start
            and position.freshness.should_store(position.stored_ms, kept_ms, is_idle=is_idle)
        )
        if stores_time:
            position.stored_ms = position.freshness.complete_ms
        elif is_idle:
            return None
        copied = CopiedRange(
            vcid=position.here.vcid,
            expected_end=position.sent,
            end=picked.end,
            batches=picked.batches,
            start=position.start,
            leader_epoch=position.leader_epoch,
            complete_ms=position.stored_ms if stores_time else 0,
        )
        position.sent, position.sent_start = picked.end, position.start
        return copied

    def _send(self, leader: int, ranges: dict[Position, CopiedRange]) -> None:
        turns = self._led[leader]
        # Topics take turns as well, because a request lists the partitions of each one together.
        topics = {one.there.topic for one in ranges}
        self._led[leader] = dict.fromkeys(
            sorted(turns, key=lambda one: (one.there.topic in topics, one in ranges))
        )
        for position in ranges:
            position.writes += 1
        weight = max(sum(map(_size_of, ranges.values())), WINDOW_BYTES // WINDOW_WRITES)
        self._writing_bytes += weight
        self._tasks.create_task(self._write(ranges, weight), name="mirror write")

    async def _write(self, ranges: dict[Position, CopiedRange], weight: int) -> None:
        try:
            states = await self._link.mirrors.append([(one.here, ranges[one]) for one in ranges])
        except WoodpeckerError as error:
            for position in ranges:
                self._leave(position, error)
            return
        finally:
            for position in ranges:
                position.writes -= 1
            self._writing_bytes -= weight
            self._has_written.set()
        for position, state in zip(ranges, states, strict=True):
            if state.refusal is None:
                position.copied = max(position.copied, ranges[position].end)
                self.copied_bytes += _size_of(ranges[position])
            elif state.refusal.kind in OVERTAKEN:
                self._leave(position, None)
            else:
                error_here = as_error(state.refusal, f"write to {position.there.topic}")
                is_final = isinstance(error_here, InvalidRequest | Corrupt)
                self._leave(position, error_here if is_final else Unavailable(str(error_here)))


def _size_of(copied: CopiedRange) -> int:
    return sum(map(len, copied.batches))
