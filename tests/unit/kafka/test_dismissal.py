"""A member that stops or steps aside resets the connections that it has not served yet.

franz-go takes an orderly end before its first response for a wrong setting, and fails its messages.
"""

import asyncio
import socket
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import service_on
from tests.unit.kafka.test_unread_requests import (  # noqa: F401  fixtures
    PATIENCE_S,
    contexts,
    frame_of,
    tls,
    until,
)

import woodpecker
from woodpecker.kafka.server import KafkaServer, Listener
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest

VERSIONS, METADATA = frame_of(ApiVersionsRequest()), frame_of(MetadataRequest(topics=[]))


@asynccontextmanager
async def listening(server_tls, has_stepped_aside=lambda: False):
    """Yields a server, and a blocking socket that is connected to it."""
    async with (
        woodpecker.connect("memory://", background=False) as store,
        service_on(store) as service,
    ):
        server = KafkaServer(service.runtime, tls=server_tls)
        try:
            (bound,) = await server.listen([Listener(host="127.0.0.1", port=0)])
            await server.serve(replace(service.context, has_stepped_aside=has_stepped_aside))
            with socket.create_connection((bound.host, bound.port), PATIENCE_S) as sock:
                yield server, sock
        finally:
            await server.close()


def talk(sock, client_tls, frames):
    """Wait for the response to each frame, and return the socket to go on with."""
    sock = client_tls.wrap_socket(sock.dup(), server_hostname="127.0.0.1") if client_tls else sock
    for frame in frames:
        sock.sendall(frame)
        with sock.makefile("rb") as stream:
            assert stream.read(int.from_bytes(stream.read(4)))
    return sock


def is_reset(sock):
    """Read below TLS, which reports a reset and an orderly end alike."""
    try:
        while socket.socket.recv(sock, 1 << 16):
            pass
    except ConnectionResetError:
        return True
    return False


@pytest.mark.parametrize("frames", [[], [VERSIONS], [VERSIONS, METADATA]], ids=len)
async def test_only_a_connection_that_was_served_gets_an_orderly_end(tls, frames):  # noqa: F811
    async with listening(tls[0]) as (server, sock):
        with await asyncio.to_thread(talk, sock, tls[1], frames) as client:
            await until(lambda: server.connections)
            await server.dismiss_clients()
            assert await asyncio.to_thread(is_reset, client) == (METADATA not in frames)


async def test_an_unfinished_handshake_is_reset(contexts):  # noqa: F811
    async with listening(contexts[0]) as (server, sock):
        await until(lambda: server.handshakes)
        await server.dismiss_clients()
        assert await asyncio.to_thread(is_reset, sock)


async def test_a_client_that_arrives_as_the_member_steps_aside_is_reset():
    async with listening(None, has_stepped_aside=lambda: True) as (_, sock):
        assert await asyncio.to_thread(is_reset, sock)


async def test_a_client_with_a_wrong_setting_still_gets_an_orderly_end():
    async with listening(None) as (_, sock):
        sock.sendall(bytes(12))
        assert not await asyncio.to_thread(is_reset, sock)
