"""The JSON responses of /api/v1. Fields are never renamed or removed, and new ones have a default.

Sizes end in ``_bytes``, and times and durations in ``_ms`` or ``_us``. A position is the text ``seq`` or
``seq.index``, which the parameter ``from`` accepts.
"""

import msgspec

from woodpecker.server.findings.need import Need


class Answer(msgspec.Struct, kw_only=True):
    """A response in which all fields are always present."""


class Problem(Answer):
    """An error. The codes are those of the command line."""

    code: str
    message: str


class Error(Answer):
    """The body of every response with a status of 400 or above."""

    error: Problem


class Login(Answer):
    """A token for the header ``Authorization: Bearer TOKEN``. It expires after 12 hours."""

    token: str


class Session(Answer):
    """What the user may do besides using channels. ``may_change`` is true with ``--console write``."""

    may_operate: bool
    may_list_users: bool
    may_change: bool
    may_read_everything: bool = False


class Logout(Answer):
    """The token is refused from now on."""


# ------------------------------------------------------------------------------------- the service


class Survival(Answer):
    """Whether an acknowledged message survives each failure: ``yes``, ``no``, or a condition."""

    modes: list[str]
    process_dies: str
    power_fails: str
    disk_lost: str
    zone_lost: str


class ModePart(Answer):
    """The logs that are pinned to one mode. With a null ``pin`` they follow the cluster's mode."""

    pin: str | None
    logs: int
    partitions: int
    bytes_s: float
    survives: Survival | None


class Counters(Answer):
    """Totals since this process started. Subtract two responses to get a rate.

    ``ack_ms`` is a cumulative histogram of acknowledged batches, as pairs of an upper bound and a count.
    The last bound is -1, which means no bound.
    """

    at_ms: int
    entries: int
    entry_bytes: int
    delivered: int
    ack_ms: list[tuple[float, int]]


class DirectoryUse(Answer):
    """A directory that holds channels, and its disk. ``limit_bytes`` is the sum of their size limits."""

    directory: str
    total_bytes: int
    free_bytes: int
    retained_bytes: int
    copying_bytes: int
    deleting_bytes: int
    limit_bytes: int


class Overview(Answer):
    """A summary of the service. ``has_service`` is false if the console shows only a store.

    ``channels`` counts each channel once, and ``partitions`` counts all their partitions.
    ``cost_per_month`` is in dollars, for the present rate of requests at S3's prices. It is null if requests are free.
    ``last_backup_at_ms`` is when the last successful backup began, or null if none is recorded.
    ``survives`` is the weakest answer of all logs. ``by_mode`` is empty unless some logs are pinned to a mode.
    ``transfer_per_month`` is what the traffic of mode quorum costs on top, if the journals are in three zones.
    ``disks`` divides the used space of each directory. It is empty for a bucket.
    """

    version: str
    store: str
    has_service: bool
    may_change: bool
    coordinator: str
    members: int
    members_gone: int
    channels: int
    bytes_s: float
    lag_ms: int
    memory_bytes: int
    survives: Survival | None
    needs: list[Need]
    counters: Counters | None
    messages_s: int = 0
    delivered_s: int = 0
    cost_per_month: float | None = None
    max_cost_per_month: int | None = None
    partitions: int = 0
    last_backup_at_ms: int | None = None
    by_mode: tuple[ModePart, ...] = ()
    transfer_per_month: float | None = None
    disks: tuple[DirectoryUse, ...] = ()


class MemoryUse(Answer):
    """A member's budget of memory, what it holds by purpose, and the first few clients that wait."""

    budget_bytes: int
    held_bytes: dict[str, int]
    waiting: int
    waiters: list[str]


class Member(Answer):
    """A process that serves channels. ``state`` is active, draining, frozen or gone."""

    name: str
    state: str
    address: str
    zone: str
    version: str
    pchannels: int
    bytes_s: float
    lag_ms: int
    memory_bytes: int
    is_safe_to_end: bool
    waits_for: str
    memory: MemoryUse | None = None


class Journal(Answer):
    """A LogStore node."""

    name: str
    state: str
    address: str
    zone: str
    version: str
    pressure: int
    unsealed_segments: int
    unsealed_bytes: int
    beat_at_ms: int


