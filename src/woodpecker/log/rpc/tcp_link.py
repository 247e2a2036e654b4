"""A client's connection to one node: the handshake, and then requests and responses."""

import asyncio
import ssl
from collections.abc import Callable
from typing import get_args

from woodpecker.errors import Corrupt, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.frames import (
    MAX_META_BYTES,
    MAX_PAYLOAD_BYTES,
    Frame,
    encode,
    own_bytes,
)
from woodpecker.log.formats.messages import (
    Challenge,
    Hello,
    Ping,
    RefusedReply,
    Reply,
    Request,
    Welcome,
)
from woodpecker.log.rpc import hello
from woodpecker.log.rpc.base import Answer, ResponseCallback
from woodpecker.log.rpc.calls import Calls, waiting
from woodpecker.log.rpc.settings import WireSettings
from woodpecker.log.rpc.tcp_stream import TcpStream

_REPLIES = frozenset(get_args(Reply)) - {Challenge, Welcome}
_HELLO_ID = 1


class TcpLink:
    """``Link`` over TCP.

    Args:
        greet: makes the answer to the node's challenge; raises InvalidRequest.
        ended: called once, when it is broken or closed.
    Attributes:
        address: of the node.
        greeted: completes with the handshake, or fails with Unavailable or InvalidRequest.
    """

    welcome: Welcome

    def __init__(
        self,
        address: str,
        settings: WireSettings,
        scratch: memoryview,
        greet: Callable[[Challenge], Hello],
        check: Callable[[Welcome, Hello, Challenge], None],
        ended: Callable[[TcpLink], None],
    ) -> None:
        self.stream = TcpStream(self, settings, own_bytes, scratch)
        self.stream.parser.max_meta_bytes = hello.MAX_HELLO_BYTES
        self.stream.parser.max_payload_bytes = 0
        self.greeted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.address = address
        self._peer = f"node at {address}"
        self._greet = greet
        self._check = check
        self._ended = ended
        self._calls = Calls(self._peer)
        self.is_open = True  # callers get the link only after the handshake
        self._closed = asyncio.Event()
        self._asked: Challenge | None = None
        self._said: Hello | None = None
        self._why_closed = "the link is closed"
        self._is_greeted = False
        self._max_payload_bytes = MAX_PAYLOAD_BYTES

    # --- Link ---

    def send(
        self, request: Request, payload: Buffer = b"", *, timeout_ms: int
    ) -> asyncio.Future[Answer]:
        future, told = waiting()
        self.call(request, payload, timeout_ms=timeout_ms, told=told)
        return future

    def call(
        self, request: Request, payload: Buffer = b"", *, timeout_ms: int, told: ResponseCallback
    ) -> None:
        if not self.is_open:
            self._calls.refuse(told, Unavailable(f"{self._peer}: {self._why_closed}"))
            return
        size = len(payload)
        try:
            if size > self._max_payload_bytes:
                most = self._max_payload_bytes
                raise InvalidRequest(
                    f"{self._peer} takes blocks of at most {most} bytes, not {size}"
                )
            head = encode(request, self._calls.next_number, size)
        except InvalidRequest as error:
            self._calls.refuse(told, error)
            return
        self._calls.begin(request, timeout_ms, told)
        self.stream.send(head, (payload,) if size else ())

    def post(self, request: Request) -> None:
        if self.is_open:
            self.stream.send(encode(request))

    @property
    def unsent_bytes(self) -> int:
        return self.stream.unsent_bytes

    async def wait_closed(self) -> None:
        await self._closed.wait()

    async def close(self) -> None:
        self.stream.close("the link was closed")
        await self._closed.wait()

    def give_up(self) -> None:
        """Abort a handshake that nobody is waiting for any more."""
        self.greeted.cancel()
        self.stream.abort("given up")

    # --- as user of the stream ---

    def connected(self) -> None:
        """Do nothing, because the node sends the first message."""

    def took(self, frame: Frame) -> None:
        """Handle a reply or a handshake message."""
        message = frame.message
        if type(message) is Ping:
            return
        if not self._is_greeted:
            self._took_greeting(frame)
        elif type(message) in _REPLIES:
            self._calls.answered(frame.request_id, Answer(message, frame.payload))  # type: ignore[arg-type]
        else:
            raise Corrupt(f"a {type(message).__name__} from a node", where="wire")

    def drained(self) -> None:
        """Do nothing, because callers check ``unsent_bytes`` instead."""

    def broken(self, why: str, error: Exception | None) -> None:
        """Fail all requests in flight."""
        self._why_closed = why
        self.is_open = False
        self._closed.set()
        self._calls.fail(f"{self._peer}: {why}; requests in flight may have taken effect")
        if not self.greeted.done():
            self.greeted.set_exception(_refusal(self._peer, why, error))
        self._ended(self)

    # --- the handshake ---

    def _took_greeting(self, frame: Frame) -> None:
        match frame.message:
            case Challenge() if self._asked is None:
                self._answer_challenge(frame.message)
            case Welcome() if self._asked is not None and self._said is not None:
                self._welcomed(frame.message)
            case RefusedReply(code=code, text=text):
                kind = InvalidRequest if code == InvalidRequest.code else Unavailable
                self._refuse(kind(f"{self._peer} refuses this client: {text}"))
            case other:
                raise Corrupt(f"a {type(other).__name__} in the hello", where="wire")

    def _answer_challenge(self, asked: Challenge) -> None:
        try:
            self._asked, self._said = asked, self._greet(asked)
        except InvalidRequest as error:
            self._refuse(InvalidRequest(f"{self._peer}: {error}"))
        else:
            self.stream.send(encode(self._said, _HELLO_ID))

    def _welcomed(self, told: Welcome) -> None:
        assert self._asked is not None and self._said is not None
        try:
            self._check(told, self._said, self._asked)
        except InvalidRequest as error:
            self._refuse(InvalidRequest(f"{self._peer}: {error}"))
            return
        self.welcome = told
        self._max_payload_bytes = told.max_payload_bytes or MAX_PAYLOAD_BYTES
        self._peer = self._calls.peer = f"node {told.node} at {self.address}"
        self.stream.parser.max_meta_bytes = MAX_META_BYTES
        self.stream.parser.max_payload_bytes = MAX_PAYLOAD_BYTES
        self._is_greeted = True
        if not self.greeted.done():
            self.greeted.set_result(None)

    def _refuse(self, error: WoodpeckerError) -> None:
        if not self.greeted.done():
            self.greeted.set_exception(error)
        self.stream.abort(str(error))


def _refusal(peer: str, why: str, error: Exception | None) -> WoodpeckerError:
    """Build the error for a failed handshake."""
    if isinstance(error, Corrupt | InvalidRequest):
        return InvalidRequest(
            f"{peer} is not a LogStore node: {why}; check the port. wp:// is only for LogStore "
            "nodes, so name a streaming service with WOODPECKER_STREAMING_ADDRESS=HOST:PORT or "
            "wp.streaming.connect() instead"
        )
    if isinstance(error, ssl.SSLError):
        return InvalidRequest(f"{peer}: TLS failed: {error}")
    return Unavailable(f"{peer}: {why}, in the hello")
