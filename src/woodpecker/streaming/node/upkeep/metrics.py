"""The metrics of one pchannel leader."""

import logging
from collections import Counter as Tally
from collections import defaultdict
from collections.abc import Iterable, Mapping

from msgspec import Struct

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt
from woodpecker.observability.base import SILENT, Observer
from woodpecker.observability.names import Counter, Event, Gauge, Histogram
from woodpecker.observability.refusals import Seldom
from woodpecker.observability.series import binder_of
from woodpecker.streaming.core.batch_meta import BatchMeta, Data, Records
from woodpecker.streaming.core.cluster.traffic import LOOKUP_US, RECORD_US, LogTraffic, report
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import TABLE_FULL, Refusal
from woodpecker.streaming.core.write.rates import Mode, RateState
from woodpecker.streaming.core.write.ticks import Ticks
from woodpecker.streaming.frames import DiskStatus
from woodpecker.streaming.node.archive.figures import ArchiveFigures

QUEUE_STATES = ("waiting", "running", "delayed", "rejected", "dead")
_MODES = {Mode.NORMAL: 0, Mode.SLOWDOWN: 1, Mode.REJECT: 2}

_log = logging.getLogger("woodpecker.streaming")


class Traffic(Struct, gc=False):
    """What was written to one channel and delivered from it."""

    messages: int = 0
    size_bytes: int = 0
    delivered: int = 0
    delivered_bytes: int = 0
    batches: int = 0  # written or delivered; ``take_traffic`` leaves them out


