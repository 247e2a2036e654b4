"""The messages that users send and receive, and their columns on the wire."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, repeat
from reprlib import repr as brief
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Self, cast, overload

from msgspec import Struct

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.codec.broadcast_origin import has_origin, origin_in, with_origin
from woodpecker.streaming.core.broadcast_origin import BroadcastOrigin
from woodpecker.streaming.core.message_ids import message_id
from woodpecker.streaming.core.values import (
    TOMBSTONE,
    TYPE_MAX_CHARS,
    Boundary,
    PartitionId,
    Position,
    Properties,
    Where,
    is_tombstone,
    position_in,
)
from woodpecker.streaming.frames import Data, Messages
from woodpecker.streaming.settings import StreamSettings

Payload = bytes | bytearray | memoryview
Text = bytes | str
PropertyInput = Mapping[str, Text] | Mapping[bytes, Text] | Iterable[tuple[Text, Text]]

MESSAGE_OVERHEAD_BYTES = 64  # what a queued message costs besides its bytes, about
# No message has more, so these limits only keep absurd arguments out of the frames.
MOST_PAIRS, FILTER_MAX_BYTES = 25_000, 32 << 20
PLAIN = frozenset({bytes})
_BYTES_LIKE = (bytes, bytearray, memoryview)


class Tick(int):
    """A time in microseconds since 1970, to use as the ``start`` or ``end`` of a read.

    Write ``Tick(message.tick)``, because a plain integer would mean a seq.
    """

    __slots__ = ()


class _TickTuple(NamedTuple):
    tick: int


class TickSignal(_TickTuple):
    """A watermark: all messages up to this tick have been delivered. See ``Channel.consume``.

    Attributes:
        tick: Every later message has a tick above this one.
        position: Where to resume in order to get exactly the messages after this signal. Unlike a
            start at a tick, it raises ``OutOfRange`` if one of them was removed. It is None in a
            signal that you created.
    """

    # It is no field of the tuple, which released programs unpack and compare.
    position: Boundary | None = None


class PropertyDict(dict[bytes, bytes]):
    """A dict whose keys are bytes, but which also finds them by their text in UTF-8."""

    __slots__ = ()

    def __missing__(self, name: Text) -> bytes:
        if (value := self.get(name)) is None:
            raise KeyError(name)
        return value

    if TYPE_CHECKING:

        def __getitem__(self, name: Text) -> bytes: ...

    def __contains__(self, name: object) -> bool:
        return super().__contains__(_as_name(name))

    @overload
    def get(self, name: Text, default: None = None, /) -> bytes | None: ...
    @overload
    def get[T](self, name: Text, default: T, /) -> bytes | T: ...
    def get(self, name: Text, default: object = None, /) -> object:
        """Return the value of a property, or ``default``."""
        return super().get(_as_name(name), default)

    def __reduce__(self) -> tuple[type[dict[bytes, bytes]], tuple[dict[bytes, bytes]]]:
        # Its pickle must load where Woodpecker is older or missing, as that of a plain dict does.
        return dict, (dict(self),)


def _as_name(name: Any) -> Any:  # noqa: ANN401  other keys are looked up as they are
    return name.encode(errors="surrogatepass") if isinstance(name, str) else name


class Message:
    """One message of a channel.

    Consumers receive messages. You can also create them to send, as in
    ``Message(b"paid", key=b"7", type="event")``.

    Attributes:
        payload: Up to 64 MiB of bytes.
        key: Up to 4 KiB of bytes, or None.
        type: A label of your choice, up to 256 characters, or None.
        tick: The time at which the leader accepted the message, in microseconds since 1970. After
            a leader's crash it can be up to 5 seconds ahead, for up to 25 seconds. It
            is -1 in a message that you created.
        is_ephemeral: Whether it was sent only to connected consumers, without being stored.
    """

    _partition: int
    _partition_number: int  # set only if it differs from ``_partition``
    _origin: PartitionId | None
    _offset_shift: int | None  # the offset minus seq and index, which is the same for a whole frame

    __slots__ = (
        "_index", "_low", "_offset_shift", "_origin", "_partition", "_partition_number",
        "_properties", "_seq", "_term", "is_ephemeral", "key", "payload", "tick", "type",
    )  # fmt: skip

    def __init__(
        self,
        payload: Payload,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
    ) -> None:
        """Create a message to send.

        Args:
            payload: A bytes-like object. It is copied unless it is ``bytes``.
            key: Bytes, or a string that is encoded as UTF-8. An empty key means no key.
            properties: A mapping, or pairs with unique names. Strings are encoded as UTF-8. A name
                must not start with a zero byte.
            type: A label by which consumers can filter. An empty type means no type.
        Raises:
            InvalidRequest: An argument has the wrong type.
        """
        if not isinstance(payload, _BYTES_LIKE):
            raise InvalidRequest(f"a payload must be bytes-like, not {payload.__class__.__name__}")
        self.payload = payload if isinstance(payload, bytes) else bytes(payload)
        self.key = None if key is None else as_bytes(key, "a key") or None
        self.type = as_type(type)
        self._properties = as_properties(properties)
        self.is_ephemeral = False
        self.tick = -1
        self._seq = self._index = self._low = self._term = -1

    @classmethod
    def tombstone(cls, key: Text) -> Self:
        """Create a message that deletes a key in a compacted channel.

        Raises:
            InvalidRequest: The key is empty.
        """
        if not key:
            raise InvalidRequest(f"a tombstone needs a key, not {key!r}")
        return cls(b"", key=key, properties=((TOMBSTONE, b""),))

    def as_received(self, position: Position, *, partition: int = 0, barrier: bool = False) -> Self:
        """Return a copy that looks as if it had been read from a channel, for a unit test.

        Args:
            position: Its position, such as ``Position(7)``.
            partition: The number of its partition.
            barrier: Whether it is a barrier. Only ``StreamingClient.broadcast`` sends a real one.
        Raises:
            InvalidRequest: An argument is invalid.
        """
        if not isinstance(position, Position) or min(position.seq, position.index) < 0:
            raise InvalidRequest(f"position={brief(position)}: give one such as Position(7)")
        if type(partition) is not int or partition < 0:
            raise InvalidRequest(f"partition={brief(partition)}: give a number, 0 or more")
        if barrier and self.key is not None:
            raise InvalidRequest("barrier=True: a barrier goes to all partitions, and has no key")
        made = self.__class__(self.payload, key=self.key, properties=self.pairs, type=self.type)
        made._set_position(position, partition, is_barrier=barrier)  # noqa: SLF001  its own class
        return made

    def _set_position(self, position: Position, partition: int, *, is_barrier: bool) -> None:
        self._seq, self._index, self.tick = position.seq, position.index, position.tick
        self._low, self._term, self._offset_shift = position.low, position.term, 0
        self._origin, self._partition = PartitionId(0, partition, 1), partition
        if is_barrier:
            origin = BroadcastOrigin(id=self._seq + 1, is_barrier=True, partitions=(partition,))
            self._properties = with_origin(self._properties, origin, self._seq + self._index)

    @property
    def is_tombstone(self) -> bool:
        """Whether the message deletes its key. Its payload is then empty, or null in Kafka."""
        return is_tombstone(self.payload, self._properties)

    @property
    def properties(self) -> PropertyDict:
        """The properties as a dict of bytes. You can look a name up as bytes or as text."""
        return PropertyDict(self.pairs)

    @property
    def pairs(self) -> Properties:
        """The properties as pairs, in their original order."""
        pairs = self._properties
        # ``broadcast`` shows this one, and it must not be sent on with the message.
        return pairs[1:] if pairs and has_origin(pairs) and self._seq >= 0 else pairs

    @property
    def broadcast(self) -> BroadcastOrigin | None:
        """The broadcast or barrier that has written this message, or None.

        It is also None for a broadcast that was sent before the store reached feature level 10.
        """
        return origin_in(self._properties, self.offset) if self._properties else None

    @property
    def id(self) -> str:
        """A string by which to recognize a repeat, because every delivery has the same one.

        No other message has it, also in other channels and after a restore, which uses offsets and
        seqs again. A message that is sent twice is two messages, and a mirror's copy is another one.

        Raises:
            InvalidRequest: The message was not received from a channel, or is ephemeral.
        """
        if (found := id_of(self)) is None:
            raise InvalidRequest(f"{self!r} has no id: it was not received, or is ephemeral")
        return found

    @property
    def position(self) -> Position:
        """The message's position in its partition.

        Raises:
            InvalidRequest: The message was not received from a channel, or is ephemeral.
        """
        if self._seq < 0:
            raise InvalidRequest(f"{self!r} has no position: it was not received, or is ephemeral")
        origin = getattr(self, "_origin", None)
        return position_in(origin, self._seq, self._index, self.tick, self._low, self._term)

    @property
    def partition(self) -> int:
        """The index of the message's partition among those of the handle that you read through.

        For a handle to a single partition, such as ``orders:3``, this is always 0, unlike
        ``partition_number``.
        """
        try:
            return self._partition
        except AttributeError:  # mostly nobody sets it
            return 0

    @property
    def partition_number(self) -> int:
        """The number of the message's partition in its channel, such as 3 for ``orders:3``.

        It is the same through every handle. To identify a message, use ``id``.
        """
        try:
            return self._partition_number
        except AttributeError:
            return self.partition

    @property
    def offset(self) -> int | None:
        """The offset at which Kafka clients see the message in its partition.

        It is None if the message was not received from a channel, is ephemeral, or was written
        before the store reached feature level 2, which introduced offsets.
        """
        shift: int | None = getattr(self, "_offset_shift", None)
        return None if shift is None else shift + self._seq + self._index

    @property
    def size_bytes(self) -> int:
        """Internal: the approximate memory that the message takes in a queue."""
        size_bytes = MESSAGE_OVERHEAD_BYTES + len(self.payload)
        if self.key is not None:
            size_bytes += len(self.key)
        return size_bytes + _bytes_of(self._properties) if self._properties else size_bytes

    def check(self, settings: StreamSettings) -> None:
        """Internal: raise InvalidRequest if the message exceeds a limit."""
        if len(self.payload) > settings.message_max_bytes:
            raise self._too_large("payload", len(self.payload), settings.message_max_bytes)
        if self.key and len(self.key) > settings.key_max_bytes:
            raise self._too_large("key", len(self.key), settings.key_max_bytes)
        most_bytes = settings.properties_max_bytes
        if self._properties and (pairs_bytes := _bytes_of(self._properties)) > most_bytes:
            raise self._too_large("properties", pairs_bytes, most_bytes)
        if self.type is not None and len(self.type) > TYPE_MAX_CHARS:
            text = f"a type of {len(self.type)} characters; at most {TYPE_MAX_CHARS} are allowed"
            raise InvalidRequest(f"{self!r}: {text}")

    def _too_large(self, what: str, size: int, limit: int) -> InvalidRequest:
        return InvalidRequest(f"{self!r}: {what} of {size} bytes; at most {limit} are allowed")

    def snapshot(self) -> Item:
        """Internal: return what is sent of it, which no later change of its attributes reaches."""
        if not (pairs := self.pairs):
            return item_of(self.payload, self.key, None, self.type)
        made = Message(self.payload, key=self.key, type=self.type)
        made._properties = pairs
        return made

    def piece(self, first: int, end: int) -> Message:
        """Internal: return a part of the payload. The first part also has the other fields."""
        part = self.payload[first:end]
        if first:
            return Message(part)
        return Message(part, key=self.key, properties=self._properties, type=self.type)

    def __repr__(self) -> str:
        position = f", at {self._seq}.{self._index}" if self._seq >= 0 else ""
        return f"Message({len(self.payload)} bytes, key={brief(self.key)}, type={brief(self.type)}{position})"


def _bytes_of(pairs: Properties) -> int:
    size_bytes = 0
    for name, value in pairs:  # twice as fast as a generator
        size_bytes += len(name) + len(value)
    return size_bytes


def id_of(message: Message) -> str | None:
    """Return a message's id, or None if it has none."""
    origin: PartitionId | None = getattr(message, "_origin", None)
    if origin is None or not origin.created_tick or message.is_ephemeral:
        return None
    position = message.tick, message._seq, message._index  # noqa: SLF001  a class of this module
    return message_id(origin.created_tick, origin.number, *position)


