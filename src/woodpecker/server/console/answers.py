"""What /api/v1 answers, as JSON. Members are never renamed or removed; new ones have a default.

Sizes end in ``_bytes``, times in ``_ms`` (since 1970, or a span) or ``_us``. Positions are text that ``from`` takes:
``seq`` or ``seq.index``.
"""

from __future__ import annotations

import msgspec


class Answer(msgspec.Struct, kw_only=True):
    """All members are always there."""


class Problem(Answer):
    """What went wrong: ``code`` as in the manual's page on the command line."""

    code: str
    message: str


class Error(Answer):
    """Every answer with a status of 400 and above."""

    error: Problem


class Login(Answer):
    """Show ``token`` as ``Authorization: Bearer TOKEN``; it ends after 12 hours."""

    token: str


# ------------------------------------------------------------------------------------- the service


class Need(Answer):
    """Something that a person should know. ``command`` mends it, or shows more."""

    level: str  # problem, notice
    text: str
    command: str


class Survival(Answer):
    """What an acknowledged message survives now: ``yes``, ``no``, or under which condition."""

    modes: list[str]
    process_dies: str
    power_fails: str
    disk_lost: str
    zone_lost: str


class Counters(Answer):
    """Of this process since it started: take the difference of two answers.

    ``ack_ms``: how many batches were acknowledged within so many milliseconds, as pairs; -1: any time.
    """

    at_ms: int
    entries: int
    entry_bytes: int
    delivered: int
    ack_ms: list[tuple[float, int]]


class Overview(Answer):
    """The service at a glance. ``has_service`` False: these are pages on a store alone.

    ``cost_per_month``: dollars for the present rate of requests at S3's prices, or null if they are free.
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


class Member(Answer):
    """One process that serves channels. ``state``: active, draining, frozen, gone."""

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


class Journal(Answer):
    """One LogStore node."""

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
    """A log that carries channels, and which member has it."""

    name: str
    log: str
    member: str
    term: int
    state: str
    channels: int
    bytes_s: float
    lag_ms: int
    why: str


class Members(Answer):
    """Everybody who takes part."""

    coordinator: str
    epoch: int
    members: list[Member]
    journals: list[Journal]
    pchannels: list[Pchannel]


# ------------------------------------------------------------------------------------- channels


class Channel(Answer):
    """One channel. ``retention_age_s`` and ``retention_bytes`` are None if there is no such limit."""

    name: str
    id: int
    pchannel: str
    partitions: int
    retention_age_s: int | None
    attributes: dict[str, str]
    compact: bool
    retention_bytes: int | None


class Channels(Answer):
    """By name; ``more``: ask again with ``after`` the last one."""

    channels: list[Channel]
    more: bool


class ChannelDetail(Answer):
    """One channel, with the member that serves it and where its next message will be: in the partition asked for.

    ``not_enforced`` maps each Kafka setting of the channel that has no effect to the reason.
    ``stored_bytes`` is the size of the messages that the partition keeps, and ``archived_bytes`` the part in its archive.
    """

    channel: Channel
    member: str
    tail: str
    bytes_s: float
    lag_ms: int
    not_enforced: dict[str, str]
    stored_bytes: int
    archived_bytes: int


class Message(msgspec.Struct, kw_only=True, omit_defaults=True):
    """As ``woodpecker consume --format jsonl`` prints it, with its size.

    Bytes that are no UTF-8 stand in the member with ``_base64``. A payload that was cut is shorter than ``size_bytes``.
    """

    place: str
    tick: int
    size_bytes: int
    partition: int = 0
    type: str = ""
    key: str | None = None
    key_base64: str | None = None
    properties: list[tuple[str, str]] | None = None
    properties_base64: list[tuple[str, str]] | None = None
    payload: str | None = None
    payload_base64: str | None = None


class Messages(Answer):
    """In their order. ``next``: give it as ``from`` to go on; ``is_end``: there were no more.

    ``older``: give it as ``before`` for what lies before them; "": nothing does.
    """

    messages: list[Message]
    next: str
    older: str
    is_end: bool


class Tail(Answer):
    """One event of the live tail: the newest messages since the last one.

    ``count``, ``size_bytes``: all that came; ``left_out``: those of them that are not among ``messages``.
    """

    messages: list[Message]
    count: int
    size_bytes: int
    left_out: int


class Lag(Answer):
    """What a subscription has before it. ``is_exact`` False: there is more than was counted in time."""

    messages: int
    size_bytes: int
    age_ms: int
    is_exact: bool


class Queue(Answer):
    """The counts and settings of a shared subscription. ``rejected`` messages are not yet in the dead-letter channel, and ``trouble`` says why."""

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


class Subscription(Answer):
    """One subscription in one partition; all below ``place`` is acknowledged. ``lag`` None: it could not be counted, see ``trouble``."""

    name: str
    partition: int
    place: str
    holder: str
    filter: str
    lag: Lag | None
    trouble: str
    queue: Queue | None


class Subscriptions(Answer):
    """Of one channel, by name. ``queues`` has each shared subscription, summed over its partitions."""

    channel: str
    subscriptions: list[Subscription]
    queues: dict[str, Queue]


class GroupPartition(Answer):
    """How far a group is in one partition of a topic; ``offset``: the next one it reads, or -1 without a commit."""

    topic: str
    partition: int
    offset: int
    end: int
    messages: int


class Group(Answer):
    """A group of Kafka's consumers. ``messages``: before it, in all partitions; ``age_ms``: of the first of them."""

    name: str
    state: str
    members: list[str]
    messages: int
    age_ms: int | None
    partitions: list[GroupPartition]


class Groups(Answer):
    """By name. ``is_served`` False: Kafka's clients are not served here, and never were."""

    is_served: bool
    groups: list[Group]


# ------------------------------------------------------------------------------------- logs


class Log(Answer):
    """A log as its record says; ``stored_bytes`` of closed segments only."""

    name: str
    mode: str
    is_ended: bool
    created_at_ms: int
    segments: int
    stored_bytes: int


class Logs(Answer):
    """By name; ``more``: ask again with ``after`` the last one."""

    logs: list[Log]
    more: bool


class Segment(Answer):
    """A part of a log. ``end_seq`` None: it is open. ``where``: its nodes, host or object."""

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
    """A durable place of a consumer in a log."""

    name: str
    position: int
    lag: int


class LogDetail(Answer):
    """One log; ``segments``: the newest, oldest first."""

    log: Log
    first_seq: int
    tail: int
    epoch: int
    options: dict[str, str]
    cursors: list[Cursor]
    segments: list[Segment]
    losses: list[str]


class Entry(msgspec.Struct, kw_only=True, omit_defaults=True):
    """An entry of a log. A payload that was cut is shorter than ``size_bytes``."""

    seq: int
    size_bytes: int
    timestamp_us: int = 0
    payload: str | None = None
    payload_base64: str | None = None


class Entries(Answer):
    """In their order. ``next``: give it as ``from`` to go on."""

    entries: list[Entry]
    next: int
    is_end: bool


# ------------------------------------------------------------------------------------- changes


class Change(Answer):
    """What a command does, or (``is_done``) has done. To have it done, ask again with ``confirm`` as it is here."""

    command: str
    effect: str
    confirm: str
    may_change: bool
    is_done: bool


# ------------------------------------------------------------------------------------- doctor


class Check(Answer):
    """One thing that was tried. ``ok`` None: worth knowing, neither good nor bad."""

    name: str
    ok: bool | None
    detail: str


class Findings(Answer):
    """What ``woodpecker doctor`` found."""

    store: str
    usable: bool
    checks: list[Check]
    advice: str
