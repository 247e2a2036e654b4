"""The parameters of the routes of /api/v1, with their bounds and descriptions."""

from typing import Annotated

import msgspec
from msgspec import Meta

MOST = 1_000
PAYLOAD_MAX_BYTES = 1 << 20


class Asked(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """No parameters."""


Name = Annotated[str, Meta(description="The name.", max_length=256)]
Limit = Annotated[int, Meta(description="The maximum number of results.", ge=1, le=MOST)]
Prefix = Annotated[str, Meta(description="Return only names with this prefix.")]
After = Annotated[str, Meta(description="Return only names that sort after this one.")]
PayloadBytes = Annotated[
    int,
    Meta(description="Truncate payloads to this many bytes.", ge=0, le=PAYLOAD_MAX_BYTES),
]
Seq = Annotated[int, Meta(ge=0)]
Partition = Annotated[int, Meta(description="The number of the partition.", ge=0)]
Type = Annotated[str | None, Meta(description="Return only messages of this type.")]
Key = Annotated[str | None, Meta(description="Return only messages and broadcasts with this key.")]
Text = Annotated[
    str, Meta(description="Return only messages whose payload contains this text.", max_length=1024)
]
KeyBytes = Annotated[bytes | None, Meta(description="Like key, for a binary key in Base64.")]
TextBytes = Annotated[
    bytes, Meta(description="Like text, for binary data in Base64.", max_length=1024)
]
BarriersOnce = Annotated[
    bool,
    Meta(
        description="Treat the copies of a barrier in all partitions as one message. A search counts "
        "them once, but still returns each."
    ),
]
SomePartition = Annotated[Seq | None, Meta(description="Read only this partition.")]


class Named(Asked):
    """The name in the route's path."""

    name: Name


class OfPartition(Named):
    """One partition of a channel."""

    partition: Partition = 0


class Listing(Asked):
    """One page of a list of names."""

    prefix: Prefix = ""
    after: After = ""
    limit: Limit = 100


class Reading(Named):
    """Which messages to read. Without ``from`` and ``before``, the newest ones."""

    start: Annotated[
        str,
        Meta(
            description="Where to start: earliest, a seq, seq.index, tick:T, a time, a duration such "
            "as 1h, or the field next of the previous response."
        ),
    ] = msgspec.field(name="from", default="")
    before: Annotated[
        str, Meta(description="Return the messages before this seq or seq.index.")
    ] = ""
    partition: SomePartition = None
    all_partitions: Annotated[
        bool,
        Meta(
            description="Read all partitions. This is the default with key, type or text, unless a "
            "seq is given. Otherwise the default is partition 0."
        ),
    ] = False
    text: Text = ""
    limit: Limit = 100
    type: Type = None
    key: Key = None
    key_base64: KeyBytes = None
    text_base64: TextBytes = b""
    until_tick: Annotated[
        Seq | None, Meta(description="Search each partition only up to this tick, exclusively.")
    ] = None
    payload_bytes: PayloadBytes = 4096
    barriers_once: BarriersOnce = False


class Tailing(Named):
    """Which new messages to stream."""

    type: Type = None
    key: Key = None
    text: Text = ""
    key_base64: KeyBytes = None
    text_base64: TextBytes = b""
    start: Annotated[
        str,
        Meta(
            description="The field next of an earlier event, to resume after it, or latest. "
            "Without this parameter, events have no next."
        ),
    ] = msgspec.field(name="from", default="")
    partition: SomePartition = None
    payload_bytes: PayloadBytes = 1024
    barriers_once: BarriersOnce = False


class OfPartitions(Named):
    """A range of a channel's partitions."""

    first: Annotated[int, Meta(description="The number of the first partition.", ge=0)] = 0
    limit: Limit = MOST


class NewMessage(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A message to send. Without ``partition``, its key or else chance chooses the partition."""

    payload: str | None = None
    payload_base64: Annotated[bytes | None, Meta(description="A binary payload instead.")] = None
    key: str | None = None
    key_base64: Annotated[bytes | None, Meta(description="A binary key instead.")] = None
    type: str | None = None
    properties: dict[str, str] | None = None
    partition: Seq | None = None

    def __post_init__(self) -> None:
        if (self.payload is None) == (self.payload_base64 is None):
            raise ValueError("give either payload or payload_base64")
        if self.key is not None and self.key_base64 is not None:
            raise ValueError("give key or key_base64, but not both")


class Sending(Named):
    """A channel, and the message in the request's body."""

    body: NewMessage


class Counting(Named):
    """A channel whose subscriptions' lags are counted."""

    count_for_ms: Annotated[
        int, Meta(description="The time limit for counting all lags.", ge=0, le=10_000)
    ] = 1_000


class ReadingLog(Named):
    """Which entries to read. Without ``from``, the newest ones."""

    start: Annotated[Seq | None, Meta(description="The seq of the first entry.")] = msgspec.field(
        name="from", default=None
    )
    limit: Limit = 100
    payload_bytes: PayloadBytes = 4096


Confirm = Annotated[
    str, Meta(description="The field confirm of the preview. Without it, nothing changes.")
]


class Resetting(Named):
    """A subscription and its new position."""

    subscription: Annotated[str, Meta(description="The name of the subscription.", max_length=256)]
    to: Annotated[
        str, Meta(description="earliest, latest, a seq, seq.index, tick:T, a time, or a duration.")
    ]
    confirm: Confirm = ""


class Redriving(Named):
    """A queue, and the channel that holds its dead letters."""

    subscription: Annotated[str, Meta(description="The name of the queue.", max_length=256)]
    dead_letters: Annotated[
        str, Meta(description="By default, the queue's dead-letter channel.", max_length=256)
    ] = ""
    confirm: Confirm = ""


class ResettingGroup(Named):
    """A Kafka group and its new position in a topic."""

    topic: Annotated[
        str, Meta(description="The topic in which to reset the group.", max_length=256)
    ]
    to: Annotated[str, Meta(description="earliest, latest, an offset, a time, or a duration.")]
    confirm: Confirm = ""


class Deleting(Named):
    """The channel to delete."""

    confirm: Confirm = ""


class Retaining(Named):
    """A channel and its limits. One that is not given stays as it is."""

    age: Annotated[
        str, Meta(description="Seconds, or a duration such as 7d. 0 is no limit.", max_length=64)
    ] = ""
    size: Annotated[
        str,
        Meta(description="Bytes per partition, such as 10GB. 0 is no limit.", max_length=64),
    ] = ""
    confirm: Confirm = ""


class Creating(Retaining):
    """The channel to create."""

    partitions: Annotated[int, Meta(description="The number of partitions.", ge=1)] = 1


class Draining(Named):
    """The member to drain."""

    confirm: Confirm = ""
