"""Converts frames, requests and replies to and from the messages of ``woodpecker.streaming.v1``.

A class and its protobuf message have the same fields and the same name, except that the
messages of requests end in ``Request``. The converters are therefore generated once from the
descriptors. A field whose default is not zero is ``optional`` in protobuf, where unset means that
default. Columns are copied as a whole.
"""

import dataclasses
import sys
from collections import deque
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import MISSING
from enum import StrEnum
from functools import cached_property
from io import BytesIO
from itertools import accumulate, chain, compress, pairwise, repeat
from operator import attrgetter, call, itemgetter
from typing import Any

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from msgspec import DecodeError, Struct, structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.work_budget import TURN_WORK
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.core import memory, refusals, values
from woodpecker.streaming.core.cluster import health, put_budget
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import EndForm, StartForm
from woodpecker.streaming.message_columns import (
    MESSAGE_VALUES,
    STEP_VALUES,
    StoredPayloads,
    joined_columns,
    pair_counts,
    parts_of,
    steps_of,
    unpack_payloads,
    values_of,
)
from woodpecker.streaming.message_columns import (
    packed as packed_properties,
)
from woodpecker.streaming.requests import Request, erasure, moved_keys
from woodpecker.streaming.requests import adoption as adoption_requests
from woodpecker.streaming.requests import backup as backup_requests
from woodpecker.streaming.requests import broadcasts as broadcast_requests
from woodpecker.streaming.requests import cluster as cluster_requests
from woodpecker.streaming.requests import deleting as deleting_requests
from woodpecker.streaming.requests import finishing as finishing_requests
from woodpecker.streaming.requests import groups as group_requests
from woodpecker.streaming.requests import holds as hold_requests
from woodpecker.streaming.requests import keys as key_requests
from woodpecker.streaming.requests import mirror as mirror_requests
from woodpecker.streaming.requests import modes as mode_requests
from woodpecker.streaming.requests import newest as newest_requests
from woodpecker.streaming.requests import partitions as partition_requests
from woodpecker.streaming.requests import parts as part_requests
from woodpecker.streaming.requests import queues as queue_requests
from woodpecker.streaming.requests import replicas as replica_requests
from woodpecker.streaming.requests import retention as retention_requests
from woodpecker.streaming.requests import splits as split_requests
from woodpecker.streaming.transport.direct import Encoded, Pieces
from woodpecker.streaming.transport.grpc_bounds import Parser, most_values
from woodpecker.streaming.transport.grpc_wire import head_of, pieces_of, split_off, varints
from woodpecker.streaming.transport.services import StreamKind
from woodpecker.streaming.v1 import (
    assignment_pb2,
    broadcast_pb2,
    handler_pb2,
    manager_pb2,
    mirrors_pb2,
    parts_pb2,
    queues_pb2,
    replicas_pb2,
    values_pb2,
    work_pb2,
)

Put = Callable[[Any, Any], None]  # (message, value): sets one field
Get = Callable[[Any], Any]  # message -> value of one field
Shape = tuple[Put, Get]  # fills and reads a whole message

FILES = (
    values_pb2,
    work_pb2,
    handler_pb2,
    manager_pb2,
    assignment_pb2,
    broadcast_pb2,
    queues_pb2,
    replicas_pb2,
    mirrors_pb2,
    parts_pb2,
)
ENUMS: Mapping[str, tuple[type[StrEnum], StrEnum | None]] = {
    "Disposition": (Disposition, None),
    "StartForm": (StartForm, None),
    "EndForm": (EndForm, None),
    "GuardStep": (key_requests.GuardStep, None),
    "Fit": (hold_requests.Fit, None),
    "RefusalClass": (ErrorCode, ErrorCode.UNKNOWN),  # for a code from a newer server
}
JOINED_FROM_BYTES = 128 << 10  # below it protobuf's encoder is quicker
# No message has this many properties, not even one with the most headers that Kafka's port takes.
UNMATCHED_PROPERTIES = 25_000
STEP_BYTES = 4 << 20  # a larger payload is copied into its frame in steps
_COPY = itemgetter(slice(None))
_run = deque[Any](maxlen=0).extend  # exhausts an iterator


