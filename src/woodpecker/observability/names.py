"""Every counter, gauge, histogram, event and span, named once, with unit and meaning.

This is the full list; docs/reference/metrics.md names the important ones. A name's member is what drivers
pass; its value is what shows up outside (Prometheus puts ``woodpecker_`` before it).
"""

from enum import StrEnum
from typing import Self

_MS_BUCKETS = (0.1, 0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000, 60_000)
_BYTES_BUCKETS = tuple(float(1 << power) for power in range(9, 29, 2))  # 512 B to 128 MiB


class Name(StrEnum):
    """A name with its unit, its labels and one line of meaning."""

    unit: str
    labels: tuple[str, ...]
    meaning: str

    def __new__(cls, value: str, unit: str, labels: tuple[str, ...], meaning: str) -> Self:
        member = str.__new__(cls, value)
        member._value_ = value
        member.unit = unit
        member.labels = labels
        member.meaning = meaning
        return member


class Counter(Name):
    """Only grow."""

    APPENDS = "appends", "entries", ("kind",), "entries acknowledged to writers"
    APPENDED_BYTES = "appended_bytes", "bytes", ("kind",), "payload bytes acknowledged to writers"
    BLOCKS = "blocks", "blocks", ("kind",), "blocks made durable"
    BLOCK_BYTES = "block_bytes", "bytes", ("kind",), "bytes of those blocks as stored"
    READ_ENTRIES = "read_entries", "entries", (), "entries handed to readers"
    READ_BYTES = "read_bytes", "bytes", (), "payload bytes handed to readers"
    STORE_REQUESTS = (
        "store_requests",
        "requests",
        ("op", "result"),
        "object store requests by operation and result (ok, or the code of the error)",
    )
    STORE_PROOFS = (
        "store_proofs",
        "",
        ("proof",),
        "archive objects written, by what proves their bytes (checksum, sync or read_back)",
    )
    STORE_SENT_BYTES = "store_sent_bytes", "bytes", (), "bytes sent to object stores"
    STORE_RECEIVED_BYTES = "store_received_bytes", "bytes", (), "bytes got from object stores"
    METADATA_REQUESTS = (
        "metadata_requests",
        "requests",
        ("op", "result"),
        "metadata store requests by operation and result",
    )
    FENCED = "fenced", "writers", (), "writers of this process that were fenced"
    TAKEOVERS = "takeovers", "openings", (), "writers opened"
    ROLLS = "rolls", "segments", ("kind",), "segments closed by a live writer, the next one opened"
    SEALED = "sealed", "segments", (), "segments indexed or rewritten as one object"
    TRIMS = "trims", "trims", (), "trim points moved"
    GC_DELETED = "gc_deleted", "objects", (), "objects deleted by garbage collection"
    BACKGROUND_ERRORS = (
        "background_errors",
        "errors",
        ("job",),
        "failed runs of background work, such as sealing and archiving; each is tried again",
    )
    STREAM_PRODUCE_BATCHES = (
        "stream_produce_batches",
        "batches",
        (),
        "batches acknowledged to producers",
    )
    STREAM_PRODUCE_BYTES = (
        "stream_produce_bytes",
        "bytes",
        (),
        "payloads, keys and properties acknowledged to producers",
    )
    STREAM_CONDITIONS = (
        "stream_conditions",
        "calls",
        ("result",),
        "conditional writes: written, conflict, or unproven for a conflict without a position",
    )
    STREAM_RESERVATIONS = (
        "stream_reservations",
        "events",
        ("result",),
        "keys kept free for transact: granted, declined, or delayed for a write that had to wait",
    )
    STREAM_PRODUCE_REPEATS = (
        "stream_produce_repeats",
        "batches",
        (),
        "batches that were written before and answered with their first result",
    )
    STREAM_PRODUCE_REFUSED = (
        "stream_produce_refused",
        "batches",
        ("kind",),
        "batches refused, by class (gap, later, moved, ...)",
    )
    STREAM_TERM_CHANGES = (
        "stream_term_changes",
        "changes",
        ("reason",),
        "pchannels that began (opened) or ended to be served here (released, lost, failed)",
    )
    STREAM_ARCHIVE_WRITTEN = (
        "stream_archive_written_bytes",
        "bytes",
        (),
        "objects written to the archive by copying, merging and compaction",
    )
    STREAM_ARCHIVE_REREAD = (
        "stream_archive_reread_bytes",
        "bytes",
        (),
        "messages that archiving read from the log, because they were no longer in memory",
    )
    STREAM_ARCHIVE_MERGED = (
        "stream_archive_merged_slices",
        "slices",
        (),
        "small slices of the archive that were merged into larger ones",
    )
    STREAM_ARCHIVE_FREED = (
        "stream_archive_freed_bytes",
        "bytes",
        (),
        "objects deleted from the archive",
    )
    STREAM_ARCHIVE_LINKED = (
        "stream_archive_linked_bytes",
        "bytes",
        (),
        "payloads that the archive has linked instead of copying them",
    )
    STREAM_ARCHIVE_LATE_COPIED = (
        "stream_archive_late_copied_bytes",
        "bytes",
        (),
        "linked payloads that were copied after all, because they outlived their file",
    )
    STREAM_SIGNALS = (
        "stream_signals",
        "signals",
        ("persisted",),
        "signals of time; persisted (yes): those that needed a batch of the log",
    )
    STREAM_TXN_COMMITTED = "stream_txn_committed", "transactions", (), "transactions committed"
    STREAM_TXN_ABORTED = (
        "stream_txn_aborted",
        "transactions",
        ("reason",),
        "transactions aborted: by their producer, or given up by the owner",
    )
    KAFKA_TXN_ENDED = (
        "kafka_txn_ended",
        "transactions",
        ("outcome",),
        "Kafka transactions: committed, aborted, timed_out, or fenced by a producer or an operator",
    )
    KAFKA_TXN_CLAIMS = (
        "kafka_txn_claims",
        "requests",
        (),
        "requests that added participants to a Kafka transaction without a write",
    )
    KAFKA_TXN_HURRIED = (
        "kafka_txn_hurried",
        "blocks",
        (),
        "blocks that a busy log sent early for a Kafka transaction that spans logs",
    )
    STREAM_REQUEST_COST = (
        "stream_request_cost_us",
        "us",
        ("pchannel", "kind"),
        "CPU time of a log's batches and of its coordination, as rebalancing estimates it",
    )
    STREAM_DELIVERED = "stream_delivered", "messages", (), "messages sent to consumers"
    STREAM_QUOTA_READ = (
        "stream_quota_read_bytes",
        "bytes",
        ("quota",),
        "messages that were read under a quota on reading",
    )
    STREAM_QUOTA_READ_WAIT = (
        "stream_quota_read_wait_ms",
        "ms",
        ("quota",),
        "time during which readers waited for a quota on reading",
    )
    STREAM_EVICTED_BYTES = (
        "stream_evicted_bytes",
        "bytes",
        (),
        "bytes that left tail buffers to make room",
    )
    STREAM_EPHEMERAL_DROPPED = (
        "stream_ephemeral_dropped",
        "batches",
        (),
        "ephemeral batches dropped from tail buffers before everybody had seen them",
    )
    STREAM_OWNERSHIP_CHECKS = (
        "stream_ownership_checks",
        "checks",
        ("result",),
        "proofs of ownership asked of the manifest (owner, replaced, unknown)",
    )
    STREAM_EXPIRED_CHANNELS = (
        "stream_expired_channels",
        "channels",
        (),
        "idle channels that the coordinator has deleted because of their expire_after_s",
    )
    STREAM_CHECKPOINTS = "stream_checkpoints", "checkpoints", (), "checkpoints written"
    STREAM_ATTACH_RETRIES = (
        "stream_attach_retries",
        "tries",
        (),
        "times a consumer that reads the log was still behind the tail buffer, and read on",
    )


