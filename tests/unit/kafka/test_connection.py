"""When answers leave a connection: a lone one at once, several in one write."""

import asyncio
import socket
import struct

import pytest
from tests.unit.kafka.service_kit import Wire, bare_connection

from woodpecker.kafka.connection.connection import HangUp
from woodpecker.kafka.wire.apis import API_VERSIONS
from woodpecker.kafka.wire.frames import versions_offered, write_request
from woodpecker.kafka.wire.groups_api import SyncGroupRequest, SyncGroupResponse
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.testing.virtual import on_virtual_time

SYNC_GROUP = 14
# ApiVersions, version 0, without a client's name.
REQUEST = struct.pack(">ihhih", 10, API_VERSIONS, 0, 1, -1)


async def seen_while_answering(requests):
    """The bytes that the client can read after each answer is given, and at the end."""
    loop = asyncio.get_running_loop()
    disk, begun = loop.create_future(), asyncio.Queue()
    near, far = socket.socketpair()
    seen = []

    def look(_=None):
        try:
            seen.append(len(far.recv(1 << 16, socket.MSG_DONTWAIT)))
        except BlockingIOError:
            seen.append(0)

    async def answer(request):
        begun.put_nowait(request)
        connection.session.free_connection()
        await disk
        return versions_offered(request)

    connection = bare_connection(answer)
    await loop.create_connection(lambda: connection, sock=near)
    with far:
        for _ in range(requests):
            far.sendall(REQUEST)
            await begun.get()
            disk.add_done_callback(look)  # runs right after the connection's own callback
        disk.set_result(None)
        for _ in range(3):
            await asyncio.sleep(0)
        look()
        connection.abort()
        await asyncio.sleep(0)
    return seen


async def test_a_lone_answer_leaves_at_once_and_several_leave_together():
    size, later = await seen_while_answering(1)
    assert size > 0
    assert later == 0
    assert await seen_while_answering(3) == [0, 0, 0, 3 * size]


@pytest.mark.parametrize("error", [HangUp("no"), KeyError("a bug")])
@on_virtual_time
async def test_no_response_is_left_out_if_a_handler_fails_after_freeing_its_connection(error):
    async def answer(request):
        if request.version == 0:
            connection.session.free_connection()
            await asyncio.sleep(1)
            raise error
        return versions_offered(request)

    connection = bare_connection(answer)
    wire = Wire(connection, "test")
    for version in (0, 1):
        wire.send(ApiVersionsRequest(), version)
    with pytest.raises(EOFError):
        await wire.answer(ApiVersionsRequest, 0)


async def test_a_response_that_ends_in_an_empty_field_leaves_nothing_to_send(monkeypatch):
    """An empty last buffer makes asyncio of the first 3.14 releases spin for ever (gh-155888)."""

    async def refuse(_):
        return SyncGroupResponse(error_code=25, assignment=b"")

    loop = asyncio.get_running_loop()
    near, far = socket.socketpair()
    far.setblocking(False)
    connection = bare_connection(refuse)
    transport, _ = await loop.create_connection(lambda: connection, sock=near)
    written, writelines = [], transport.writelines
    monkeypatch.setattr(
        transport, "writelines", lambda parts: writelines(written.extend(parts) or parts)
    )
    request = SyncGroupRequest(group_id="g", generation_id=1, member_id="m", assignments=[])
    with far:
        far.sendall(write_request(SYNC_GROUP, 0, 1, "test", request))
        response = await loop.sock_recv(far, 100)
        is_still_writing = loop._remove_writer(near.fileno())
        connection.abort()
        await asyncio.sleep(0)
    assert response == struct.pack(">iihi", 10, 1, 25, 0)
    assert not is_still_writing
    assert all(written)
