"""The wire frame: a header of 24 bytes, the message as MessagePack, and its raw payload.

    0   2 bytes  magic ``WP``
    2   u8       version of this layout, 1
    3   u8       flags, 0
    4   u32      bytes of the message
    8   u32      bytes of the payload
    12  u64      request id; 0: no reply is expected
    20  u32      CRC-32 of bytes 0 to 20 and the message; payloads carry checksums of their own

Integers are little-endian. Lengths are checked before anything is allocated. After a bad magic,
CRC, length or tag the rest cannot be parsed, so the receiver closes this connection, and no other.

``Parser`` turns a byte stream into whole frames, and buffers only the start of one message. A
payload goes into the buffer from ``allocate``, and can be received directly into it.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from zlib import crc32

import msgspec
from msgspec import Struct

from woodpecker.errors import Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.header import MAX_BLOCK_BYTES
from woodpecker.log.formats.messages import AnyMessage

MAGIC = b"WP"
VERSION = 1
HEADER_BYTES = 24
MAX_META_BYTES = 4 << 20
MAX_PAYLOAD_BYTES = MAX_BLOCK_BYTES
LARGE_BYTES = 64 << 10  # from here on a payload is worth a system call of its own
SCRATCH_BYTES = 128 << 10
PEEK_BYTES = 512  # holds the header and message of a block

_START = MAGIC + bytes([VERSION, 0])  # the magic, the version and the flags
_COVERED = struct.Struct("<4sIIQ")
_HEADER = struct.Struct("<4sIIQI")
_COVERED_BYTES = _COVERED.size
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(AnyMessage).decode
_NOTHING = memoryview(b"")

Allocate = Callable[[AnyMessage, int], memoryview]


class Frame(Struct, frozen=True):
    """A message with its request id (0 for none) and its payload.

    ``is_last`` is set if the frame has a payload and nothing has been received after it yet.
    """

    message: AnyMessage
    request_id: int
    payload: memoryview
    is_last: bool = False


def encode(message: AnyMessage, request_id: int = 0, payload_bytes: int = 0) -> bytes:
    """Header and message; the payload, ``payload_bytes`` long, follows them on the wire.

    Raises: InvalidRequest: the message or its payload is larger than any receiver takes.
    """
    meta = _encode(message)
    if len(meta) > MAX_META_BYTES or payload_bytes > MAX_PAYLOAD_BYTES:
        raise InvalidRequest(
            f"a message of {len(meta)} bytes with a payload of {payload_bytes}: at most "
            f"{MAX_META_BYTES} and {MAX_PAYLOAD_BYTES} can be sent"
        )
    covered = _COVERED.pack(_START, len(meta), payload_bytes, request_id)
    return covered + crc32(meta, crc32(covered)).to_bytes(4, "little") + meta


def own_bytes(_message: AnyMessage, size_bytes: int) -> memoryview:
    """The default ``allocate``, which makes a new buffer for each payload."""
    return memoryview(bytearray(size_bytes))


class Parser:
    """Parses the frames of one direction of a connection.

    Receive into ``buffer()``, and then pass the byte count to ``received``.

    Args:
        allocate: returns a buffer of exactly the requested size for a payload, once its message is
            complete and valid. It may raise Corrupt if that message must not have a payload.
        scratch: the buffer for everything except payloads. Parsers on one event loop can share it,
            because nothing stays in it between ``received`` and the next ``buffer``.
    Attributes:
        max_meta_bytes, max_payload_bytes: size limits. Lower them until the peer is authenticated.
    """

    def __init__(self, allocate: Allocate = own_bytes, scratch: memoryview | None = None) -> None:
        self.max_meta_bytes = MAX_META_BYTES
        self.max_payload_bytes = MAX_PAYLOAD_BYTES
        self._allocate = allocate
        self._scratch = memoryview(bytearray(SCRATCH_BYTES)) if scratch is None else scratch
        self._window = self._scratch
        self._rest = bytearray()  # the beginning of a header and message
        self._needed = HEADER_BYTES  # the bytes needed before parsing can continue
        self._head: tuple[AnyMessage, int] | None = None  # of the payload under way
        self._payload = _NOTHING
        self._filled = 0

    def buffer(self) -> memoryview:
        """Where the next bytes are to go; never empty."""
        return self._window if self._head is None else self._payload[self._filled :]

    def received(self, count: int) -> Iterable[Frame]:
        """Return the frames that are complete after ``count`` bytes were put into ``buffer()``.

        Consume the result completely before the next call of ``buffer()``.

        Raises:
            Corrupt: the frame is invalid, and nothing after it can be parsed.
            InvalidRequest: the frame is from a newer version.
        """
        if self._head is not None:
            self._filled += count
            if self._filled < len(self._payload):
                return ()
            return (self._finish_payload(*self._head, is_last=True),)
        if not self._rest:
            return self._parse(self._scratch[:count])
        self._rest += self._scratch[:count]
        if len(self._rest) < self._needed:
            return ()
        held, self._rest = self._rest, bytearray()
        return self._parse(memoryview(held))

    def feed(self, data: Buffer) -> Iterator[Frame]:
        """Parse bytes that are already in another buffer. Raises: as ``received``."""
        view = memoryview(data)
        while view:
            buffer = self.buffer()
            count = min(len(buffer), len(view))
            buffer[:count] = view[:count]
            view = view[count:]
            yield from self.received(count)

    def _parse(self, data: memoryview) -> Iterator[Frame]:
        """All frames in ``data``; what is left of it is copied."""
        at, end = 0, len(data)
        while end - at >= HEADER_BYTES:
            start, meta_bytes, payload_bytes, request_id, crc = _HEADER.unpack_from(data, at)
            if (
                start != _START
                or meta_bytes > self.max_meta_bytes
                or payload_bytes > self.max_payload_bytes
            ):
                raise self._refusal(start, meta_bytes, payload_bytes)
            body = at + HEADER_BYTES + meta_bytes
            if end < body:
                self._needed = HEADER_BYTES + meta_bytes
                break
            meta = data[at + HEADER_BYTES : body]
            if crc32(meta, crc32(data[at : at + _COVERED_BYTES])) != crc:
                raise Corrupt("a frame fails its checksum", where="wire")
            try:
                message: AnyMessage = _decode(meta)
            except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
                raise Corrupt(
                    f"a frame holds no message of this version: {error}", where="wire"
                ) from error
            at = body + payload_bytes
            if not payload_bytes:
                self._window = self._scratch
                yield Frame(message, request_id, _NOTHING)
                continue
            self._payload = self._allocate(message, payload_bytes)
            if at <= end:
                self._payload[:] = data[body:at]
                yield self._finish_payload(message, request_id, is_last=at == end)
            else:
                self._payload[: end - body] = data[body:]
                self._head, self._filled = (message, request_id), end - body
        else:
            self._needed = HEADER_BYTES
        if at < end:
            self._rest += data[at:]

    def _refusal(self, start: bytes, meta_bytes: int, payload_bytes: int) -> WoodpeckerError:
        """Build the error for a header that is not acceptable."""
        if not start.startswith(MAGIC):
            return Corrupt("no frame begins here (wrong magic)", where="wire")
        if start != _START:
            return InvalidRequest(
                f"a frame of version {start[2]} with flags {start[3]:#x} was sent by a newer version "
                "of Woodpecker; upgrade this one"
            )
        return Corrupt(
            f"a frame claims a message of {meta_bytes} and a payload of {payload_bytes} bytes: at most "
            f"{self.max_meta_bytes} and {self.max_payload_bytes} are accepted here",
            where="wire",
        )

    def _finish_payload(self, message: AnyMessage, request_id: int, *, is_last: bool) -> Frame:
        payload, self._payload, self._head = self._payload, _NOTHING, None
        is_large = len(payload) >= LARGE_BYTES
        # A large payload is probably followed by another. Read little more than the next header, so
        # that nearly all of that payload is received directly into its own buffer.
        self._window = self._scratch[:PEEK_BYTES] if is_large else self._scratch
        return Frame(message, request_id, payload, is_last)