def tell_partition(messages: Iterable[Message], index: int, first_number: int) -> None:
    """Record which of a handle's partitions the messages came from.

    Args:
        first_number: the number of the handle's first partition. Unless it is 0, there is no other.
    """
    if index:
        for message in messages:
            message._partition = index  # noqa: SLF001  a class of this module
    elif first_number:
        for message in messages:
            message._partition_number = first_number  # noqa: SLF001  the same


class Keyed(Struct, gc=False):
    """A payload with a key that is not empty, and no type.

    That is the usual message. It is made in a tenth of a ``Message``'s time, and the garbage
    collector never looks at it.
    """

    payload: bytes
    key: bytes
    pairs: Properties = ()
    pairs_bytes: int = 0
    type: ClassVar[None] = None


Item = Message | Keyed | bytes
"""What waits to be sent: a payload alone needs no object of its own."""


def item_of(
    payload: Payload | Message,
    key: Text | None,
    properties: PropertyInput | None,
    type_: str | None,
) -> Item:
    """Combine the arguments of ``send``, and copy those that may change. Raises: InvalidRequest."""
    if type(payload) is bytes and type_ is None:
        if key is not None and (key := key if type(key) is bytes else as_bytes(key, "a key")):
            if properties is None:
                return Keyed(payload, key)
            return Keyed(payload, key, pairs := as_properties(properties), _bytes_of(pairs))
        if properties is None:
            return payload
    if not isinstance(payload, Message):
        return Message(payload, key=key, properties=properties, type=type_)
    if key is not None or properties is not None or type_ is not None:
        raise InvalidRequest("key, properties and type belong in the Message that is given")
    return payload.snapshot()