def _named() -> dict[str, type[Any]]:
    found = {
        kind.__name__: kind
        for module in (
            values,
            refusals,
            health,
            memory,
            put_budget,
            frames,
            partition_requests,
            newest_requests,
            cluster_requests,
            queue_requests,
            retention_requests,
            replica_requests,
            adoption_requests,
            deleting_requests,
            finishing_requests,
            mode_requests,
            work_frames,
            mirror_requests,
            part_requests,
            split_requests,
            backup_requests,
            group_requests,
            hold_requests,
            key_requests,
            moved_keys,
            erasure,
            broadcast_requests,
        )
        for kind in vars(module).values()
        if isinstance(kind, type) and (dataclasses.is_dataclass(kind) or issubclass(kind, Struct))
    }
    found["Use"] = found.pop("QuotaUsage")  # its name in manager.proto
    asked = [kind for kind in found.values() if issubclass(kind, Request)]
    return found | {f"{kind.__name__}Request": kind for kind in asked}


_CLASSES = _named()
_shapes: dict[str, Shape] = {}


def invalid(text: str) -> Refused:
    """Return the refusal of an invalid frame or request."""
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))


def shape_of(descriptor: Descriptor) -> Shape:
    """Return the functions that fill and read a message of this type."""
    if descriptor.full_name not in _shapes:
        _shapes[descriptor.full_name] = _make_shape(descriptor)
    return _shapes[descriptor.full_name]


def _make_shape(descriptor: Descriptor) -> Shape:
    if descriptor.name == "Messages":
        return _put_messages, _get_messages
    cls = _CLASSES.get(descriptor.name)
    if cls is None:
        return _pair_shape(descriptor)
    defaults = defaults_of(cls)
    # Keywords that are not interned are compared with each parameter, letter by letter.
    fields = {sys.intern(field.name): field for field in descriptor.fields}
    parts = {name: _field(field, defaults[name]) for name, field in fields.items()}
    # Most fields are plain numbers or text, for which a call would cost more than the copy.
    plain = [name for name, field in fields.items() if _is_plain(field)]
    columns = [name for name, field in fields.items() if _is_column(field)]
    # Optional fields are mostly absent, and then need no call either.
    optional = [name for name, field in fields.items() if _is_optional(field, defaults)]
    others = [name for name in parts if name not in (*plain, *columns, *optional)]
    plain_of, columns_of, others_of = _getter(plain), _getter(columns), _getter(others)
    puts, gets = [parts[name][0] for name in others], [parts[name][1] for name in others]
    column_puts = [parts[name][0] for name in columns]

    def fill(message: Any, value: Any) -> None:
        found = plain_of(value)
        _run(map(setattr, repeat(message), compress(plain, found), filter(None, found)))
        if puts:
            _run(map(call, puts, repeat(message), others_of(value)))
        if columns:
            found = columns_of(value)
            _run(map(call, compress(column_puts, found), repeat(message), filter(None, found)))
        for name in optional:
            if (field := getattr(value, name)) is not None:
                parts[name][0](message, field)

    def read(message: Any) -> Any:
        given = dict(zip(plain, plain_of(message), strict=True))
        if gets:
            given.update(zip(others, map(call, gets, repeat(message)), strict=True))
        if columns:
            # Slicing a repeated field is much faster than iterating it, which ends with an exception.
            given.update(zip(columns, map(tuple, map(_COPY, columns_of(message))), strict=True))
        for name in optional:
            given[name] = parts[name][1](message) if message.HasField(name) else None
        return cls(**given)

    return fill, read


