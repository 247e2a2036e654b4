"""The server side of one connection, between the transport and the request handler."""

import asyncio
from collections.abc import Callable, Sequence
from typing import get_args

from woodpecker.errors import Corrupt, InvalidRequest, WoodpeckerError
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.frames import Frame, encode
from woodpecker.log.formats.messages import (
    AnyMessage,
    Append,
    Done,
    Hello,
    Ping,
    RefusedReply,
    Repair,
    Reply,
    Request,
)
from woodpecker.log.rpc.base import Handler

REQUEST_COST_BYTES = 256  # the flow control cost of a request, excluding its payload
_REQUESTS = frozenset(get_args(Request)) - {Hello}
_WITH_PAYLOAD = (Append, Repair)

Send = Callable[[bytes, Sequence[Buffer]], None]


class RequestLoad:
    """The total bytes of unanswered requests across several connections."""

    __slots__ = ("bytes",)

    def __init__(self) -> None:
        self.bytes = 0


class Dispatcher:
    """Passes one connection's requests to the handler and sends the responses back.

    An exception in the handler becomes a ``RefusedReply``.

    Args:
        send: sends the frame of a response and the parts of its payload.
        relieved: called when ``unanswered_bytes`` decreases.
        load: the shared total to which this connection contributes.

    Attributes:
        unanswered_bytes: the cost of the requests not yet answered, for flow control.
    """

    def __init__(
        self, handler: Handler, send: Send, relieved: Callable[[], None], load: RequestLoad
    ) -> None:
        self._handler = handler
        self._send = send
        self._relieved = relieved
        self._load = load
        self._is_closed = False
        self.unanswered_bytes = 0

    def allocate(self, message: AnyMessage, size_bytes: int) -> memoryview:
        """Return a buffer for a payload. Raises: Corrupt: this message must not have one."""
        if not isinstance(message, _WITH_PAYLOAD):
            raise Corrupt(f"a {type(message).__name__} with a payload", where="wire")
        buffer = self._handler.allocate(size_bytes)
        return memoryview(bytearray(size_bytes)) if buffer is None else buffer

    def take(self, frame: Frame) -> None:
        """Pass one request to the handler. Raises: Corrupt: the message is not a valid request."""
        message, number, payload = frame.message, frame.request_id, frame.payload
        if type(message) not in _REQUESTS:
            raise Corrupt(f"a {type(message).__name__} from a client", where="wire")
        if type(message) is Ping:
            self.send(Done(), number)
            return
        weight = REQUEST_COST_BYTES + len(payload) if number else 0
        self.unanswered_bytes += weight
        self._load.bytes += weight
        answer = DispatchResponder(self, number, weight, frame.is_last)
        try:
            self._handler.handle(message, payload, answer)  # type: ignore[arg-type]  # seen above
        except Exception as error:  # noqa: BLE001  whatever it is: this connection goes on
            self._failed(message, error, answer)

    def send(self, message: Reply, number: int, parts: Sequence[Buffer] = ()) -> None:
        """Send the response to request ``number``. Number 0 means that none is expected."""
        if self._is_closed or not number:
            return
        try:
            head = encode(message, number, sum(map(len, parts)) if parts else 0)
        except InvalidRequest as error:
            head, parts = encode(_refusal(error), number), ()
        self._send(head, parts)

    def answered(self, weight_bytes: int) -> None:
        """Release the flow control cost of an answered request."""
        if not self._is_closed:
            self.unanswered_bytes -= weight_bytes
            self._load.bytes -= weight_bytes
            self._relieved()

    def close(self) -> None:
        """Release the closed connection's share of the load, and drop any later responses."""
        self._load.bytes -= self.unanswered_bytes
        self.unanswered_bytes = 0
        self._is_closed = True
        # The callbacks refer to the connection, which would then stay until a garbage collection.
        self._send = self._relieved = _ignore

    def _failed(self, message: AnyMessage, error: Exception, answer: DispatchResponder) -> None:
        if not isinstance(error, WoodpeckerError):
            asyncio.get_running_loop().call_exception_handler(
                {"message": f"a node could not serve {type(message).__name__}", "exception": error}
            )
        if not answer.is_done:
            answer.reply(_refusal(error))


class DispatchResponder:
    """Sends the response to one request through its ``Dispatcher``."""

    __slots__ = ("_dispatcher", "_number", "_weight", "is_done", "is_last")

    def __init__(
        self, dispatcher: Dispatcher, number: int, weight: int,
        is_last: bool,  # noqa: FBT001  a keyword costs time on every request
    ) -> None:  # fmt: skip
        self.is_last = is_last
        self._dispatcher = dispatcher
        self._number = number
        self._weight = weight
        self.is_done = False

    def reply(self, message: Reply, payload: Buffer | list[Buffer] = b"") -> None:
        """Send the response. This may be called only once."""
        assert not self.is_done, "a request is answered once"
        self.is_done = True
        if isinstance(payload, list):
            parts: Sequence[Buffer] = payload
        else:
            parts = (payload,) if len(payload) else ()
        self._dispatcher.send(message, self._number, parts)
        self._dispatcher.answered(self._weight)


def _ignore(*_: object) -> None:
    pass


def _refusal(error: Exception) -> RefusedReply:
    if isinstance(error, WoodpeckerError):
        return RefusedReply(code=error.code, text=str(error))
    return RefusedReply(code="error", text=f"the node failed: {type(error).__name__}: {error}")