def as_item(item: Payload | Message) -> Message | bytes:
    """What users give, as it waits to be sent. Raises: InvalidRequest."""
    return item if isinstance(item, Message | bytes) else Message(item)


def as_items(items: Iterable[Payload | Message], settings: StreamSettings) -> list[Item]:
    """The same of one batch; no Python code runs for each in a list of bytes.

    Raises: InvalidRequest, also as soon as an iterator has passed the limits of a batch.
    """
    if not isinstance(items, (list, tuple)):
        return _taken(items, settings)
    if len(items) > settings.batch_max_messages:
        raise oversized_batch(f"{len(items)} messages", settings.batch_max_messages)
    found: list[Any] = list(items)
    return found if PLAIN.issuperset(map(type, found)) else list(map(as_item, found))


def _taken(items: Iterable[Payload | Message], settings: StreamSettings) -> list[Item]:
    if isinstance(items, Mapping):
        raise InvalidRequest(
            "give a list of messages, not a mapping, which would send only its keys"
        )
    found, size_bytes = list[Item](), 0
    # A buffer is copied before the next is taken, because a generator may reuse it.
    for given in islice(items, settings.batch_max_messages + 1):
        if isinstance(given, bytes):
            size_bytes += len(given)
            found.append(given)
        else:
            message = given if isinstance(given, Message) else Message(given)
            size_bytes += message.size_bytes - MESSAGE_OVERHEAD_BYTES
            found.append(message)
        if size_bytes > settings.batch_max_bytes:
            raise oversized_batch(f"at least {size_bytes} bytes", settings.batch_max_bytes)
    if len(found) > settings.batch_max_messages:
        raise oversized_batch(f"at least {len(found)} messages", settings.batch_max_messages)
    return found


