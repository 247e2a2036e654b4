"""Serves a channel as a Kafka partition. Implements ``kafka.ports.Partition``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from itertools import repeat
from typing import TypeVar

from woodpecker.codec.kafka_records import read_head, unpack
from woodpecker.errors import Corrupt, OutOfRange, WoodpeckerError
from woodpecker.kafka.backend.appender import BatchAppender
from woodpecker.kafka.backend.archive_fetcher import ArchiveFetcher
from woodpecker.kafka.backend.fetcher import BatchFetcher, Found
from woodpecker.kafka.backend.log_state import LogState
from woodpecker.kafka.backend.offset_locator import OffsetLocator
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.backend.views import PartitionView
from woodpecker.kafka.catch_up import CatchUpPace
from woodpecker.kafka.ports import (
    BatchRules,
    Connection,
    Fetched,
    KafkaRefusal,
    NewBatch,
    Outcome,
    StoredBatch,
    TimedOffset,
)
from woodpecker.kafka.topic_settings import batch_rules
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.batch_meta import Cut
from woodpecker.streaming.core.isolation import last_stable
from woodpecker.streaming.core.marks import Place
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.topic_attributes import LONG_MAX, active_settings, is_compact_only
from woodpecker.streaming.node.leader import PchannelLeader

UNBOUNDED_MS = float("inf")
TRIES = 3  # of a request under which the log is trimmed

T = TypeVar("T")


class LedPartition:
    """Writes and reads one channel as a partition, during one term and on one event loop.

    Args:
        epoch_base: Is added to the term, so that the leader epoch of a partition never falls, even
            if its topic is deleted and recreated.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        vcid: int,
        appender: BatchAppender,
        log: LogState,
        epoch_base: int,
    ) -> None:
        self.vcid = vcid
        self.log = log
        self.leader_epoch = epoch_base + leader.term
        self.rules = BatchRules()
        self._leader = leader
        self._view = PartitionView(leader, vcid)
        self._appender = appender
        self._fetcher = BatchFetcher(leader, self._view, epoch_base)
        self._archived = ArchiveFetcher(leader, vcid, epoch_base)
        self._locator = OffsetLocator(leader, vcid, self._fetcher, log)
        self._configured = -1

    @property
    def is_configured(self) -> bool:
        """Whether it has the topic's settings, and no change was announced since they were read."""
        return self._configured == self._leader.reconfigured.get(self.vcid, 0)

    def configure(self, topic: VchannelRecord, announced: int) -> None:
        """Apply topic settings that were read after ``announced`` changes had been announced."""
        if announced >= self._configured:
            self._configured = announced
            self.rules = batch_rules(active_settings(topic.attributes))
            self._locator.ignores_age = is_compact_only(topic.attributes)

    @property
    def end(self) -> int:
        """The high watermark, without a proof of ownership."""
        return self._view.end

    def produce(self, batch: NewBatch, connection: Connection) -> Outcome:
        """Append a batch. The outcome is its base offset, once it is durable."""
        # An append time is this node's own, but its wall clock may be ahead of its ticks.
        ahead_max_ms = LONG_MAX if self.rules.has_append_time else self.rules.after_max_ms
        return self._appender.put(self.vcid, batch, connection, ahead_max_ms)

    def end_of_epoch(self, leader_epoch: int) -> int | None:
        """Return the offset at which a restore or a loss has cut off an epoch, or None [C131]."""
        term = self._leader.term - (self.leader_epoch - leader_epoch)
        return self._leader.history.end_of_term(term, self.vcid) if leader_epoch >= 0 else None

    @property
    def is_stalled(self) -> bool:
        """Whether the log is so far behind that no more batches should be produced for now."""
        return self._appender.is_stalled

    def throttle_ms(self) -> int:
        """Return how long the next batch must wait because of quotas."""
        # A batch is charged to its quotas only when it is written.
        self._appender.write_gathered()
        return self._leader.context.quotas.throttle_ms(self._leader.sequencer.fold, self.vcid)

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_more`` when the partition has changed or the leader's term has ended."""
        return self._view.watch(on_more)

    def close(self) -> None:
        """Wake all waiting fetches, because the term has ended or the channel was deleted."""
        self._view.close()

    async def fetch(
        self, offset: int, max_bytes: int, wait_ms: int, pace: CatchUpPace | None = None,
        *, committed: bool = False,
    ) -> Fetched:  # fmt: skip
        """Return batches, starting with the first at or after ``offset``. Raises: KafkaRefusal."""
        return await self._as_leader(
            lambda: self._fetch(offset, max_bytes, wait_ms, pace, committed=committed)
        )

    async def _fetch(
        self, offset: int, max_bytes: int, wait_ms: int, pace: CatchUpPace | None,
        *, committed: bool,
    ) -> Fetched:  # fmt: skip
        start = await self._locator.start(offset)
        if not start <= offset <= self._view.end:
            await self._prove()
            if not start <= offset <= self._view.end:
                text = f"offset {offset} is not in {start} to {self._view.end}"
                raise KafkaRefusal(Error.OFFSET_OUT_OF_RANGE, text)
        found = Found(next=offset, max_bytes=max_bytes, is_committed=committed)
        if committed:
            found.end = self._stable(start)
        needs_log = offset >= self._archived.end or await self._from_archive(found, pace)
        if needs_log and not await self._fetcher.at_tail(found) and not found.batches:
            await self._from_log(found, self._leader.runtime.monotonic_ms() + wait_ms, pace)
        self._leader.counts.delivered(self.vcid, sum(batch.count for batch in found.batches))
        found.finish()
        if not found.batches:
            self._leader.check_ownership_if_stale()
        first_open = self._first_open(start)
        return Fetched(
            batches=found.batches, start=start, end=self._view.end, first_open=first_open
        )

    def _first_open(self, start: int) -> int | None:
        """Return the last stable offset if a transaction is open, and None otherwise."""
        oldest = self._leader.isolation.oldest_open(self.vcid)
        if oldest is None:
            return None
        return last_stable(oldest.offset, start=start, end=self._view.end)

    def _stable(self, start: int) -> int:
        first_open = self._first_open(start)
        return self._view.end if first_open is None else first_open

    async def _from_archive(self, found: Found, pace: CatchUpPace | None) -> bool:
        """Add batches from the slices, and return whether there was only a gap up to their end."""
        waits = pace is None or pace.may_wait_for_slice(self._leader.runtime.monotonic_ms())
        return await self._archived.fill(found, waits=waits) and not found.batches

    async def _from_log(self, found: Found, until_ms: float, pace: CatchUpPace | None) -> None:
        place = await self._locator.of_offset(found.next)
        place = max(place, self._view.place_of(found.next))
        leader, seq = self._leader, place[0]
        is_cold = leader.tail.attach(seq) is None
        if pace and is_cold and not pace.may_read(leader.name, self.vcid, seq, leader.runs.span):
            return
        place = await self._fetcher.from_log(found, place, until_ms)
        self._view.remember(found.next, place)

    async def start_offset(self) -> int:
        """Return the first retained offset. Raises: KafkaRefusal."""
        return await self._as_leader(self._locator.start)

    async def end_offset(self, *, committed: bool = False) -> int:
        """Return the high watermark or the last stable offset, after a proof of ownership [C30].

        Raises: KafkaRefusal.
        """
        self._check()
        end = self._view.end
        if committed and self._first_open(0) is not None:
            end = self._stable(await self.start_offset())
        await self._prove()
        return end

    async def find_time(self, time_ms: int, *, committed: bool = False) -> TimedOffset | None:
        """Return the first record with that create time or a later one. Raises: KafkaRefusal."""
        return await self._as_leader(lambda: self._find_time(time_ms, committed=committed))

    async def delete_records(self, before: int) -> int:
        """Hide the records below ``before`` and return the new log start. Raises: KafkaRefusal."""
        return await self._as_leader(lambda: self._delete_records(before))

    # --- internals ---

    async def _as_leader(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run ``work`` if this node still leads, and translate its errors into KafkaRefusal.

        If the log is trimmed under it, it is run again, because the archive may have it all [C57].
        """
        self._check()
        try:
            for _ in range(TRIES - 1):
                try:
                    return await work()
                except OutOfRange as error:
                    self._leader.trimmed(-1, error)
            return await work()
        except OutOfRange as error:
            raise refused(self._leader.trimmed(-1, error)) from error
        except refusals.Refused as error:
            raise refused(error.refusal) from error
        except WoodpeckerError as error:
            raise refused_by(error) from error

    async def _find_time(self, time_ms: int, *, committed: bool) -> TimedOffset | None:
        start = await self._locator.start()
        end = self._stable(start) if committed else self._view.end
        found = Found(next=start, max_bytes=1, end=end, is_committed=committed)
        place: Place | None = None
        while found.next < end:
            found.batches.clear()
            is_in_log = found.next >= self._archived.end
            if not is_in_log:
                await self._archived.fill(found, time_ms=time_ms)
                found.skip_to(await self._locator.start())
                place = None
            elif place is None:
                place = await self._locator.of_time(time_ms)
                continue
            else:
                place = await self._fetcher.from_log(found, place, UNBOUNDED_MS)
            for batch in found.batches:
                for delta, created_ms in _times_in(batch):
                    offset = batch.base_offset + delta
                    if created_ms >= time_ms and offset >= await self._locator.start(offset):
                        return TimedOffset(
                            offset=offset, time_ms=created_ms, leader_epoch=batch.leader_epoch
                        )
            if is_in_log and not found.batches:
                break
        # A newer leader may have such a record, so prove ownership before denying it [C7].
        await self._leader.prove()
        return None

    async def _delete_records(self, before: int) -> int:
        end = self._view.end
        await self._leader.prove()
        before = end if before == -1 else before
        if not 0 <= before <= end:
            raise KafkaRefusal(
                Error.OFFSET_OUT_OF_RANGE, f"offset {before} is beyond the end, {end}"
            )
        if before <= await self._locator.start():
            return await self._locator.start()
        seq = await self._locator.seq_of(before)
        meta = self._leader.sequencer.write_entry(Cut(before=seq, offset=before), vcid=self.vcid)
        await self._leader.written(meta)
        return await self._locator.start()

    def _check(self) -> None:
        if self._leader.refusal is not None:
            raise refused(self._leader.refusal)

    async def _prove(self) -> None:
        """Prove ownership. Raises: KafkaRefusal: NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE."""
        try:
            await self._leader.prove()
        except refusals.Refused as error:
            raise refused(error.refusal) from error


def _times_in(batch: StoredBatch) -> Iterable[tuple[int, int]]:
    """Return the offset delta and the time of each record."""
    try:
        return [(record.offset_delta, record.time_ms) for record in unpack(batch.data)]
    except Corrupt:
        # The producer sent a batch that cannot be unpacked. If all its records get the newest time,
        # a consumer that seeks by time may repeat some of them, but skips none.
        return zip(range(batch.count), repeat(read_head(batch.data).newest_ms))
