"""Serves a channel as a Kafka partition."""

import logging
from collections.abc import Awaitable, Callable, Generator
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt, OutOfRange, WoodpeckerError
from woodpecker.kafka.backend.appender import BatchAppender, Sent
from woodpecker.kafka.backend.catch_up import CatchUpPace
from woodpecker.kafka.backend.fetcher import BatchFetcher, Found
from woodpecker.kafka.backend.log_state import LogState
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.backend.views import PartitionView
from woodpecker.kafka.batches import (
    BatchOutcome,
    BatchRules,
    Connection,
    Fetched,
    NewBatch,
    StoredBatch,
)
from woodpecker.kafka.topics.topic_settings import batch_rules
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.auth.read_rates import Rates
from woodpecker.streaming.codec.kafka_records import BatchHead, OpenBatch, read_head, valid_time
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs
from woodpecker.streaming.core.channels.topic_attributes import (
    LONG_MAX,
    active_settings,
    is_only_compacted,
)
from woodpecker.streaming.core.offsets import newest_of
from woodpecker.streaming.core.read.isolation import last_stable
from woodpecker.streaming.core.removal import Removal
from woodpecker.streaming.core.write.rates import Mode
from woodpecker.streaming.node.holders import check_holds
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.quotas import Accounts
from woodpecker.streaming.node.read.moving_starts import apply_age, delete_below, exact_start
from woodpecker.streaming.node.read.offset_reader import NumberedBatch, OffsetReader
from woodpecker.streaming.requests import Channel

# A Fetch applies the retention age only this long after it was last applied. Otherwise the start
# that a consumer has just been told could expire through its own first Fetch.
AGE_PAUSE_MS = 10_000.0
TRIES = 3  # of a request under which the log is trimmed
_REJECT = Mode.REJECT


_log = logging.getLogger("woodpecker.kafka")


@dataclass(frozen=True, slots=True, kw_only=True)
class TimedOffset:
    """Identifies a record that was found by its timestamp."""

    offset: int
    time_ms: int
    leader_epoch: int