def oversized_batch(amount: str, limit: int) -> InvalidRequest:
    """Return the error for a batch that exceeds a limit."""
    return InvalidRequest(
        f"a batch of {amount} is larger than {limit}: "
        "send it in parts, in a transaction if they belong together"
    )


def as_message(item: Payload | Item) -> Message:
    """A payload as a message. Raises: InvalidRequest."""
    if isinstance(item, Keyed):
        return Message(item.payload, key=item.key, properties=item.pairs)
    return item if isinstance(item, Message) else Message(item)


def size_of(item: Item, settings: StreamSettings) -> int:
    """What it takes of a batch and of queues. Raises: InvalidRequest: larger than a message may be."""
    if type(item) is Keyed:
        payload_bytes, key_bytes = len(item.payload), len(item.key)
        if (
            payload_bytes <= settings.message_max_bytes
            and key_bytes <= settings.key_max_bytes
            and item.pairs_bytes <= settings.properties_max_bytes
        ):
            return MESSAGE_OVERHEAD_BYTES + payload_bytes + key_bytes + item.pairs_bytes
    elif type(item) is bytes and len(item) <= settings.message_max_bytes:
        return MESSAGE_OVERHEAD_BYTES + len(item)
    message = as_message(item)
    message.check(settings)
    return message.size_bytes


