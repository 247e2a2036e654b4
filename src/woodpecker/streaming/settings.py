"""Settings of the streaming service; ``woodpecker config explain`` shows those that can be set. Fields say their units."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.costs import is_billed

MIB = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamSettings:
    """Limits and defaults of coordinator, nodes and clients."""

    # The number of shared pchannels in a new store. None: ``first_pchannels`` at first, and more
    # when nodes outnumber them.
    pchannels: int | None = None
    # A channel moves to another log only by a split, which pauses its producers. The first member
    # therefore creates logs for the next two as well.
    first_pchannels: int = 3
    vchannels_per_pchannel: int = 100_000
    message_max_bytes: int = 64 * MIB
    batch_max_bytes: int = 16 * MIB
    batch_max_messages: int = 100_000
    chunk_bytes: int = MIB  # pieces of messages larger than chunk_from_bytes
    chunk_from_bytes: int = 4 * MIB
    properties_max_bytes: int = 64 << 10
    key_max_bytes: int = 4096
    sessions_per_pchannel: int = 65_536
    queue_bytes: int = 48 * MIB  # per pchannel
    control_bytes: int = 4 * MIB  # beside it, for control and abort batches
    memory_bytes: int | None = None  # of a server with all its processes. None: all that it may use
    budget_bytes: int = 4096 * MIB  # per node; a server derives it from its memory
    tail_bytes: int = 512 * MIB  # per node
    ephemeral_share: float = 0.1
    checkpoint_bytes: int = 64 * MIB
    checkpoint_age_ms: int = 60_000
    tick_step_us: int = 5_000_000
    idle_signal_ms: int = 200
    session_ttl_ms: int = 10_000
    beat_ms: int = 3_000
    release_timeout_ms: int = 5_000
    open_stall_ms: int = 120_000
    expected_nodes: int = (
        0  # the first start waits for so many, at most 15 s; 0: 3 s after the first one
    )
    balance_interval_ms: int = 60_000  # how long an imbalance must last before logs move or split
    settle_ms: int = 10_000  # how long a new member must be fit before logs are spread to it
    transaction_keep_alive_ms: int = 10_000  # 1 to 60 s
    transaction_max_age_ms: int = 15 * 60_000
    # The largest message travels as a transaction, so its key and properties must fit as well.
    transaction_max_bytes: int = 64 * MIB + (256 << 10)
    transaction_max_entries: int = 100_000
    transactions_open: int = 1024  # per pchannel
    transactions_per_session: int = 8
    consumers_per_stream: int = 10_000
    consumers_per_pchannel: int = 100_000
    assembly_bytes: int = 16 * MIB  # per consumer
    credit_bytes: int = 4 * MIB  # per consumer
    stream_credit_bytes: int = 256 * MIB  # sum per stream
    cursor_ranges: int = 1000
    broadcast_targets: int = 1000
    broadcast_payload_bytes: int = 64 << 10
    append_timeout_ms: int = 20_000  # of the writers of pchannels
    workers: int = 1  # the nodes that start together with this process, including itself
    linger_ms: int = 0  # the time between the partial blocks of a busy log
    max_cost_per_month: int | None = None  # dollars for the requests of all nodes together
    put_budget: bool = True  # whether the logs of a cluster that has shrunk write less often
    slow_producers: bool = True  # whether the heaviest topics wait if archiving cannot keep up
    metrics_limit: int = 500  # names with a series of their own, per metric; 0 turns them off
    metrics_interval_ms: int = 5_000  # between measurements of topics and lag
    archive_interval_ms: int = 60_000  # between rounds, and between checks of age and size
    archive_min_age_ms: int = 60_000  # younger messages are copied only to spare a read
    archive_object_bytes: int = 32 * MIB
    archive_slice_bytes: int = 1_000_000_000  # slices are joined up to this size
    archive_unjoined_slices: int = 50_000  # a log with more slices joins its oldest ones
    archive_built_bytes: int = 16 * MIB  # the limit of a slice that is built in memory
    archive_block_bytes: int = 256 << 10
    # Channels with the same retention get an object of their own if they have this much.
    archive_apart_bytes: int = 4 * MIB
    archive_dead_age_ms: int = 86_400_000  # an object with older dead bytes is rewritten
    archive_link_bytes: int = 256 << 10  # on a disk, batches of this size are linked; 0: none
    archive_link_round_bytes: int = 4 * MIB  # a round with less of them copies them
    archive_unreleased_bytes: int = 32 << 30  # of one log's linked files; an erasure copies them
    compaction_max_keys: int = 4_000_000  # a key map of this size takes 128 MiB
    free_interval_ms: int = 30_000  # between the steps that free space
    # The open segment is closed if this much waits to be freed, or if anything has waited so long.
    free_roll_bytes: int = 16 * MIB
    free_patience_ms: int = 180_000
    sweep_interval_ms: int = 3_600_000  # between searches for objects that no record names

    @property
    def new_pchannels(self) -> int:
        """The number of pchannels that the first coordinator of a store creates."""
        return self.pchannels or self.first_pchannels * self.workers


DEFAULTS = StreamSettings()
SLOW_TTL_MS = 30_000  # three beats of ten seconds


def slow_ttl_ms(settings: StreamSettings, url: str) -> int:
    """How long the records of processes may stand still where each write costs money; 0: as set.

    Who has chosen a rhythm keeps it. ``url``: of the metadata store.
    """
    is_chosen = (settings.session_ttl_ms, settings.beat_ms) != (
        DEFAULTS.session_ttl_ms,
        DEFAULTS.beat_ms,
    )
    return SLOW_TTL_MS if is_billed(url) and not is_chosen else 0