class Pchannel(Answer):
    """A log that carries channels, and the member that leads it. ``mode`` is its pin, or null."""

    name: str
    log: str
    member: str
    term: int
    state: str
    channels: int
    bytes_s: float
    lag_ms: int
    why: str
    mode: str | None = None


class Members(Answer):
    """The members, journals and logs of the service."""

    coordinator: str
    epoch: int
    members: list[Member]
    journals: list[Journal]
    pchannels: list[Pchannel]


# ------------------------------------------------------------------------------------- channels


class Channel(Answer):
    """A channel. ``retention_age_s`` and ``retention_bytes`` are null if there is no such limit.

    ``mirror_of`` has the addresses of the source while the channel is a read-only mirror.
    With ``settings_withheld``, the user may not see the settings, which then appear as unset.
    ``mode`` is the one that it was created with, or null if it follows the cluster's.
    ``partition_of`` names the channel of a partition such as ``orders:1``, if the user may read all of it.
    ``expire_after_s`` is how long it may be idle before it is deleted. ``last_message_at_ms`` is 0 if it
    never got a message. That and ``is_finished`` are null if a leader did not respond in time. In a
    list or with several partitions, they may be 15 seconds old. A list lacks them beyond 16 partitions.
    """

    name: str
    id: int
    pchannel: str
    partitions: int
    retention_age_s: int | None
    attributes: dict[str, str]
    compact: bool
    retention_bytes: int | None
    mirror_of: str | None = None
    settings_withheld: bool = False
    protected: bool = False
    mode: str | None = None
    partition_of: str | None = None
    may_read: bool = True
    expire_after_s: int | None = None
    last_message_at_ms: int | None = None
    is_finished: bool | None = None


class Channels(Answer):
    """Channels by name. If ``more`` is true, pass the last name as ``after`` to get the next page."""

    channels: list[Channel]
    more: bool


class Setting(Answer):
    """A topic setting, under Kafka's name."""

    name: str
    value: str
    is_default: bool


class Mirror(Answer):
    """The state of a mirrored channel.

    ``complete_at_ms`` is when all its partitions last had everything that the source had. ``state`` is
    ``current`` if that was within five minutes, and otherwise ``late``, or ``stopped`` with a
    ``stop_reason``. The time is null during the first copy (``copying``), while the keys are compared
    with the source's (``checking``), and if a leader does not respond (``unknown``).
    """

    state: str
    complete_at_ms: int | None
    stop_reason: str


class ChannelDetail(Answer):
    """A channel with its settings, and the state of the requested partition.

    ``member`` leads that partition, and ``tail`` is the position of its next message. ``stored_bytes`` is
    the size of its messages, of which ``archived_bytes`` are in the archive. ``bytes_s`` and ``lag_ms``
    describe its whole log. ``not_enforced`` maps each Kafka setting that has no effect to the reason.
    ``mirror`` is null unless the channel is a mirror. ``may_change`` is true if the user can send to it.
    """

    channel: Channel
    member: str
    tail: str
    bytes_s: float
    lag_ms: int
    not_enforced: dict[str, str]
    stored_bytes: int
    archived_bytes: int
    settings: list[Setting] = []
    may_change: bool = False
    mirror: Mirror | None = None


class ReplicaNode(Answer):
    """One open replica, by its last report, whose age is ``silent_ms``.

    ``state`` is loading, catching up, following or failed. ``lag_ms`` is the age of the oldest
    message that it had not applied then. An unknown lag is null.
    """

    name: str
    state: str
    is_stuck: bool
    is_saving: bool
    lag_messages: int | None
    lag_ms: int | None
    silent_ms: int
    failed_saves: int
    error: str | None


class ReplicaSnapshot(Answer):
    """A snapshot. A retired one was replaced, and stays only for a node that still uses it."""

    number: int
    saved_at_ms: int | None
    age_ms: int | None
    size_bytes: int
    messages: int
    node: str
    log: str | None
    damage: str | None
    is_retired: bool


class Replica(Answer):
    """The replicas with one name. ``partition`` is null unless they follow only that one.

    ``problem`` says why the service cannot trim the channel or delete old snapshots. Without a node,
    ``lag_messages`` counts what follows the newest snapshot, and ``lag_ms`` is the age of the oldest.
    ``vanished`` names the nodes that have lately fallen silent without closing.
    """

    name: str
    partition: int | None
    holds_messages: bool
    keep_snapshots: int
    keep_history_ms: int
    trim: bool
    stored_bytes: int
    nodes: list[ReplicaNode]
    snapshots: list[ReplicaSnapshot]
    problem: str | None
    lag_messages: int | None = None
    lag_ms: int | None = None
    vanished: list[str] = []