def checked_size(items: Sequence[Item], settings: StreamSettings) -> int:
    """The same of many; no Python code runs for each where all are bytes."""
    if PLAIN.issuperset(map(type, items)):
        sizes = list(map(len, items))  # type: ignore[arg-type]  # all are bytes
        if max(sizes, default=0) <= settings.message_max_bytes:
            return sum(sizes) + MESSAGE_OVERHEAD_BYTES * len(sizes)
    return sum(map(size_of, items, repeat(settings)))


def with_fields(items: Sequence[Item]) -> list[Message | Keyed]:
    """Return the items in forms that have a message's fields."""
    return [Message(item) if isinstance(item, bytes) else item for item in items]


def as_bytes(text: object, what: str) -> bytes:
    """Text as bytes. Raises: InvalidRequest: neither bytes nor str; ``what`` is named."""
    if isinstance(text, str):
        try:
            return text.encode()
        except UnicodeEncodeError as error:
            raise InvalidRequest(f"{what} is no text: {error}") from None
    if isinstance(text, _BYTES_LIKE):
        return bytes(text)
    raise InvalidRequest(f"{what} must be bytes or str, not {text!r}")


def as_type(type_: object) -> str | None:
    """A type of messages; empty is none. Raises: InvalidRequest: it is no text."""
    if type_ is None:
        return None
    if not isinstance(type_, str):
        raise InvalidRequest(f"the type of a message must be text, not {brief(type_)}")
    if not type_.isascii():
        as_bytes(type_, "a type")
    return type_ or None


def as_where(where: Where) -> Where:
    """A filter with texts and mappings as they stand in messages. Raises: InvalidRequest."""
    if not isinstance(where, Where):
        raise InvalidRequest(f"where={brief(where)}: a Where(type=, key=, properties=)")
    where = Where(
        type=where.type if where.type == "" else as_type(where.type),
        key=None if where.key is None else as_bytes(where.key, "a key"),
        properties=as_properties(where.properties),
    )
    size_bytes = sum(map(len, chain((where.type or "", where.key or b""), *where.properties)))
    if size_bytes > FILTER_MAX_BYTES:
        raise InvalidRequest(f"a filter of {size_bytes} bytes is larger than any message can match")
    return where


