"""One connection on a real pair of sockets."""

import asyncio
import contextlib
import socket
from typing import Any

import pytest

from woodpecker.log.rpc.settings import WireSettings
from woodpecker.log.rpc.tcp_stream import TcpStream

SENT_BYTES = 8 << 20  # more than a socket takes


class Owner:
    """Notes the end."""

    def __init__(self) -> None:
        self.ends: list[str] = []

    def connected(self) -> None:
        pass

    def took(self, frame: object) -> None:
        raise AssertionError(frame)

    def drained(self) -> None:
        pass

    def broken(self, why: str, error: Exception | None) -> None:
        self.ends.append(why)


async def test_a_connection_that_has_ended_is_not_broken_once_more():
    """The peer closes while asyncio still sends: it ends by itself then, and breaks if it is aborted after that."""
    loop, owner, complaints = asyncio.get_running_loop(), Owner(), list[dict[str, Any]]()
    loop.set_exception_handler(lambda _, context: complaints.append(context))
    near, far = socket.socketpair()
    far.setblocking(False)
    scratch = memoryview(bytearray(1 << 16))
    stream = TcpStream(owner, WireSettings(), lambda _, size: memoryview(bytearray(size)), scratch)
    await loop.create_connection(lambda: stream, sock=near)
    stream.send(b"", [bytes(SENT_BYTES)])
    far.shutdown(socket.SHUT_WR)
    got = 0
    while got < SENT_BYTES and not owner.ends:
        got += len(await loop.sock_recv(far, 1 << 20))
    while not owner.ends:
        await asyncio.sleep(0)
    stream.abort("too late")
    for _ in range(5):
        await asyncio.sleep(0)
    far.close()
    assert not complaints
    assert len(owner.ends) == 1


@pytest.mark.parametrize("who", ["peer", "owner"])
async def test_a_connection_ends_once_if_it_breaks_when_the_socket_has_room_again(who):
    loop, owner, complaints = asyncio.get_running_loop(), Owner(), list[dict[str, Any]]()
    loop.set_exception_handler(lambda _, context: complaints.append(context))
    near, far = socket.socketpair()
    far.setblocking(False)

    class Breaking(TcpStream):
        def resume_writing(self):
            if who == "peer":
                far.shutdown(socket.SHUT_RDWR)
            super().resume_writing()

    scratch = memoryview(bytearray(1 << 16))
    stream = Breaking(owner, WireSettings(), lambda _, size: memoryview(bytearray(size)), scratch)
    owner.drained = lambda: stream.abort("all is sent")
    await loop.create_connection(lambda: stream, sock=near)
    with far:
        # The owner hears of room only if the last bytes had to wait for it.
        while stream.unsent_bytes < (SENT_BYTES if who == "peer" else 1):
            stream.send(bytes(1 << 15))
            await asyncio.sleep(0)
        while await loop.sock_recv(far, 1 << 20):
            pass
        for _ in range(5):
            await asyncio.sleep(0)
    assert not complaints
    assert len(owner.ends) == 1


@pytest.mark.parametrize("when", ["before the end of the turn", "when the socket has room again"])
async def test_a_connection_that_was_aborted_sends_nothing_more(when):
    """asyncio drops what it gets from then on, so bytes that went past it would leave a gap."""
    loop, owner, came = asyncio.get_running_loop(), Owner(), bytearray()
    near, far = socket.socketpair()
    far.setblocking(False)

    def receive():
        with contextlib.suppress(BlockingIOError):
            while more := far.recv(1 << 20):
                came.extend(more)

    before = []

    def abort():
        stream.abort("given up")
        receive()
        before.append(len(came))

    class Aborting(TcpStream):
        def resume_writing(self):
            loop.call_soon(abort)
            super().resume_writing()

    scratch = memoryview(bytearray(1 << 16))
    stream = Aborting(owner, WireSettings(), lambda _, size: memoryview(bytearray(size)), scratch)
    await loop.create_connection(lambda: stream, sock=near)
    with far:
        stream.send(b"leaves at once")
        stream.send(bytes(SENT_BYTES))
        if when == "before the end of the turn":
            abort()
        while not owner.ends:
            receive()
            await asyncio.sleep(0)
        receive()
    assert before == [len(came)]


async def test_the_first_frame_after_something_came_leaves_at_once():
    near, far = socket.socketpair()
    scratch = memoryview(bytearray(1 << 16))
    stream = TcpStream(
        Owner(), WireSettings(), lambda _, size: memoryview(bytearray(size)), scratch
    )
    await asyncio.get_running_loop().create_connection(lambda: stream, sock=near)
    with far:
        stream.send(b"first")
        stream.get_buffer(-1)[0] = 0
        stream.buffer_updated(1)
        stream.send(b"answer")
        stream.send(b"with others")
        assert far.recv(100, socket.MSG_DONTWAIT) == b"firstanswer"
        stream.abort("the test is over")
        await asyncio.sleep(0)