class Replicas(Answer):
    """The replicas of a channel and of its partitions."""

    channel: str
    replicas: list[Replica]


class Broadcast(Answer):
    """The broadcast that wrote a message. A barrier has one copy in each of its ``partitions``."""

    id: int
    key: str | None
    is_barrier: bool
    partitions: list[int]


class Message(msgspec.Struct, kw_only=True, omit_defaults=True):
    """A message, as ``woodpecker consume --format jsonl`` prints it, with its size and Kafka offset.

    Bytes that are not valid UTF-8 are in the field that ends in ``_base64``. A truncated payload is
    shorter than ``size_bytes``. A missing ``partition`` means 0. No other message has the same
    ``id``, not even after a restore.

    If the server has a schema registry, a framed payload also has its ``schema_id``, and either a
    ``decode_error`` or its JSON text in ``decoded_payload``, whose full size is ``decoded_bytes``.
    """

    place: str
    tick: int
    size_bytes: int
    partition: int = 0
    offset: int | None = None
    id: str | None = None
    type: str = ""
    key: str | None = None
    key_base64: str | None = None
    properties: list[tuple[str, str]] | None = None
    properties_base64: list[tuple[str, str]] | None = None
    payload: str | None = None
    payload_base64: str | None = None
    schema_id: int | None = None
    decoded_key: str | None = None
    decoded_payload: str | None = None
    decoded_bytes: int | None = None
    decode_error: str | None = None
    broadcast: Broadcast | None = None
    is_tombstone: bool = False


class Messages(Answer):
    """A page of messages. While ``is_end`` is false, pass ``next`` as ``from`` to continue.

    Pass ``older`` as ``before`` to get the previous page of a partition. It is empty if there is none.
    A search reports how many messages it ``searched``, and lists in ``open_transactions`` the partitions
    whose newest messages it could not see. The newest messages of all partitions have no ``next``, and
    ``unread_partitions`` lists the partitions that could not be read in time. ``decode_error`` is set if
    the filter may have missed a message because it could not be decoded. ``quota_notice`` is set if the
    request was slow and a quota limits reading the channel.
    """

    messages: list[Message]
    next: str
    older: str
    is_end: bool
    searched: int | None = None
    open_transactions: list[int] = []
    unread_partitions: list[int] = []
    decode_error: str = ""
    quota_notice: str = ""


class Tail(Answer):
    """An event of the live tail, with the newest messages since the previous event.

    ``count`` and ``size_bytes`` cover all new messages. ``left_out`` of them are not in ``messages``.
    To resume after this event, pass ``next`` as ``from``. It is empty if that is not possible.
    ``has_gap`` says that the resumed tail has skipped messages that it could not count.
    """

    messages: list[Message]
    count: int
    size_bytes: int
    left_out: int
    next: str = ""
    has_gap: bool = False


class Lag(Answer):
    """The backlog of a subscription. If ``is_exact`` is false, counting timed out and the backlog may be larger."""

    messages: int
    size_bytes: int
    age_ms: int
    is_exact: bool


class Queue(Answer):
    """The counts and settings of a shared subscription. ``rejected`` messages are not yet in the dead-letter channel, and ``trouble`` says why.

    ``dead_letters_state`` is "missing" if that channel does not exist, "hidden" if the user may not
    read it, and otherwise empty. The name of a hidden channel is null.
    """

    waiting: int
    running: int
    delayed: int
    dead: int
    rejected: int
    trouble: str
    workers: int
    is_at_limit: bool
    ack_wait_s: float
    max_deliveries: int
    dead_letters: str | None
    ordered: str | None
    holds_retention: bool
    busiest_key: str | None
    dead_letters_state: str = ""
    suspects: int = 0


class Subscription(Answer):
    """A subscription in one partition. Everything before ``place`` is acknowledged.

    ``holder`` is the client that opened it last. If ``lag`` is null, ``trouble`` says why.
    """

    name: str
    partition: int
    place: str
    holder: str
    filter: str
    lag: Lag | None
    trouble: str
    queue: Queue | None