class Gauge(Name):
    """Go up and down."""

    QUEUE_BYTES = "queue_bytes", "bytes", (), "bytes held in writers, not yet durable"
    IN_FLIGHT_BLOCKS = "in_flight_blocks", "blocks", ("kind",), "blocks sent, not yet durable"
    OPEN_WRITERS = "open_writers", "writers", (), "writers open in this process"
    OPEN_READERS = "open_readers", "readers", (), "readers open in this process"
    PENDING_NOTES = "pending_notes", "notes", (), "notes for a repair that the bucket has not taken"
    GRPC_CONNECTIONS = (
        "grpc_connections",
        "connections",
        (),
        "gRPC connections to other members that this process keeps",
    )
    STREAM_LOCAL_CONNECTIONS = (
        "stream_local_connections",
        "connections",
        (),
        "connections to the Unix socket of a Standalone that is the host",
    )
    STREAM_LOCAL_CALLS = (
        "stream_local_calls",
        "calls",
        (),
        "calls that have come through that socket and still run",
    )
    STREAM_RATE_STATE = (
        "stream_rate_state",
        "0 to 2",
        ("pchannel",),
        "what producers are told: 0 no limit, 1 slower, 2 nothing now",
    )
    STREAM_RECENT_KEYS = (
        "stream_recent_keys",
        "keys",
        ("pchannel",),
        "that a leader remembers for conditional writes",
    )
    STREAM_BATCH_OUTLINES = (
        "stream_batch_outlines",
        "batches",
        ("pchannel",),
        "large Kafka batches in which a native reader can resume without another scan",
    )
    STREAM_EXTRA_CREDIT = (
        "stream_extra_credit_bytes",
        "bytes",
        ("pchannel",),
        "what busy native clients together may have in flight beyond their usual credit",
    )
    STREAM_TXN_OPEN = "stream_txn_open", "transactions", ("pchannel",), "open transactions"
    KAFKA_TXN_OLDEST = (
        "kafka_txn_oldest_ms",
        "ms",
        ("pchannel",),
        "age of the oldest Kafka transaction that is open in a partition or a group",
    )
    KAFKA_STORED_GROUPS = (
        "kafka_stored_groups",
        "groups",
        ("pchannel",),
        "consumer groups that a log stores, including unused ones",
    )
    KAFKA_SESSIONS = (
        "kafka_producer_sessions",
        "sessions",
        ("pchannel",),
        "pairs of idempotent Kafka producer and partition that a log remembers",
    )
    KAFKA_SESSIONS_LIMIT = (
        "kafka_producer_sessions_limit",
        "sessions",
        ("pchannel",),
        "how many such pairs the log has room for",
    )
    STREAM_REPLICA_HOLDS = (
        "stream_replica_holds",
        "holds",
        ("pchannel",),
        "pairs of a replica and a partition that keeps messages for it",
    )
    STREAM_TXN_IGNORED = (
        "stream_txn_ignored_verdicts",
        "verdicts",
        ("pchannel",),
        "verdicts that came after another one; should stay 0",
    )
    STREAM_LOW_LAG = (
        "stream_low_lag_entries",
        "entries",
        ("pchannel",),
        "from the oldest open transaction to the tail",
    )
    STREAM_TICK_AHEAD = (
        "stream_tick_ahead_ms",
        "ms",
        ("pchannel",),
        "how far ticks are ahead of this node's clock",
    )
    STREAM_UNCHECKPOINTED = (
        "stream_uncheckpointed_bytes",
        "bytes",
        ("pchannel",),
        "what a take-over would have to read besides the newest checkpoint",
    )
    STREAM_QUEUE_MESSAGES = (
        "stream_queue_messages",
        "messages",
        ("pchannel", "state"),
        "messages of shared subscriptions that are waiting, running, delayed, rejected or dead",
    )
    STREAM_QUEUES_AT_LIMIT = (
        "stream_queues_at_limit",
        "queues",
        ("pchannel",),
        "shared subscriptions that deliver nothing new, because too many messages are unfinished",
    )
    STREAM_QUEUE_COPIES = (
        "stream_queue_copies_bytes",
        "bytes",
        ("pchannel",),
        "copies that queues keep of redriven messages whose originals are gone",
    )
    STREAM_CURSOR_LAG = (
        "stream_cursor_lag_entries",
        "entries",
        ("pchannel",),
        "from the subscription that is furthest behind to the tail, looked at every 5 min",
    )
    STREAM_ARCHIVE_BYTES = "stream_archive_bytes", "bytes", ("pchannel",), "size of the archive"
    STREAM_ARCHIVE_SLICES = (
        "stream_archive_slices",
        "slices",
        ("pchannel",),
        "pieces of the archive, each of which takes up to 1 kB of the leader's memory",
    )
    STREAM_ARCHIVE_UNSETTLED = (
        "stream_archive_unsettled_slices",
        "slices",
        ("pchannel",),
        "slices that may still be merged or joined",
    )
    STREAM_ARCHIVE_OLD = (
        "stream_archive_old_slices",
        "slices",
        ("pchannel",),
        "older slices that wait to be joined, for example after an upgrade",
    )
    STREAM_CHECKPOINT_BYTES = (
        "stream_checkpoint_bytes",
        "bytes",
        ("pchannel",),
        "size of the newest checkpoint; an estimate until the leader has written one",
    )
    STREAM_ARCHIVE_DEAD = (
        "stream_archive_dead_bytes",
        "bytes",
        ("pchannel",),
        "parts of the archive that are no longer needed, but share an object with live data",
    )
    STREAM_ARCHIVE_UNRELEASED = (
        "stream_archive_unreleased_bytes",
        "bytes",
        ("pchannel",),
        "payloads that lie in linked files, and that an erasure would have to copy",
    )
    STREAM_ARCHIVE_UNUSED = (
        "stream_archive_unused_bytes",
        "bytes",
        ("pchannel",),
        "whole objects that await deletion, which a backup or stalled sealing delays",
    )
    STREAM_ARCHIVE_BACKLOG = (
        "stream_archive_backlog_bytes",
        "bytes",
        ("pchannel",),
        "messages that are not in the archive yet, including those that are too young",
    )
    STREAM_ARCHIVE_MERGE_BACKLOG = (
        "stream_archive_merge_backlog_bytes",
        "bytes",
        ("pchannel",),
        "slices that wait to be merged or moved",
    )
    STREAM_ARCHIVE_COMPACTION_BACKLOG = (
        "stream_archive_compaction_backlog_bytes",
        "bytes",
        ("pchannel",),
        "slices that wait for compaction",
    )
    STREAM_DISK_BYTES = (
        "stream_disk_bytes",
        "bytes",
        ("pchannel", "state"),
        "space of a log in a directory: retained, copying, deleting, or reserved for freeing",
    )
    STREAM_SLOWED_CHANNELS = (
        "stream_slowed_channels",
        "channels",
        ("pchannel",),
        "channels whose producers are slowed because archiving cannot keep up",
    )
    STREAM_DISK_SLOWED_CHANNELS = (
        "stream_disk_slowed_channels",
        "channels",
        ("pchannel",),
        "channels whose producers are slowed because a directory's disk is nearly full",
    )
    STREAM_ARCHIVE_ROUNDS = (
        "stream_archive_rounds",
        "rounds",
        ("pchannel",),
        "rounds of copying that are being uploaded or wait to be recorded",
    )
    STREAM_ARCHIVE_LAG = (
        "stream_archive_lag_ms",
        "ms",
        ("pchannel",),
        "how long the oldest messages have been due for the archive",
    )
    STREAM_ARCHIVE_DAMAGED = (
        "stream_archive_damaged_slices",
        "slices",
        ("pchannel",),
        "pieces of the archive that merging or compaction could not read",
    )
    STREAM_READERS = (
        "stream_readers",
        "consumers",
        ("pchannel", "mode"),
        "consumers, at the tail or in its buffer (tail) or reading the log (catchup)",
    )
    STREAM_INDEX_CACHE_BYTES = (
        "stream_index_cache_bytes",
        "bytes",
        (),
        "the part of stream_buffer_bytes that holds the indexes of large slices",
    )
    STREAM_BUFFER_BYTES = (
        "stream_buffer_bytes",
        "bytes",
        (),
        "held in tail buffers and read for consumers behind them",
    )
    STREAM_LEADER = "stream_leader", "0 or 1", (), "whether this coordinator leads and may decide"
    STREAM_ASSIGNMENTS = (
        "stream_assignments",
        "pchannels",
        ("state",),
        "pchannels by state; the coordinator counts (un)assigned and assigning, nodes the others",
    )
    STREAM_UNASSIGNED = (
        "stream_unassigned_pchannels",
        "pchannels",
        (),
        "pchannels that no node serves; only the leading coordinator counts them",
    )
    STREAM_NODES = (
        "stream_nodes",
        "nodes",
        ("standing",),
        "streaming nodes as the leader sees them: live, unsure, gone",
    )
    STREAM_BROADCASTS = (
        "stream_broadcasts",
        "broadcasts",
        ("state",),
        "unfinished broadcasts: waiting, pending, parked (a person must decide); of the leader",
    )
    STREAM_BROADCASTS_EXPIRING = (
        "stream_broadcasts_expiring",
        "broadcasts",
        (),
        "finished broadcasts whose records wait to expire; of the leader",
    )
    STREAM_TOMBSTONES = (
        "stream_tombstones",
        "records",
        (),
        "records of deleted channels that are known to wait for their removal; of the leader",
    )
    STREAM_ERASURES = (
        "stream_erasures",
        "calls",
        (),
        "deletions that wait for their erasure; of the leader",
    )
    STREAM_ERASURE_AGE = (
        "stream_erasure_age_ms",
        "ms",
        (),
        "how long the oldest unfinished erasure has waited; of the leader",
    )
    STREAM_EXPIRING_CHANNELS = (
        "stream_expiring_channels",
        "channels",
        ("state",),
        "channels that can expire: waiting, held (idle, but needed), due; of the leader",
    )
    STREAM_FOLLOWERS = "stream_followers", "streams", (), "clients that follow the leader's map"


