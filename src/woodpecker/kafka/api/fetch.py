"""Handles Fetch, which responds once there is enough data or the client's wait is over."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from woodpecker.codec.kafka_records import head_with
from woodpecker.kafka.api.login import open_partition
from woodpecker.kafka.api.refusals import fetch_error_of
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.ports import Fetched, Partition, Refused, StoredBatch
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import (
    FetchPartition,
    FetchPartitionResponse,
    FetchRequest,
    FetchResponse,
    FetchTopicResponse,
)
from woodpecker.kafka.wire.tables import Part
from woodpecker.streaming.core.access import Right

ANSWER_MAX_BYTES = 50 << 20
WAIT_MAX_MS = 60_000
FETCH_WAIT_MS = 100  # the least time allowed to search the log for older data
_PATCHED = 16


@dataclass(slots=True)
class _Asked:
    """Tracks one partition of a request. ``is_due`` means that it may have unseen records."""

    topic: str
    asked: FetchPartition
    partition: Partition | None = None
    found: Fetched | None = None
    error: Error = Error.NONE
    size: int = 0
    is_due: bool = True


async def fetch(context: RequestContext, request: FetchRequest) -> FetchResponse:
    """Return whole batches from the requested partitions, in the order of the request.

    Fetch sessions are not supported, which the response says with session id 0.
    """
    asked = [_Asked(topic.topic, one) for topic in request.topics for one in topic.partitions]
    look = _FetchPoll(context, request, asked)
    try:
        await look.run()
    finally:
        look.stop()
    topics: dict[str, list[FetchPartitionResponse]] = {}
    for one in asked:
        topics.setdefault(one.topic, []).append(_response(one))
    return FetchResponse(
        responses=[
            FetchTopicResponse(topic=name, partitions=partitions)
            for name, partitions in topics.items()
        ]
    )


class _FetchPoll:
    """Polls the partitions of a Fetch until it has enough data, an error, or no time left."""

    def __init__(self, context: RequestContext, request: FetchRequest, asked: list[_Asked]) -> None:
        self._context = context
        self._asked = asked
        self._max_bytes = min(request.max_bytes, ANSWER_MAX_BYTES)
        self._min_bytes = min(request.min_bytes, self._max_bytes)
        now = context.runtime.monotonic_ms()
        self._deadline = now + min(max(request.max_wait_ms, 0), WAIT_MAX_MS)
        self._size = 0  # bytes found in all partitions
        self._more = asyncio.Event()
        self._watches: list[Callable[[], None]] = []

    async def run(self) -> None:
        """Read each partition, then read again those that get new records during the wait."""
        while True:
            self._more.clear()
            for one in self._asked:
                if one.is_due:
                    one.is_due = False
                    await self._look_at(one)
            left_ms = self._deadline - self._context.runtime.monotonic_ms()
            if self._is_enough() or left_ms <= 0:
                return
            self._watch()
            if not await self._wait(left_ms):
                return

    def stop(self) -> None:
        """Stop watching the partitions."""
        for unwatch in self._watches:
            unwatch()

    def _is_enough(self) -> bool:
        return self._size >= self._min_bytes or any(
            one.error or _has_more(one) for one in self._asked
        )

    async def _look_at(self, one: _Asked) -> None:
        others = self._size - one.size
        room = self._max_bytes - others
        if room <= 0:
            return
        left_ms = max(self._deadline - self._context.runtime.monotonic_ms(), FETCH_WAIT_MS)
        try:
            if one.partition is None:
                one.partition = await open_partition(
                    self._context, Right.READ, one.topic, one.asked.partition
                )
            one.error = _epoch_error(one)
            if one.error:
                return
            size = min(one.asked.partition_max_bytes, room)
            one.found = await one.partition.fetch(one.asked.fetch_offset, size, int(left_ms))
        except Refused as error:
            one.error = fetch_error_of(error)
            self._context.warn(one.topic, one.error, error.message)
            return
        one.size = sum(len(batch.data) for batch in one.found.batches)
        if one.size > room and others:
            # Only the first batch of a response may exceed the size limit.
            one.found, one.size = _without_batches(one.found), 0
        self._size = others + one.size

    def _watch(self) -> None:
        if self._watches:
            return
        for one in self._asked:
            if one.partition is not None:
                self._watches.append(one.partition.watch(self._notifier_for(one)))
        # Records that arrived between the read and the watch triggered no notification.
        for one in self._asked:
            if one.partition and one.found and one.partition.end > one.found.end:
                self._notifier_for(one)()

    def _notifier_for(self, one: _Asked) -> Callable[[], None]:
        def ring() -> None:
            one.is_due = True
            self._more.set()

        return ring

    async def _wait(self, left_ms: float) -> bool:
        try:
            async with asyncio.timeout(left_ms / 1000):
                await self._more.wait()
        except TimeoutError:
            return False
        return True


def _has_more(one: _Asked) -> bool:
    """Return whether the partition has a backlog beyond what was found, so waiting is useless."""
    if one.found is None:
        return False
    reached = one.asked.fetch_offset
    if one.found.batches:
        last = one.found.batches[-1]
        reached = last.base_offset + last.count
    return reached < one.found.end


def _epoch_error(one: _Asked) -> Error:
    """Compare the client's leader epoch with ours. An error makes it refresh its metadata."""
    assert one.partition is not None
    epoch = one.asked.current_leader_epoch
    if epoch in (-1, one.partition.leader_epoch):
        return Error.NONE
    is_old = epoch < one.partition.leader_epoch
    return Error.FENCED_LEADER_EPOCH if is_old else Error.UNKNOWN_LEADER_EPOCH


def _without_batches(found: Fetched) -> Fetched:
    return Fetched(batches=(), start=found.start, end=found.end)


def _response(one: _Asked) -> FetchPartitionResponse:
    if one.error:
        return FetchPartitionResponse(partition_index=one.asked.partition, error_code=one.error)
    if one.found is None:  # the response had no room left for this partition
        end = -1 if one.partition is None else one.partition.end
        return FetchPartitionResponse(
            partition_index=one.asked.partition, high_watermark=end, last_stable_offset=end
        )
    parts: list[Part] = []
    for batch in one.found.batches:
        parts += _parts_of(batch)
    return FetchPartitionResponse(
        partition_index=one.asked.partition,
        high_watermark=one.found.end,
        last_stable_offset=one.found.end,
        log_start_offset=one.found.start,
        records=parts,
    )


def _parts_of(batch: StoredBatch) -> tuple[Part, Part]:
    head = head_with(batch.base_offset, batch.leader_epoch, batch.data)
    return head, memoryview(batch.data)[_PATCHED:]