class Counts:
    """Collects a leader's counters and passes them to the observer.

    The hot path only adds to plain integers, and ``tell`` flushes them once a second.

    Attributes:
        newest: by vcid, the batch with the newest messages that this leader has written.
        last_second: what the partitions received and served between the last two calls of ``tell``.
        received_bytes: by vcid, what they received in that time.
        lookups: how often requests have needed a group or a transactional id of this log.
        records: how many records of offsets and transactions it has written. Both restart at ``tell``.
    """

    def __init__(self, observer: Observer, pchannel: str, runtime: Runtime) -> None:
        self.is_silent = observer is SILENT
        self._seldom = Seldom(runtime)
        self._observer = observer
        self._pchannel = pchannel
        self._bytes = self._repeats = self._delivered = self._messages = 0
        self._acks_ms: list[float] = []  # the latency of each batch
        self._observe_ack = binder_of(observer).histogram_of(Histogram.STREAM_ACK)
        self._recent = defaultdict[int, Traffic](Traffic)  # not in the sums yet
        self._traffic = defaultdict[int, Traffic](Traffic)
        self._moved_bytes = defaultdict[int, int](int)  # received and served, by vcid
        self._batches = defaultdict[int, int](int)
        self.lookups = self.records = 0
        self._received_bytes = defaultdict[int, int](int)
        self.received_bytes: Mapping[int, int] = {}
        self.last_second = LogTraffic(pchannel=pchannel)
        self.newest: dict[int, BatchMeta] = {}
        self._archived = 0  # the bytes written to the archive that the observer has been told of
        self._reread = 0  # the same for those that rounds have read from the log
        self._has_disk = False
        self.messages_s = self.delivered_s = 0  # counts between the last two calls of `tell`
        self._others: Tally[tuple[Counter, tuple[tuple[str, str], ...]]] = Tally()

    def ack(self, batches: int, size_bytes: int, took_ms: float) -> None:
        """Count batches that were acknowledged to their producers, and record their latency."""
        self._acks_ms += [took_ms] * batches
        self._bytes += size_bytes

    def written(self, metas: Iterable[BatchMeta]) -> None:
        """Count batches that have become durable."""
        for meta in metas:
            column = meta.column
            body = column.body
            if type(body) is Records:
                messages, size_bytes = body.count, body.size_bytes
            elif type(body) is Data and not body.hollow:
                messages, size_bytes = meta.count, body.size_bytes
            # The commit of a transaction delivers messages, even if it holds none.
            elif (messages := meta.messages) or type(body) is Data:
                size_bytes = meta.size_bytes
            else:
                continue
            self.newest[column.vcid] = meta
            traffic = self._recent[column.vcid]
            traffic.messages += messages
            traffic.size_bytes += size_bytes
            traffic.batches += 1

    def repeat(self) -> None:
        """Count a duplicate batch."""
        self._repeats += 1

    def delivered(self, vcid: int, messages: int, size_bytes: int) -> None:
        """Count messages that were sent to a consumer."""
        if messages:
            traffic = self._recent[vcid]
            traffic.delivered += messages
            traffic.delivered_bytes += size_bytes
            traffic.batches += 1

    def inspected(self, vcid: int, size_bytes: int) -> None:
        """Count a batch that was sent only to be counted or shown. It is load, but no delivery."""
        self._moved_bytes[vcid] += size_bytes
        self._batches[vcid] += 1

    def forget(self, vcid: int) -> None:
        """Drop what was counted for a channel that is deleted."""
        self._add_up()
        self.newest.pop(vcid, None)
        self._traffic.pop(vcid, None)

    def take_traffic(self) -> Mapping[int, Traffic]:
        """Return the traffic by vcid since the last call."""
        self._add_up()
        taken, self._traffic = self._traffic, defaultdict(Traffic)
        return taken

    def _add_up(self) -> None:
        """Move the recent traffic into the sums that ``tell`` and ``take_traffic`` report."""
        for vcid, recent in self._recent.items():
            self._messages += recent.messages
            self._delivered += recent.delivered
            self._moved_bytes[vcid] += recent.size_bytes + recent.delivered_bytes
            self._batches[vcid] += recent.batches
            self._received_bytes[vcid] += recent.size_bytes
            traffic = self._traffic[vcid]
            traffic.messages += recent.messages
            traffic.size_bytes += recent.size_bytes
            traffic.delivered += recent.delivered
            traffic.delivered_bytes += recent.delivered_bytes
        self._recent.clear()

    def corrupt(self, error: Corrupt) -> None:
        """Report stored bytes that have failed their checks."""
        self._observer.event(Event.CORRUPT, log=self._pchannel, where=error.where)

    def refused(self, refusal: Refusal) -> None:
        """Count a refused batch by its error code, and log a full table once a minute."""
        self.add(Counter.STREAM_PRODUCE_REFUSED, kind=refusal.kind)
        if refusal.reason == TABLE_FULL and self._seldom.add(self._pchannel, TABLE_FULL):
            _log.warning("pchannel %s is at a limit: %s", self._pchannel, refusal.message)

    def add(self, name: Counter, n: int = 1, **labels: str) -> None:
        """Add to any other counter. This is slower, so use it for rare events."""
        self._others[name, tuple(labels.items())] += n

    def tell(self) -> None:
        """Pass everything counted since the last call to the observer."""
        self._add_up()
        count = self._observer.count
        for name, n in (
            (Counter.STREAM_PRODUCE_BATCHES, len(self._acks_ms)),
            (Counter.STREAM_PRODUCE_BYTES, self._bytes),
            (Counter.STREAM_PRODUCE_REPEATS, self._repeats),
            (Counter.STREAM_DELIVERED, self._delivered),
        ):
            if n:
                count(name, n)
        for (name, labels), n in self._others.items():
            count(name, n, **dict(labels))
        if self._acks_ms and not self.is_silent:
            self._observe_ack(self._acks_ms)
        self._acks_ms.clear()
        self.messages_s, self.delivered_s = self._messages, self._delivered
        self._bytes = self._repeats = self._delivered = self._messages = 0
        self._others.clear()
        self.received_bytes, self._received_bytes = self._received_bytes, defaultdict(int)
        if self._moved_bytes or self.lookups or self.records or not self.last_second.is_idle:
            self._report_load()

    def _report_load(self) -> None:
        time_us = LOOKUP_US * self.lookups + RECORD_US * self.records
        self.last_second = report(self._pchannel, self._moved_bytes, self._batches, time_us)
        self._moved_bytes.clear()
        self._batches.clear()
        self.lookups = self.records = 0
        for kind, n in (("batches", sum(self.last_second.request_us)), ("coordination", time_us)):
            if n:
                self._observer.count(
                    Counter.STREAM_REQUEST_COST, n, pchannel=self._pchannel, kind=kind
                )

    def show(
        self, fold: Fold, ticks: Ticks, rate: RateState, *, now_us: int, unsaved_bytes: int,
        checkpoint_bytes: int, cursor_lag: int, tail: int, catchup: int,
    ) -> None:  # fmt: skip
        """Set the gauges of this pchannel."""
        oldest_us = min((txns[0].tick for txns in fold.open_txns.values()), default=now_us)
        for name, value in (
            (Gauge.KAFKA_TXN_OLDEST, max(0, now_us - oldest_us) / 1000),
            (Gauge.KAFKA_STORED_GROUPS, len(fold.groups)),
            (Gauge.STREAM_REPLICA_HOLDS, len(fold.holds)),
            (Gauge.STREAM_RATE_STATE, _MODES[rate.mode]),
            (Gauge.STREAM_TXN_OPEN, len(fold.open)),
            (Gauge.STREAM_TXN_IGNORED, fold.open.ignored),
            (Gauge.STREAM_LOW_LAG, fold.next_seq - fold.low),
            (Gauge.STREAM_TICK_AHEAD, max(0, ticks.last - now_us) / 1000),
            (Gauge.STREAM_UNCHECKPOINTED, unsaved_bytes),
            (Gauge.STREAM_CHECKPOINT_BYTES, checkpoint_bytes),
            (Gauge.STREAM_CURSOR_LAG, cursor_lag),
        ):
            self._observer.gauge(name, value, pchannel=self._pchannel)
        for mode, readers in (("tail", tail), ("catchup", catchup)):
            self._observer.gauge(Gauge.STREAM_READERS, readers, pchannel=self._pchannel, mode=mode)

    def show_archive(self, figures: ArchiveFigures | None, written_bytes: int) -> None:
        """Set the gauges of the archive, to zero if there are no figures."""
        # Autoscalers follow the channels that wait for archiving, and more members do not help a full disk.
        slowed = len(figures.slowed_topics) if figures else 0
        by_disk = slowed if figures and figures.slowed_by_disk else 0
        for name, value in (
            (Gauge.STREAM_ARCHIVE_BYTES, figures and figures.stored_bytes),
            (Gauge.STREAM_ARCHIVE_SLICES, figures and figures.slices),
            (Gauge.STREAM_ARCHIVE_UNSETTLED, figures and figures.unsettled_slices),
            (Gauge.STREAM_ARCHIVE_OLD, figures and figures.old_slices),
            (Gauge.STREAM_ARCHIVE_DEAD, figures and figures.dead_bytes),
            (Gauge.STREAM_ARCHIVE_UNRELEASED, figures and figures.unreleased_bytes),
            (Gauge.STREAM_ARCHIVE_UNUSED, figures and figures.unused_bytes),
            (Gauge.STREAM_ARCHIVE_BACKLOG, figures and figures.backlog_bytes),
            (Gauge.STREAM_ARCHIVE_LAG, figures and figures.lag_ms),
            (Gauge.STREAM_ARCHIVE_ROUNDS, figures and figures.rounds),
            (Gauge.STREAM_ARCHIVE_DAMAGED, figures and figures.damaged_slices),
            (Gauge.STREAM_ARCHIVE_MERGE_BACKLOG, figures and figures.merging.size_bytes),
            (Gauge.STREAM_ARCHIVE_COMPACTION_BACKLOG, figures and figures.compacting.size_bytes),
            (Gauge.STREAM_SLOWED_CHANNELS, slowed - by_disk),
            (Gauge.STREAM_DISK_SLOWED_CHANNELS, by_disk),
        ):
            self._observer.gauge(name, value or 0, pchannel=self._pchannel)
        if written_bytes > self._archived:
            self._observer.count(Counter.STREAM_ARCHIVE_WRITTEN, written_bytes - self._archived)
            self._archived = written_bytes
        if figures and (new_bytes := figures.reread_bytes - self._reread):
            self._observer.count(Counter.STREAM_ARCHIVE_REREAD, new_bytes)
            self._reread = figures.reread_bytes

    def show_disk(self, status: DiskStatus | None, reserve_bytes: int) -> None:
        """Set the gauges of a log in a directory. They appear only once there is a status."""
        if status is None and not self._has_disk:
            return
        self._has_disk, status = status is not None, status or DiskStatus()
        for state, size_bytes in (
            ("retained", status.retained_bytes),
            ("copying", status.copying_bytes),
            ("deleting", status.deleting_bytes),
            ("reserved", reserve_bytes),
        ):
            self._observer.gauge(
                Gauge.STREAM_DISK_BYTES, size_bytes, pchannel=self._pchannel, state=state
            )

    def show_sessions(self, count: int, room: int) -> None:
        """Set the gauges of the sessions of Kafka producers."""
        self._observer.gauge(Gauge.KAFKA_SESSIONS, count, pchannel=self._pchannel)
        self._observer.gauge(Gauge.KAFKA_SESSIONS_LIMIT, room, pchannel=self._pchannel)

    def show_credit(self, extra_bytes: int) -> None:
        """Set the gauge of the credit that busy Produce streams have beyond the usual one."""
        self._observer.gauge(Gauge.STREAM_EXTRA_CREDIT, extra_bytes, pchannel=self._pchannel)

    def show_recent_keys(self, count: int) -> None:
        """Set the gauge of the keys that are remembered for conditional writes."""
        self._observer.gauge(Gauge.STREAM_RECENT_KEYS, count, pchannel=self._pchannel)

    def show_outlines(self, count: int) -> None:
        """Set the gauge of the outlines that are kept of large batches."""
        self._observer.gauge(Gauge.STREAM_BATCH_OUTLINES, count, pchannel=self._pchannel)

    def show_queues(self, messages: Mapping[str, int], at_limit: int, copies_bytes: int) -> None:
        """Set the gauges of the queues. ``messages`` is by state."""
        gauge, pchannel = self._observer.gauge, self._pchannel
        for state in QUEUE_STATES:
            gauge(
                Gauge.STREAM_QUEUE_MESSAGES, messages.get(state, 0), pchannel=pchannel, state=state
            )
        gauge(Gauge.STREAM_QUEUES_AT_LIMIT, at_limit, pchannel=pchannel)
        gauge(Gauge.STREAM_QUEUE_COPIES, copies_bytes, pchannel=pchannel)

    def hide(self) -> None:
        """Flush the counters and set the gauges to zero when the leader stops."""
        self.tell()
        self.show_archive(None, 0)
        self.show_disk(None, 0)
        self.show_queues({}, 0, 0)
        self.show_sessions(0, 0)
        self.show_credit(0)
        self.show_recent_keys(0)
        self.show_outlines(0)
        empty = Fold()
        self.show(
            empty, Ticks(last=0, limit=0, acked=0), RateState(), now_us=0, unsaved_bytes=0,
            checkpoint_bytes=0, cursor_lag=0, tail=0, catchup=0,
        )  # fmt: skip
