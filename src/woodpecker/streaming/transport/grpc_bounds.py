"""Limits the number of values in a frame before the frame is parsed.

A frame's size does not bound its cost: an empty payload takes two bytes on the wire, and many times
as much in memory. A server therefore counts the values of untrusted frames first, guided by the
descriptors, and without allocating anything.
"""

from collections.abc import Generator
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from woodpecker.base.runtime.work_budget import TURN_WORK
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.steps import at_once

VALUES_MAX = 2_500_000  # a batch within the limits of the service has fewer
LIST_VALUES_MAX = 100_000  # of a request with a user's list of pairs or names
_WITH_LISTS = {
    "Broadcast", "SendBroadcast", "CreateChannel", "ChangeChannel", "OpenCursor", "OpenShared",
    "CreateQueue", "ReportReplicas",
}  # fmt: skip
SNAPSHOT_VALUES_MAX = 250_000  # of a snapshot with the most partitions and objects
_WITH_POSITIONS = {"BeginLoad", "BeginSave", "FinishSave", "AdoptSnapshots"}
STEP_COUNT = 20_000  # the values that one step counts
VARINT, LENGTH_DELIMITED = 0, 2  # wire types
FIXED_BYTES = {1: 8, 5: 4}
ONE_BYTE = 127  # a varint up to here


Inner = dict[int, Any]  # by field number, a nested message's ``Inner``, or None if packed


class Parser:
    """Parses untrusted bytes into messages of one type.

    Args:
        value_bytes: the least that a value takes. A message too short for too many is not counted.
        most: the limit of values.
    """

    def __init__(
        self, message: type[Message], value_bytes: int = 1, most: int = VALUES_MAX
    ) -> None:
        self._most = most
        self._message = message
        self._value_bytes = value_bytes
        self._inner = inner_of(message.DESCRIPTOR)

    def __call__(self, data: bytes | memoryview, *, is_counted: bool = False) -> Message:
        """Return the message. Raises: Refused(INVALID): it has too many values, or is malformed."""
        if len(data) > self._most * self._value_bytes and not is_counted:
            check_values(data, self._inner, self._most)
        try:
            return self._message.FromString(data)  # type: ignore[arg-type]  # any buffer
        except DecodeError:
            raise _malformed() from None

    def in_steps(self, data: bytes | memoryview) -> Generator[int, None, Message]:
        """Do the same as a call, and yield the work of each step."""
        if len(data) > self._most * self._value_bytes:
            # The copy cannot change between the steps.
            yield from _checking(data := bytes(data), self._inner, self._most)
        return self(data, is_counted=True)


def most_values(request: Any) -> int:  # a Descriptor, of either implementation
    """Return the limit for a unary request, all of whose values are converted in one step."""
    name = request.name.removesuffix("Request")
    if name in _WITH_POSITIONS:
        return SNAPSHOT_VALUES_MAX
    return LIST_VALUES_MAX if name in _WITH_LISTS else VALUES_MAX


def inner_of(descriptor: Any) -> Inner:  # a Descriptor, of either implementation
    """Return the layout that ``check_values`` needs. The message type must not be recursive."""
    found: Inner = {}
    for field in descriptor.fields:
        if field.message_type is not None:
            found[field.number] = inner_of(field.message_type)
        elif field.cpp_type != FieldDescriptor.CPPTYPE_STRING:
            found[field.number] = None
    return found


def check_values(data: bytes | memoryview, inner: Inner, most: int = VALUES_MAX) -> None:
    """Check that an encoded message has at most ``most`` values, including nested ones.

    Raises: Refused(INVALID): it has more, or is malformed.
    """
    if len(data) > most:  # every value takes at least one byte
        at_once(_checking(bytes(data), inner, most))


def _checking(data: bytes, inner: Inner, most: int) -> Generator[int]:
    try:
        left = yield from _count(data, 0, len(data), inner, most)
    except IndexError:
        raise _malformed() from None
    if left < 0:
        text = f"a frame of more than {most} values: send smaller batches"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


def _count(data: bytes, at: int, end: int, inner: Inner, left: int) -> Generator[int, None, int]:
    """Return ``left`` minus the values from ``at`` to ``end``. It is negative if there are too many.

    This may visit millions of values, so the common one-byte varints are decoded inline.
    """
    pause_at = left - STEP_COUNT
    while at < end and left >= 0:
        if left < pause_at:
            pause_at = left - STEP_COUNT
            yield TURN_WORK
        tag = data[at]
        at += 1
        if tag > ONE_BYTE:
            tag, at = read_varint(data, at - 1)
        left -= 1
        wire = tag & 7
        if wire == LENGTH_DELIMITED:
            size = data[at]
            at += 1
            if size > ONE_BYTE:
                size, at = read_varint(data, at - 1)
            if at + size > end:
                raise _malformed()
            if tag >> 3 in inner:
                below = inner[tag >> 3]
                left = (
                    left - size
                    if below is None
                    else (yield from _count(data, at, at + size, below, left))
                )
            at += size
        elif wire == VARINT:
            _, at = read_varint(data, at)
        elif wire in FIXED_BYTES:
            at += FIXED_BYTES[wire]
        else:
            raise _malformed()
    return left


def read_varint(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Return a varint and the offset after it. Raises: IndexError: it is truncated. Refused."""
    value = 0
    for shift in range(0, 70, 7):
        byte = data[at]
        at += 1
        value |= (byte & 127) << shift
        if byte <= ONE_BYTE:
            return value, at
    raise _malformed()


def _malformed() -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message="a frame that is not well formed"))