def _getter(names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Return a function that gives these attributes as a tuple, however few they are."""
    if len(names) > 1:
        return attrgetter(*names)
    if names:
        return lambda value: (getattr(value, names[0]),)
    return lambda _: ()


def defaults_of(cls: type[Any]) -> dict[str, Any]:
    """Return the default of each field of a frame, or ``MISSING`` if it has none."""
    if issubclass(cls, Struct):
        return {
            field.name: MISSING if field.required else field.default
            for field in structs.fields(cls)
        }
    return {
        field.name: field.default if field.default_factory is MISSING else field.default_factory()
        for field in dataclasses.fields(cls)
    }


def _absent(message: Any, name: str, default: Any) -> Any:
    """Return the value of a field that is not set. Raises: Refused(INVALID): it must be set."""
    if default is MISSING:
        raise invalid(f"{message.DESCRIPTOR.name}: a field is missing: {name}")
    return default


def _pair_shape(descriptor: Descriptor) -> Shape:
    """Return the shape of a message that stands for a tuple of its fields."""
    parts = [_field(field, MISSING) for field in descriptor.fields]

    def fill(message: Any, value: Any) -> None:
        for (put, _), element in zip(parts, value, strict=True):
            put(message, element)

    def read(message: Any) -> Any:
        return tuple(get(message) for _, get in parts)

    return fill, read


def _field(field: FieldDescriptor, default: Any) -> tuple[Put, Get]:
    name = field.name
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        return _map_field(name, field.message_type)
    if field.message_type is not None:
        shape = shape_of(field.message_type)
        return _repeated_message(name, shape) if _is_many(field) else _message(name, shape, default)
    if _is_many(field):
        return _column(field)
    if field.enum_type is not None:
        return _enum(name, field.enum_type)
    return _optional(name, default) if field.has_presence else _scalar(name)


def _is_plain(field: FieldDescriptor) -> bool:
    return not (field.message_type or field.enum_type or field.has_presence or _is_many(field))


def _is_optional(field: FieldDescriptor, defaults: dict[str, Any]) -> bool:
    return field.has_presence and field.enum_type is None and defaults[field.name] is None


def _is_column(field: FieldDescriptor) -> bool:
    return field.message_type is None and _is_many(field)


def _is_many(field: FieldDescriptor) -> bool:
    # Newer versions of protobuf have replaced `label` with `is_repeated`.
    described: Any = field
    if hasattr(described, "is_repeated"):
        return bool(described.is_repeated)
    return bool(described.label == described.LABEL_REPEATED)


def _scalar(name: str) -> tuple[Put, Get]:
    def put(message: Any, value: Any) -> None:
        if value:
            setattr(message, name, value)

    return put, lambda message: getattr(message, name)


def _optional(name: str, default: Any) -> tuple[Put, Get]:
    def put(message: Any, value: Any) -> None:
        if value != default:
            setattr(message, name, value)

    def get(message: Any) -> Any:
        return getattr(message, name) if message.HasField(name) else _absent(message, name, default)

    return put, get


def _enum(name: str, descriptor: EnumDescriptor) -> tuple[Put, Get]:
    cls, unknown = ENUMS[descriptor.name]
    prefix = "".join(f"_{letter}" if letter.isupper() else letter for letter in descriptor.name)
    prefix = prefix.removeprefix("_").upper()
    numbers = {
        member: descriptor.values_by_name[f"{prefix}_{member.name}"].number for member in cls
    }
    members = {number: member for member, number in numbers.items()}

    def put(message: Any, value: Any) -> None:
        setattr(message, name, numbers[value])

    def get(message: Any) -> Any:
        number = getattr(message, name)
        found = members.get(number, unknown)
        if found is None:
            raise invalid(f"{name}: {descriptor.name} {number} is not known here")
        return found

    return put, get


def _message(name: str, shape: Shape, default: Any) -> tuple[Put, Get]:
    fill, read = shape

    def put(message: Any, value: Any) -> None:
        if value != default:
            inner = getattr(message, name)
            inner.SetInParent()
            fill(inner, value)

    def get(message: Any) -> Any:
        if message.HasField(name):
            return read(getattr(message, name))
        return _absent(message, name, default)

    return put, get


def _repeated_message(name: str, shape: Shape) -> tuple[Put, Get]:
    fill, read = shape

    def put(message: Any, value: Any) -> None:
        if value:
            many = getattr(message, name)
            for element in value:
                fill(many.add(), element)

    return put, lambda message: tuple(map(read, getattr(message, name)[:]))


def _column(field: FieldDescriptor) -> tuple[Put, Get]:
    name, is_int64 = field.name, field.type == FieldDescriptor.TYPE_INT64

    def put(message: Any, value: Any) -> None:
        if type(value) is range and is_int64 and (packed := varints(value)):
            message.MergeFromString(head_of(field.number, len(packed)) + packed)
        else:
            getattr(message, name).extend(value)

    return put, lambda message: tuple(getattr(message, name)[:])


def _map_field(name: str, entry: Descriptor) -> tuple[Put, Get]:
    inner = entry.fields_by_name["value"].message_type
    if inner is None:
        # Even an empty map is slow to copy.
        return (
            lambda message, value: getattr(message, name).update(value) if value else None,
            lambda message: dict(found) if (found := getattr(message, name)) else {},
        )
    fill, read = shape_of(inner)

    def put(message: Any, value: Any) -> None:
        for key, element in value.items():
            fill(getattr(message, name)[key], element)

    return put, lambda message: {
        key: read(element) for key, element in getattr(message, name).items()
    }


# ------------------------------------------------------------------------------ messages in columns


def _put_messages(message: Any, value: frames.Messages) -> None:
    message.payloads.extend(value.payloads)
    if value.keys:
        message.keys.extend(value.keys)
    if value.types:
        message.types.extend(value.types)
    if value.properties:
        message.property_counts.extend(pair_counts(value))
        pairs = list(chain.from_iterable(value.properties))
        message.property_names.extend([pair[0] for pair in pairs])
        message.property_values.extend([pair[1] for pair in pairs])


def _needs_steps(value: frames.Messages) -> bool:
    return bool(value.properties or value.types) and values_of(value) > STEP_VALUES


def _without_payloads(value: frames.Messages) -> bytes:
    message = values_pb2.Messages()
    _put_messages(message, structs.replace(value, payloads=()))
    return message.SerializeToString()


def _get_messages(message: Any, stored: Sequence[bytes] = ()) -> frames.Messages:
    payloads = stored or message.payloads
    count = len(payloads)
    if count == 1 and not stored and len(message.ListFields()) == 1:
        return frames.Messages(payloads=(payloads[0],))
    counts = _checked_counts(message, count)
    return frames.Messages(
        payloads=tuple(payloads[:]),
        keys=tuple(message.keys[:]),
        properties=_properties(message, counts, 0) if counts else (),
        types=tuple(message.types[:]),
    )


def _getting_messages(
    message: Any, payloads: Sequence[bytes]
) -> Generator[int, None, frames.Messages]:
    """Do the same as ``_get_messages`` in steps, and pack the properties."""
    counts, parts, first = _checked_counts(message, len(payloads)), [], 0
    for begin, end, work in steps_of(len(payloads), counts):
        yield work
        part = frames.Messages(
            payloads=payloads[begin:end],
            keys=message.keys[begin:end],
            properties=packed_properties(_properties(message, counts[begin:end], first)) or (),
            types=message.types[begin:end],
        )
        parts.append(part)
        first += sum(counts[begin:end])
    return joined_columns(parts)


def _with_messages(frame: Any, messages: frames.Messages) -> Any:
    replace = structs.replace if isinstance(frame, Struct) else dataclasses.replace
    return replace(frame, messages=messages)


def _shortened(column: Sequence[int]) -> Sequence[int]:
    return (column[0],) if type(column) is range and column.step == 1 else column


def _with_stored(frame: frames.Data, messages: frames.Messages) -> frames.Data:
    """Complete a frame that came with ``stored_payloads``."""
    seqs, ticks = (
        range(column[0], column[0] + len(messages)) if len(column) == 1 else column
        for column in (frame.seqs, frame.ticks)
    )
    return dataclasses.replace(frame, seqs=seqs, ticks=ticks, messages=messages)


def _shortening_filter(properties: Any) -> Generator[int]:
    """Remove from a huge filter the properties that cannot change what it matches."""
    if len(properties) <= UNMATCHED_PROPERTIES:
        return
    distinct: dict[tuple[bytes, bytes], None] = {}
    for at in range(0, len(properties), TURN_WORK):
        distinct |= {(pair.name, pair.value): None for pair in properties[at : at + TURN_WORK]}
        yield TURN_WORK
        if len(distinct) >= UNMATCHED_PROPERTIES:
            break
    del properties[:]
    for name, value in distinct:
        properties.add(name=name, value=value)


def _checked_counts(message: Any, count: int) -> list[int]:
    """Return the number of each message's properties. Raises: Refused: the columns do not agree."""
    total = len(message.property_names)
    for name in ("keys", "types", "property_counts"):
        if len(getattr(message, name)) not in {0, count}:
            raise invalid(f"Messages: {name} is neither empty nor as long as payloads ({count})")
    counts: list[int] = message.property_counts[:]
    if sum(counts) != total or len(message.property_values) != total:
        raise invalid("Messages: property_counts, property_names and property_values do not agree")
    return counts


def _properties(message: Any, counts: Sequence[int], first: int) -> tuple[values.Properties, ...]:
    own = slice(first, first + sum(counts))
    pairs = tuple(zip(message.property_names[own], message.property_values[own], strict=True))
    return tuple([pairs[a:b] for a, b in pairwise(accumulate(counts, initial=0))])


# ------------------------------------------------------------------------------ streams and requests


class FrameCodec:
    """Encodes and decodes the frames of one direction of a stream."""

    def __init__(self, wrapper: Descriptor) -> None:
        self.message: type[Message] = GetMessageClass(wrapper)
        # A value takes a tag and a byte, unless it is packed. A producer packs only the counts of
        # properties, which become objects only if each has its payload.
        self._parse = Parser(self.message, 2 if wrapper.name == "ProduceUp" else 1)
        self._name = wrapper.name
        self._stored_number = _number_of(wrapper, "stored_payloads")
        self._stored_tag = self._stored_number and head_of(self._stored_number, 0)[:1]
        self._puts: dict[type[Any], tuple[str, Put, bool]] = {}
        self._numbers: dict[str, int] = {}
        self._gets: dict[str, Get] = {}
        for field in wrapper.oneofs_by_name["frame"].fields:
            assert field.message_type is not None, field.name
            put, get = shape_of(field.message_type)
            kind = _CLASSES[field.message_type.name]
            self._puts[kind] = field.name, put, "messages" in field.message_type.fields_by_name
            self._gets[field.name] = get
            self._numbers[field.name] = field.number

    def encode(self, frame: Any) -> bytes:
        """Return the frame's bytes on the wire."""
        name, fill, has_messages = self._puts[type(frame)]
        if has_messages and sum(map(len, frame.messages.payloads)) >= JOINED_FROM_BYTES:
            return b"".join(self._pieces(frame, _without_payloads(frame.messages)))
        message: Any = self.message()
        inner = getattr(message, name)
        inner.SetInParent()
        fill(inner, frame)
        return message.SerializeToString()  # type: ignore[no-any-return]  # bytes

    def encode_or_steps(self, frame: Any) -> bytes | Generator[int, None, bytes]:
        """Do the same as ``encode``, or return the steps that do so if that would take long."""
        if self._puts[type(frame)][2]:
            own = frame.messages
            if _needs_steps(own):
                return self._encoding(frame)
            if len(own.payloads) == 1 and len(own.payloads[0]) > STEP_BYTES:
                return self._copying(frame)
        return self.encode(frame)

    def encode_stored(
        self, frame: frames.Data, payloads: StoredPayloads
    ) -> Encoded | Generator[int, None, bytes]:
        """Do the same as ``encode_or_steps``, but pass the frame's payloads on without a copy."""
        if not (stored := payloads.data) or _needs_steps(frame.messages):
            return self.encode_or_steps(frame)
        seqs, ticks = _shortened(frame.seqs), _shortened(frame.ticks)
        messages = structs.replace(frame.messages, payloads=())
        rest = dataclasses.replace(frame, seqs=seqs, ticks=ticks, messages=messages)
        head = head_of(self._stored_number, len(payloads.head) + len(stored)) + payloads.head
        return Pieces(head, stored, self.encode(rest))

    def _encoding(self, frame: Any) -> Generator[int, None, bytes]:
        # In protobuf, a repeated field continues wherever it occurs again.
        columns = []
        for _, part, work in parts_of(frame.messages):
            columns.append(_without_payloads(part))
            yield work
        return b"".join(self._pieces(frame, b"".join(columns)))

    def _copying(self, frame: Any) -> Generator[int, None, bytes]:
        *heads, payload = self._pieces(frame, _without_payloads(frame.messages))
        # Unlike a bytearray, this turns into bytes without another copy.
        data = BytesIO(bytes(sum(map(len, heads)) + len(payload)))
        data.writelines(heads)
        for at in range(0, len(payload), STEP_BYTES):
            data.write(memoryview(payload)[at : at + STEP_BYTES])
            yield TURN_WORK
        return data.getvalue()

    def _pieces(self, frame: Any, columns: bytes) -> list[bytes]:
        name, fill, _ = self._puts[type(frame)]
        inner = getattr(self.message(), name)
        fill(inner, _with_messages(frame, frames.Messages(payloads=())))
        inner.ClearField("messages")
        number = inner.DESCRIPTOR.fields_by_name["messages"].number
        path = ((self._numbers[name], inner.SerializeToString()), (number, columns))
        return pieces_of(path, frame.messages.payloads)

    def parse(self, data: bytes | memoryview) -> tuple[Any, Sequence[bytes]]:
        """Return the message in a server's bytes, and its ``stored_payloads``.

        Protobuf would copy those twice more. Raises: Refused(INVALID); protobuf's DecodeError.
        """
        parse: Any = self.message.FromString
        if data[:1] != self._stored_tag:
            return parse(data), ()
        stored, rest = split_off(self._stored_number, data)
        try:
            return parse(rest), unpack_payloads(stored)
        except DecodeError as error:
            raise invalid(f"{self._name}: stored_payloads: {error}") from None

    def reading(self, data: bytes | memoryview) -> Generator[int, None, Any]:
        """Do the same as ``read``, and yield the work of each step."""
        return (yield from self.decoding((yield from self._parse.in_steps(data))))

    def decoding(self, message: Any, stored: Sequence[bytes] = ()) -> Generator[int, None, Any]:
        """Do the same as ``decode``, and yield the work of each step."""
        name = message.WhichOneof("frame")
        if name == "subscribe":
            yield from _shortening_filter(message.subscribe.where.properties)
        if name is None or not hasattr(inner := getattr(message, name), "messages"):
            return self.decode(message)
        columns = inner.messages
        payloads = stored or columns.payloads
        if MESSAGE_VALUES * len(payloads) + len(columns.property_names) <= STEP_VALUES:
            return self.decode(message, stored)
        messages = yield from _getting_messages(columns, payloads)
        columns.Clear()
        return (_with_stored if stored else _with_messages)(self.decode(message), messages)

    def read(self, data: bytes | memoryview) -> Any:
        """Do the same as ``decode`` for the bytes of a client that is not trusted."""
        return self.decode(self._parse(data))

    def decode(self, message: Any, stored: Sequence[bytes] = ()) -> Any:
        """Return the frame, or None if its kind is unknown and may be ignored.

        Raises: Refused(INVALID): it is invalid, or its kind is unknown but required.
        """
        if stored:
            messages = _get_messages(message.data.messages, stored)
            message.data.messages.Clear()
            return _with_stored(self.decode(message), messages)
        name = message.WhichOneof("frame")
        if name is not None:
            return self._gets[name](getattr(message, name))
        if message.required:
            raise invalid(f"a required frame of {self._name} is not known to this version")
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamMethod:
    """A streaming method of the services. ``up`` is the direction from client to server."""

    path: str
    up: FrameCodec
    down: FrameCodec


class UnaryMethod:
    """A unary request of the services."""

    def __init__(self, path: str, request: Descriptor, reply: Descriptor) -> None:
        self.path = path
        self.request_message: type[Message] = GetMessageClass(request)
        self.parse_request = Parser(self.request_message, most=most_values(request))
        self.reply_message: type[Message] = GetMessageClass(reply)
        self.parse_reply: Callable[[bytes], Any] = self.reply_message.FromString
        self._descriptors = request, reply

    # A command uses one or two of the many methods, so the converters are made on first use.
    @cached_property
    def _request(self) -> Shape:
        return shape_of(self._descriptors[0])

    @cached_property
    def _reply(self) -> Shape:
        return shape_of(self._descriptors[1])

    def encode_request(self, request: Request[Any]) -> bytes:
        """Return a request's bytes on the wire."""
        message = self.request_message()
        self._request[0](message, request)
        return message.SerializeToString()

    def read_request(self, data: bytes) -> Request[Any]:
        """Convert the bytes of a client that is not trusted. Raises: Refused(INVALID)."""
        return self.decode_request(self.parse_request(data))

    def decode_request(self, message: Message) -> Request[Any]:
        """Convert a protobuf message to a request. Raises: Refused(INVALID)."""
        return self._request[1](message)  # type: ignore[no-any-return]  # made from descriptors

    def encode_reply(self, reply: Any) -> bytes:
        """Return a reply's bytes on the wire."""
        message = self.reply_message()
        self._reply[0](message, reply)
        return message.SerializeToString()

    def decode_reply(self, message: Any) -> Any:
        """Convert the result of ``parse_reply`` to a reply. Raises: Refused(INVALID)."""
        return self._reply[1](message)


class _PartMethod(UnaryMethod):
    """Keeps the megabytes in the field ``data`` away from protobuf, which would copy them thrice.

    Fields may come in any order, so ``data`` is sent first, where the receiver finds it at once.
    """

    def __init__(self, path: str, request: Descriptor, reply: Descriptor) -> None:
        super().__init__(path, request, reply)
        self.parse_reply = bytes
        self._parse_rest = Parser(self.reply_message)
        self._numbers = [_number_of(message, "data") for message in (request, reply)]

    def encode_request(self, request: Request[Any]) -> bytes:
        return _with_data_first(self._numbers[0], request, super().encode_request)

    def read_request(self, data: bytes) -> Request[Any]:
        first, rest = split_off(self._numbers[0], data)
        return _with_data(self.decode_request(self.parse_request(rest)), first)  # type: ignore[no-any-return]  # the same class

    def encode_reply(self, reply: Any) -> bytes:
        return _with_data_first(self._numbers[1], reply, super().encode_reply)

    def decode_reply(self, message: Any) -> Any:
        first, rest = split_off(self._numbers[1], message)
        return _with_data(super().decode_reply(self._parse_rest(rest)), first)


def _with_data_first(number: int, value: Any, encode: Callable[[Any], bytes]) -> bytes:
    if not number:
        return encode(value)
    rest = encode(dataclasses.replace(value, data=b""))
    return b"".join((head_of(number, len(value.data)), value.data, rest))


def _number_of(message: Descriptor, field: str) -> int:
    return message.fields_by_name[field].number if field in message.fields_by_name else 0


def _with_data(value: Any, first: memoryview) -> Any:
    # In protobuf, a field's last value wins.
    return dataclasses.replace(value, data=first) if first and not value.data else value


SERVICES = tuple(service for file in FILES for service in file.DESCRIPTOR.services_by_name.values())
STREAMS: dict[StreamKind, StreamMethod] = {}
UNARY: dict[type[Request[Any]], UnaryMethod] = {}
for _service in SERVICES:
    for _method in _service.methods:
        _path = f"/{_service.full_name}/{_method.name}"
        if _method.client_streaming:
            STREAMS[StreamKind(_method.name)] = StreamMethod(
                path=_path, up=FrameCodec(_method.input_type), down=FrameCodec(_method.output_type)
            )
        else:
            _kind = _PartMethod if _service.name == "PartService" else UnaryMethod
            UNARY[_CLASSES[_method.input_type.name]] = _kind(
                _path, _method.input_type, _method.output_type
            )

_REFUSAL = shape_of(values_pb2.DESCRIPTOR.message_types_by_name["Refusal"])


def encode_refusal(refusal: Refusal) -> bytes:
    """Encode a refusal for the trailer of a stream or call."""
    message = values_pb2.Refusal()
    _REFUSAL[0](message, refusal)
    return message.SerializeToString()


def decode_refusal(data: bytes) -> Refusal:
    """Decode the refusal in a trailer. Raises: google.protobuf.message.DecodeError."""
    refusal: Refusal = _REFUSAL[1](values_pb2.Refusal.FromString(data))
    return refusal