class Histogram(Name):
    """Distributions."""

    @property
    def buckets(self) -> tuple[float, ...]:
        """Upper bounds that fit the unit."""
        return _MS_BUCKETS if self.unit == "ms" else _BYTES_BUCKETS

    STREAM_ACK = (
        "stream_ack_ms",
        "ms",
        (),
        "from a batch's arrival at its owner to its acknowledgement",
    )
    STREAM_OPEN = "stream_open_ms", "ms", (), "from the order to serve a pchannel to serving it"

    APPEND_LATENCY = (
        "append_latency_ms",
        "ms",
        ("kind",),
        "from packing a block's first entry to its acknowledgement, once per block",
    )
    BLOCK_SIZE = "block_size_bytes", "bytes", ("kind",), "size of one block as stored"
    STORE_LATENCY = "store_latency_ms", "ms", ("op",), "one object store request"
    METADATA_LATENCY = "metadata_latency_ms", "ms", ("op",), "one metadata store request"
    TAKEOVER = "takeover_ms", "ms", ("kind",), "from the call that opens a writer to a usable one"
    EVENT_LOOP_LAG = "event_loop_lag_ms", "ms", (), "how late a server's event loop runs a timer"
    SEAL = "seal_ms", "ms", (), "sealing one segment"


class Event(Name):
    """Rare things a person may want to see; each is also a line of the log at the level given."""

    WRITER_OPENED = "writer_opened", "info", ("log", "epoch"), "a writer owns the log"
    WRITER_FENCED = "writer_fenced", "warning", ("log", "epoch"), "another writer took over"
    WRITER_FAILED = (
        "writer_failed",
        "error",
        ("log", "epoch", "error"),
        "a writer ended on an error",
    )
    SEGMENT_RECOVERED = (
        "segment_recovered",
        "info",
        ("log", "segment", "end_seq"),
        "a take-over fixed the end of a segment its writer had left open",
    )
    SEGMENT_SEALED = "segment_sealed", "debug", ("log", "segment", "bytes"), "a segment was sealed"
    TRIMMED = "trimmed", "info", ("log", "before"), "the trim point moved"
    DELETED = "log_deleted", "info", ("log",), "a log was deleted"
    BACKGROUND_FAILED = (
        "background_failed",
        "warning",
        ("job", "log", "error"),
        "a background job failed and will be tried again",
    )
    CORRUPT = "corrupt", "error", ("log", "where"), "stored bytes failed their checks"
    NODE_STOPPED = (
        "node_stopped",
        "error",
        ("node", "error"),
        "a LogStore node could not write its journal and serves nothing any more",
    )
    NODE_LOST = (
        "node_lost_records",
        "warning",
        ("node", "reason"),
        "a LogStore node may have forgotten records: it continues as a new incarnation",
    )


class Span(Name):
    """Operations for traces."""

    OPEN_WRITER = "open_writer", "", ("log",), "taking over a log"
    RECOVER = "recover", "", ("log", "segment", "kind"), "fencing a segment and finding its end"
    ROLL = "roll", "", ("log", "segment"), "closing a segment and opening the next"
    SEAL = "seal", "", ("log", "segment"), "rewriting a closed segment as one object"
    TRIM = "trim", "", ("log",), "moving the trim point"
    VERIFY = "verify", "", ("log",), "walking the chain of a log"
    GC = "gc", "", ("log",), "deleting what nothing can need any more"


# These series exist at 0 from the start, because Prometheus' `increase` misses a series' first value.
KNOWN_LABELS: dict[Counter, tuple[str, ...]] = {
    Counter.BACKGROUND_ERRORS: ("archive", "bug", "log", "note", "seal", "tick"),
    Counter.KAFKA_TXN_ENDED: ("committed", "aborted", "timed_out", "fenced"),
    Counter.STREAM_TERM_CHANGES: ("opened", "released", "lost", "failed"),
    Counter.STREAM_TXN_ABORTED: ("producer", "owner"),
}

FAMILIES: tuple[type[Name], ...] = (Counter, Gauge, Histogram, Event, Span)
