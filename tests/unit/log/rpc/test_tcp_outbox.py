"""When frames leave."""

import asyncio
import socket

from woodpecker.log.rpc.tcp_outbox import FULL_PARTS, TcpOutbox
from woodpecker.testing.virtual import on_virtual_time


class Plain:
    """As much of a transport as is asked for while the socket has room."""

    def __init__(self, sock: socket.socket) -> None:
        self.extra = {"socket": sock}

    def get_extra_info(self, name):
        return self.extra.get(name)

    def set_write_buffer_limits(self, high, low):
        pass

    def is_closing(self):
        return False


@on_virtual_time
async def test_frames_leave_at_once_when_awaited_then_many_then_at_the_end_of_the_turn():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        outbox = TcpOutbox(Plain(ours), lambda _: None)

        def came():
            try:
                return theirs.recv(1 << 16, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return b""

        outbox.put(b"a")
        assert came() == b"a"
        for _ in range(FULL_PARTS - 1):
            outbox.put(b"b")
        assert came() == b""
        outbox.put(b"c")
        assert came() == b"b" * (FULL_PARTS - 1) + b"c", "the other side can begin"
        outbox.put(b"d")
        assert came() == b""
        await asyncio.sleep(0)
        assert came() == b"d"
        outbox.put(b"e")
        assert came() == b"", "others may follow"
        await asyncio.sleep(1)
        assert came() == b"e"
        outbox.put(b"slow")
        assert came() == b"", "a slow sender's frames go together too"
        await asyncio.sleep(0)
        assert came() == b"slow"
        outbox.is_awaited = True
        outbox.put(b"f")
        assert came() == b"f"
        assert outbox.unsent_bytes == 0