def as_properties(properties: PropertyInput | None) -> Properties:
    """Properties as pairs of bytes. Raises: InvalidRequest: no pairs, a name twice, a reserved name."""
    if properties is None or (not properties and isinstance(properties, (tuple, list, dict))):
        return ()
    try:
        items = properties.items() if type(properties) is dict else _first_items(properties)
        if len(items) > MOST_PAIRS:
            raise InvalidRequest(f"more than {MOST_PAIRS} properties: put them into the payload")
        # The calls would take half of the time.
        pairs = {
            k.encode() if type(k) is str and k.isascii() else as_bytes(k, "a property's name"):
            v.encode() if type(v) is str and v.isascii() else _as_value(k, v)
            for k, v in items
        }  # fmt: skip
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"properties must be a mapping or pairs: {error}") from None
    if len(pairs) < len(items):
        ((name, _),) = Counter(as_bytes(k, "a name") for k, _ in items).most_common(1)
        raise InvalidRequest(f"the property {brief(name)} appears twice: give each name once")
    for name in pairs:
        if name and not name[0]:
            raise InvalidRequest("names of properties that begin with a zero byte are reserved")
    return tuple(pairs.items())


def _as_value(name: object, value: object) -> bytes:
    return value if type(value) is bytes else as_bytes(value, f"the property {brief(name)}")


def _first_items(properties: PropertyInput) -> list[Any]:
    """Return the pairs, up to one more than the limit. Raises: TypeError."""
    given = properties.items() if isinstance(properties, Mapping) else properties
    items: list[Any] = list(islice(given, MOST_PAIRS + 1))
    if any(isinstance(item, (str, bytes)) for item in items):
        raise TypeError("a string is not a pair")
    return items


def to_columns(items: Sequence[Item]) -> Messages:
    """Messages as they are sent."""
    kinds = set(map(type, items))
    if kinds <= PLAIN:
        return Messages(payloads=items)  # type: ignore[arg-type]  # all are bytes
    if kinds == {Keyed}:
        keyed = cast("Sequence[Keyed]", items)
        pairs = [one.pairs for one in keyed]
        return Messages(
            payloads=[one.payload for one in keyed],
            keys=[one.key for one in keyed],
            properties=pairs if any(pairs) else (),
        )
    messages = with_fields(items)
    keys = [message.key or b"" for message in messages]
    properties = [message.pairs for message in messages]
    types = [message.type or "" for message in messages]
    return Messages(
        payloads=[message.payload for message in messages],
        keys=keys if any(keys) else (),
        properties=properties if any(properties) else (),
        types=types if any(types) else (),
    )


def from_data(data: Data, origin: PartitionId | None = None) -> Iterator[Message]:
    """Yield the messages of a frame from the partition ``origin``."""
    columns = data.messages
    is_ephemeral, low, term = data.ephemeral, data.low, data.term
    new, count = Message.__new__, len(columns)  # what a node sent needs no second look
    shift = None
    if data.offset >= 0 and count:
        shift = data.offset - data.seqs[0] - (data.indexes[0] if data.indexes else 0)
    for payload, key, type_, properties, tick, seq, index in zip(
        columns.payloads,
        columns.keys or repeat(None, count),
        columns.types or repeat(None, count),
        columns.properties or repeat((), count),
        data.ticks,
        repeat(-1, count) if is_ephemeral else data.seqs,
        data.indexes or repeat(0, count),
        strict=True,
    ):
        message = new(Message)
        message.payload = payload
        message.key = key or None
        message.type = type_ or None
        message._properties = properties  # noqa: SLF001
        message.is_ephemeral = is_ephemeral
        message.tick = tick
        message._seq = seq  # noqa: SLF001
        message._index = index  # noqa: SLF001
        message._low = low  # noqa: SLF001
        message._term = term  # noqa: SLF001
        message._origin = origin  # noqa: SLF001  set directly, for speed
        message._offset_shift = shift  # noqa: SLF001  only this module sets it
        yield message