class Letters(Answer):
    """The dead letters of a queue in one channel that no redrive has sent back."""

    queue: str
    channel: str
    lag: Lag


class Redrive(Answer):
    """In one partition, a queue's letters below the position ``before`` were sent back or skipped."""

    channel: str
    queue: str
    partition: int
    before: str


class Redrives(Answer):
    """The progress of the redrives from a dead-letter channel."""

    redrives: list[Redrive]


class Subscriptions(Answer):
    """The subscriptions of a channel. ``queues`` sums each shared one over its partitions.

    ``dead_letters`` has each queue's letters that no redrive has sent back, if they could be counted.
    ``letters`` lists them by the channel that holds them. Both omit what the user may not read.
    """

    channel: str
    subscriptions: list[Subscription]
    queues: dict[str, Queue]
    dead_letters: dict[str, Lag] = {}
    letters: list[Letters] = []


class GroupPartition(Answer):
    """A group's progress in one partition. ``messages`` is its lag, and ``member`` reads it.

    ``offset`` is the committed offset, or -1 if there is none.
    """

    topic: str
    partition: int
    offset: int
    end: int
    messages: int
    member: str = ""


class Group(Answer):
    """A Kafka group. ``protocol`` is classic, consumer or share.

    ``messages`` is its lag over all partitions, and ``age_ms`` is the age of the oldest unread message.
    """

    name: str
    state: str
    members: list[str]
    messages: int
    age_ms: int | None
    partitions: list[GroupPartition]
    protocol: str = ""


class Groups(Answer):
    """Groups by name. ``is_served`` is false if the service has never had a Kafka port."""

    is_served: bool
    groups: list[Group]


# ------------------------------------------------------------------------------------- logs


class Log(Answer):
    """A log. ``stored_bytes`` counts only its closed segments."""

    name: str
    mode: str
    is_ended: bool
    created_at_ms: int
    segments: int
    stored_bytes: int


class Logs(Answer):
    """Logs by name. If ``more`` is true, pass the last name as ``after`` to get the next page."""

    logs: list[Log]
    more: bool


class Segment(Answer):
    """A segment of a log. ``end_seq`` is null while it is open. ``where`` names its nodes, host or object."""

    id: int
    kind: str
    state: str
    epoch: int
    first_seq: int
    end_seq: int | None
    size_bytes: int
    opened_at_ms: int
    closed_at_ms: int
    where: str


class Cursor(Answer):
    """A consumer's stored position in a log."""

    name: str
    position: int
    lag: int


class Snapshot(Answer):
    """A replica's state before ``seq``. ``state`` is stored, listed, incomplete, useless or unknown."""

    replica: str
    seq: int
    state: str
    size_bytes: int | None
    stored_at_ms: int | None


class LogDetail(Answer):
    """A log with its newest 500 segments, oldest first."""

    log: Log
    first_seq: int
    tail: int
    epoch: int
    options: dict[str, str]
    cursors: list[Cursor]
    segments: list[Segment]
    losses: list[str]
    snapshots: list[Snapshot]


class Entry(msgspec.Struct, kw_only=True, omit_defaults=True):
    """An entry of a log. A truncated payload is shorter than ``size_bytes``."""

    seq: int
    size_bytes: int
    timestamp_us: int = 0
    payload: str | None = None
    payload_base64: str | None = None


class Entries(Answer):
    """A page of entries. Pass ``next`` as ``from`` to continue."""

    entries: list[Entry]
    next: int
    is_end: bool


# ------------------------------------------------------------------------------------- changes


class Change(Answer):
    """The preview of a change, or its result if ``is_done`` is true.

    To apply a previewed change, repeat the request with this value of ``confirm``. If ``may_change``
    is false, ``why_not`` gives the reason. A page makes the user type ``asks_for`` first, which is
    empty if the change destroys nothing.
    """

    command: str
    effect: str
    confirm: str
    may_change: bool
    is_done: bool
    why_not: str = ""
    asks_for: str = ""


# ------------------------------------------------------------------------------------- doctor


class Check(Answer):
    """One check of the store. ``ok`` is null if the result is only information."""

    name: str
    ok: bool | None
    detail: str


class Findings(Answer):
    """The results of ``woodpecker doctor``."""

    store: str
    usable: bool
    checks: list[Check]
    advice: str