class LedPartition:
    """Writes and reads one channel as a partition, during one term and on one event loop.

    Requests can raise KafkaRefusal with NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE or
    UNKNOWN_TOPIC_OR_PARTITION.

    Attributes:
        log: The log that holds this partition.
        start: The durable log start offset, which may be too low after a trim of the log.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        vcid: int,
        appender: BatchAppender,
        log: LogState,
        epochs: LeaderEpochs,
        default_max_bytes: int,
    ) -> None:
        self.vcid = vcid
        self.log = log
        self.rules = BatchRules()
        self._ahead_max_ms = self.rules.after_max_ms
        self._default_max_bytes = default_max_bytes
        self._leader = leader
        self._sequenced = leader.sequenced
        self._quotas = leader.context.quotas
        self.accounts: Accounts = ()
        self._view = PartitionView(leader, vcid)
        self._appender = appender
        self._age_due_ms = float("-inf")
        self._young = 0, 0, 0.0  # under this age, nothing from this offset on expires until then
        self._configured = -1
        self._is_only_compacted = False
        self.start = 0
        self.follow_start()
        self.set_epochs(epochs)

    def follow_start(self) -> None:
        """Update ``start``, which every Produce response reads."""
        if self._sequenced.has_partition(self.vcid):
            self.start = max(self.start, self._leader.starts.durable(self.vcid).offset)

    def set_epochs(self, epochs: LeaderEpochs) -> None:
        """Set how terms become leader epochs."""
        self.epochs, self.leader_epoch = epochs, epochs.of(self._leader.term)
        self._fetcher = BatchFetcher(self._leader, self._view, epochs)

    @property
    def is_current(self) -> bool:
        """Whether it is served here with the newest settings and quotas of its topic.

        That holds until the leader reports a change, or the rules of access change.
        """
        return (
            self._leader.refusal is None
            and self._sequenced.has_partition(self.vcid)
            and self.is_configured
            and self._quotas.knows(self.vcid, self.accounts)
        )

    @property
    def is_configured(self) -> bool:
        """Whether it has the topic's settings, and no change was announced since they were read."""
        return self._configured == self._leader.topic_settings.announced.get(self.vcid, 0)

    def configure(self, topic: Channel, announced: int) -> None:
        """Apply topic settings that were read after the announcement with this revision."""
        if announced >= self._configured:
            self._configured = announced
            self._is_only_compacted = is_only_compacted(topic.attributes)
            active = active_settings(topic.attributes)
            rules = self.rules = batch_rules(active, self._default_max_bytes)
            # An append time is this node's own, but its wall clock may be ahead of its ticks.
            self._ahead_max_ms = LONG_MAX if rules.has_append_time else rules.after_max_ms

    def find_quotas(self) -> None:
        """Apply the quotas on writing that are set now."""
        self.accounts = self._sequenced.quota_accounts(self.vcid)

    @property
    def end(self) -> int:
        """The high watermark without a proof of ownership, which is enough for lag and metrics."""
        return self._view.end

    def produce(self, batch: NewBatch, connection: Connection) -> BatchOutcome:
        """Append a batch. The outcome is its base offset, once the batch is durable.

        A duplicate gets the offset of the original [C4]. Batches are written in the order of the
        calls, and nothing is awaited before this returns. Each unresolved call holds its batch in
        memory, so the caller must limit them for each connection.

        Raises:
            KafkaRefusal: When the outcome is awaited, with OUT_OF_ORDER_SEQUENCE_NUMBER,
                INVALID_PRODUCER_EPOCH, INVALID_TIMESTAMP, MESSAGE_TOO_LARGE or REQUEST_TIMED_OUT.
        """
        size_bytes = len(batch.data)
        for account in self.accounts:
            account.spare_bytes -= size_bytes
        records = Records(
            count=batch.count, size_bytes=size_bytes, newest_ms=max(batch.newest_ms, -1),
            producer=batch.producer_id, epoch=batch.producer_epoch, sequence=batch.sequence,
        )  # fmt: skip
        sent = Sent(
            connection, vcid=self.vcid, batch=batch, records=records,
            ahead_max_ms=self._ahead_max_ms, accounts=self.accounts,
        )  # fmt: skip
        if batch.is_checked:
            sent.checked = batch.producer_epoch, batch.sequence
        self._appender.put(sent)
        return sent

    def check_order(self, head: BatchHead, connection: Connection) -> None:
        """Refuse a batch now if ``produce`` would, because it may overtake an older one [C770].

        Raises:
            KafkaRefusal: LEADER_NOT_AVAILABLE. The retry of the producer's oldest batch passes.
        """
        records = Records(
            count=head.count, size_bytes=0, newest_ms=-1,
            producer=head.producer_id, epoch=head.producer_epoch, sequence=head.sequence,
        )  # fmt: skip
        self._appender.check_order(self.vcid, records, connection)

    @property
    def restored_end(self) -> int:
        """The end of the messages that were restored into it from a deleted topic, or 0 [C773]."""
        return self._leader.history.restored_end(self.vcid)

    def end_of_epoch(self, leader_epoch: int) -> int | None:
        """Return the offset at which a restore or a loss has cut off an epoch, or None [C131]."""
        term = leader_epoch - self.epochs.base
        return self._leader.history.end_of_term(term, self.vcid) if leader_epoch >= 0 else None

    @property
    def is_stalled(self) -> bool:
        """Whether the log is so far behind that the caller should keep further batches for now.

        ``produce`` would accept them, but could not drop them when their client gives up.
        """
        return self._leader.rate.mode is _REJECT and self._leader.refusal is None

    def is_over_quota(self) -> bool:
        """Return whether the next batch may have to wait because of the quotas in ``accounts``.

        ``produce`` refuses nothing for a rate, because some producers would retry out of order.
        """
        for account in self.accounts:
            if account.spare_bytes <= 0:
                # A batch is charged to its quotas only when it is written.
                self._appender.write_gathered()
                return self._quotas.is_exceeded(self.accounts)
        return False

    def read_rates(self) -> Rates:
        """Return the quotas on reading that apply now. ``fetch`` leaves them to its caller."""
        rates = self._leader.read_rates(self.vcid)
        # A deleted partition must get its error at once.
        return rates if rates and self._sequenced.has_partition(self.vcid) else ()

    def peek(self) -> Fetched:
        """Return the partition's offsets without batches. The start may be too low after a trim."""
        start = self._leader.starts.durable(self.vcid).offset
        first_open = self._first_open(start)
        return Fetched(batches=(), start=start, end=self._view.end, first_open=first_open)

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_more`` when there is more to fetch, and return a function that stops the calls.

        It is also called after a deletion, a change of retention, and the end of the leader's term.
        """
        return self._view.watch(on_more)

    def close(self) -> None:
        """Wake all waiting fetches, because the term has ended or the channel was deleted."""
        self._view.close()

    def is_near_end(self, offset: int, most_bytes: int) -> bool:
        """Return whether all batches from ``offset`` on are in memory, and no larger than this."""
        return self._fetcher.is_near_end(offset, most_bytes)

    def fetch_newest(self, offset: int, *, committed: bool) -> Fetched | None:
        """Return what ``fetch`` would at half its cost, or None unless that is just the last batch."""
        leader, vcid = self._leader, self.vcid
        batch = self._fetcher.newest(offset, committed=committed)
        if batch is None or leader.refusal is not None or not self._sequenced.has_partition(vcid):
            return None
        if leader.isolation.oldest_open(vcid) is not None or self._may_have_expired(offset):
            return None
        if (start := leader.starts.settled(vcid)) is None or offset < start.offset:
            return None
        return Fetched(batches=[batch], start=start.offset, end=offset + batch.count)

    async def fetch(
        self, offset: int, max_bytes: int, wait_ms: int, pace: CatchUpPace | None = None,
        *, committed: bool = False,
    ) -> Fetched:  # fmt: skip
        """Return up to ``max_bytes`` of batches, starting with the one that holds ``offset``.

        The first batch is returned even if it is larger. At the end of the partition the result is
        empty and comes at once. ``wait_ms`` only limits the search for older data in the log. If it
        runs out, the result is empty and the next fetch resumes the search. The result is also
        empty if ``pace`` lets the client's other partitions catch up first. With ``committed`` it
        ends at the last stable offset and leaves out aborted batches.

        Raises:
            KafkaRefusal: OFFSET_OUT_OF_RANGE or CORRUPT_MESSAGE.
        """
        return await self._as_leader(
            partial(self._fetch, offset, max_bytes, wait_ms, pace, committed=committed)
        )

    async def _fetch(
        self, offset: int, max_bytes: int, wait_ms: int, pace: CatchUpPace | None,
        *, committed: bool,
    ) -> Fetched:  # fmt: skip
        leader, view = self._leader, self._view
        if self._may_have_expired(offset):
            await self._apply_age()
        known = leader.starts.settled(self.vcid) or await exact_start(leader, self.vcid, offset)
        start, end = known.offset, view.end
        if not start <= offset <= end:
            await self._prove()
            if not start <= offset <= (end := view.end):
                text = f"offset {offset} is not in {start} to {end}"
                raise KafkaRefusal(Error.OFFSET_OUT_OF_RANGE, text)
        if committed and (first_open := self._first_open(start)) is not None:
            end = first_open
        found = Found(next=offset, end=end, max_bytes=max_bytes, is_committed=committed)
        found.admit = pace.admit if pace else None
        if not await self._fetcher.at_tail(found) and not found.batches:
            await self._fetcher.catch_up(found, leader.runtime.monotonic_ms() + wait_ms, pace)
        if has_marker := found.is_in_gap:
            found.end_gap()
        elif not found.batches:
            leader.check_ownership_if_stale()
        return Fetched(
            batches=found.batches, start=start, end=view.end, first_open=self._first_open(start),
            has_marker=has_marker,
        )  # fmt: skip

    def count_delivered(self, messages: int, size_bytes: int) -> None:
        """Count in the metrics what was fetched and has then been sent to a consumer."""
        self._leader.counts.delivered(self.vcid, messages, size_bytes)

    def _first_open(self, start: int) -> int | None:
        """Return the last stable offset if a transaction is open, and None otherwise."""
        oldest = self._leader.isolation.oldest_open(self.vcid)
        if oldest is None:
            return None
        return last_stable(oldest.offset, start=start, end=self._view.end)

    def _stable(self, start: int) -> int:
        first_open = self._first_open(start)
        return self._view.end if first_open is None else first_open

    def _may_have_expired(self, offset: int) -> bool:
        age_s = self._sequenced.retention_age_s(self.vcid)
        if age_s is None or offset >= self._view.end:
            return False
        leader = self._leader
        now_ms, young = leader.runtime.monotonic_ms(), self._young
        if now_ms < self._age_due_ms or (
            age_s == young[0] and offset >= young[1] and now_ms < young[2]
        ):
            return False
        if (tick := leader.tail.tick_at(self.vcid, offset)) < 0:
            tick = self._sequenced.archived_tick(self.vcid, offset)
        left_ms = (tick - leader.sequencer.age_clock_us) / 1000 + age_s * 1000
        self._young = age_s, offset, now_ms + min(left_ms, AGE_PAUSE_MS)
        return left_ms < 0

    async def _apply_age(self) -> None:
        self._age_due_ms = self._leader.runtime.monotonic_ms() + AGE_PAUSE_MS
        await apply_age(self._leader, self.vcid)

    async def _start(self) -> int:
        await self._apply_age()
        return (await exact_start(self._leader, self.vcid)).offset

    async def start_offset(self) -> int:
        """Return the log start offset, which is the first offset that is retained."""
        return await self._as_leader(self._start)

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
        """Return the first retained record whose create time is ``time_ms`` or later.

        With ``committed``, only the records count that a fetch with ``committed`` returns.

        Raises:
            KafkaRefusal: CORRUPT_MESSAGE.
        """
        return await self._as_leader(lambda: self._find_time(time_ms, committed=committed))

    async def find_newest(self, *, committed: bool = False) -> TimedOffset | None:
        """Return the first retained record with the highest create time. See ``find_time``."""
        return await self._as_leader(lambda: self._find_newest(committed=committed))

    async def delete_records(self, before: int) -> int:
        """Hide all records below ``before`` and return the new log start offset.

        A value of -1 stands for the high watermark.

        Raises:
            KafkaRefusal: OFFSET_OUT_OF_RANGE.
        """
        return await self._as_leader(lambda: self._delete_records(before))

    # --- internals ---

    async def _as_leader[T](self, work: Callable[[], Awaitable[T]]) -> T:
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
        start = await self._start()
        end = self._stable(start) if committed else self._view.end
        found = await self._first_from(time_ms, start, end, committed=committed)
        if found is None:
            # A newer leader may have such a record, so prove ownership before denying it [C7].
            await self._leader.prove()
        return found

    async def _find_newest(self, *, committed: bool) -> TimedOffset | None:
        await self._leader.prove()
        start = await self._start()
        end = self._stable(start) if committed else self._view.end
        # The leader knows the highest time ever written, so the first probe usually hits. If that
        # record is deleted, aborted or not yet durable, a binary search finds the highest other one.
        low_ms, newest = 0, None
        probe_ms = high_ms = self._sequenced.newest_time_ms(self.vcid)
        while low_ms <= high_ms and start < end:
            found = await self._first_from(probe_ms, start, end, committed=committed)
            if found is None:
                high_ms = probe_ms - 1
            else:
                newest, low_ms, start = found, found.time_ms + 1, found.offset + 1
            probe_ms = (low_ms + high_ms) // 2
        return newest

    async def _first_from(
        self, time_ms: int, start: int, end: int, *, committed: bool
    ) -> TimedOffset | None:
        leader = self._leader
        reader = OffsetReader(leader, self.vcid, start, end, committed=committed)
        budget = WorkBudget(leader.context.scheduler)
        while reader.next < end:
            for numbered in await reader.read(time_ms=time_ms):
                if _newest_ms(numbered) < time_ms:
                    continue
                batch = await self._fetcher.stored(numbered)
                start = (await exact_start(leader, self.vcid, batch.base_offset)).offset
                if found := await budget.run(_first_in(batch, start, time_ms)):
                    return found
            await leader.runtime.sleep_ms(0)
        return None

    async def _delete_records(self, before: int) -> int:
        end = self._view.end
        await self._leader.prove()
        if refusal := self._sequenced.trim_refusal(self.vcid):
            await self._leader.settled()
            raise refused(refusal)
        if self._is_only_compacted:
            text = (
                "the topic's cleanup.policy lacks delete: add it, or use `woodpecker channel trim`"
            )
            raise KafkaRefusal(Error.POLICY_VIOLATION, text)
        before = end if before == -1 else before
        if not 0 <= before <= end:
            raise KafkaRefusal(
                Error.OFFSET_OUT_OF_RANGE, f"offset {before} is beyond the end, {end}"
            )
        check = partial(check_holds, self._leader, self.vcid, Removal.DELETE_RECORDS)
        try:
            return await delete_below(self._leader, self.vcid, before, check)
        except refusals.Refused as error:
            if error.refusal.kind is not refusals.ErrorCode.CONDITION:
                raise
            # The response has no room for a message.
            channel, text = self._sequenced.name_of(self.vcid), error.refusal.message
            _log.warning("DeleteRecords for %s is refused: %s", channel, text)
            raise KafkaRefusal(Error.POLICY_VIOLATION, text) from error

    def _check(self) -> None:
        if self._leader.refusal is not None:
            raise refused(self._leader.refusal)

    async def _prove(self) -> None:
        """Prove ownership. Raises: KafkaRefusal: NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE."""
        try:
            await self._leader.prove()
        except refusals.Refused as error:
            raise refused(error.refusal) from error


def _newest_ms(batch: NumberedBatch) -> int:
    source = batch.source
    return source.newest_ms if isinstance(source, Entry) else newest_of(source.meta)


def _first_in(
    batch: StoredBatch, start: int, time_ms: int
) -> Generator[int, None, TimedOffset | None]:
    """Find the first record from an offset on with a time or a later one. Yield each step's work."""
    base, epoch = batch.base_offset, batch.leader_epoch
    try:
        for part in OpenBatch(batch.data).scan():
            for index, created_ms in zip(part.indexes, part.times_ms, strict=True):
                if created_ms >= time_ms and base + index >= start:
                    found_ms = valid_time(created_ms)
                    return TimedOffset(offset=base + index, time_ms=found_ms, leader_epoch=epoch)
            yield part.work
    except Corrupt:
        # The producer sent a batch that cannot be unpacked. If all its records get the newest time,
        # a consumer that seeks by time may repeat some of them, but skips none.
        newest_ms = read_head(batch.data).newest_ms
        if newest_ms >= time_ms and start < base + batch.count:
            return TimedOffset(offset=max(base, start), time_ms=newest_ms, leader_epoch=epoch)
    return None
