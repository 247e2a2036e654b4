"""Who may come in over gRPC, and how others find out what is served."""

import asyncio
import gc
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)
from tests.kit.conformance.stream_transport import Service
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access
from woodpecker.errors import InvalidRequest
from woodpecker.streaming import requests
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_frames import STREAMS, UNARY
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.grpc_settings import DEFAULTS, GrpcSettings
from woodpecker.streaming.transport.services import StreamKind

SECRET = Access(secret=b"only we know")


@asynccontextmanager
async def served(access=None, settings=DEFAULTS):
    server = await GrpcServer.open("127.0.0.1:0", SystemRuntime(), access, settings)
    await server.start(Service().all)
    try:
        yield server.address
    finally:
        await server.close()


async def outcome(address, access=None, *, work=None):
    """The class of refusal of a call; None: it was answered."""
    dialer = GrpcDialer(SystemRuntime(), access)
    try:
        async with asyncio.timeout(10):
            endpoint = dialer.endpoint(address)
            if work is not None:
                await work(endpoint)
            else:
                await endpoint.call(requests.AddPchannels(count=1), timeout_ms=3000)
        return None
    except Refused as error:
        return error.refusal.kind
    finally:
        await dialer.close()


async def call(address, access):
    dialer = GrpcDialer(SystemRuntime(), access)
    try:
        await dialer.endpoint(address).call(requests.AddPchannels(count=1), timeout_ms=3000)
    finally:
        await dialer.close()


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return make_certificates(tmp_path_factory.mktemp("tls"))


async def test_without_the_secret_nothing_is_answered():
    async with served(SECRET) as address:
        assert await outcome(address, SECRET) is None
        assert await outcome(address) is ErrorCode.DENIED
        assert await outcome(address, Access(secret=b"another")) is ErrorCode.DENIED

        async def discover(endpoint):
            await endpoint.discover().receive()

        assert await outcome(address, work=discover) is ErrorCode.DENIED


async def test_a_secret_that_nobody_asked_for_does_no_harm():
    async with served() as address:
        assert await outcome(address, SECRET) is None


async def test_tls_on_one_side_alone_is_no_connection(files):
    tls = Access(tls_cert=files.server_certificate_file, tls_key=files.server_key_file)
    with_ca = Access(tls_ca=files.ca_file)
    async with served(tls) as address:
        assert await outcome(address, with_ca) is None
        with pytest.raises(Refused, match="it speaks TLS: give tls_ca"):
            await call(address, Access())
    async with served() as address:
        with pytest.raises(Refused, match="it does not use TLS: leave out tls_ca"):
            await call(address, with_ca)


async def test_with_a_ca_the_server_asks_for_certificates(files):
    both = Access(
        tls_ca=files.ca_file,
        tls_cert=files.server_certificate_file,
        tls_key=files.server_key_file,
    )
    async with served(both) as address:
        assert await outcome(address, both) is None
        assert await outcome(address, Access(tls_ca=files.ca_file)) is ErrorCode.DENIED
        with pytest.raises(Refused, match="asks for a certificate of the client: give tls_cert"):
            await call(address, Access(tls_ca=files.ca_file))


async def test_a_server_may_ask_for_no_certificates(files):
    tls = Access(
        tls_ca=files.ca_file,
        tls_cert=files.server_certificate_file,
        tls_key=files.server_key_file,
        secret=b"known",
        asks_certificates=False,
    )
    async with served(tls) as address:
        assert await outcome(address, tls) is None
        assert await outcome(address, Access(tls_ca=files.ca_file, secret=b"known")) is None
        assert await outcome(address, Access(tls_ca=files.ca_file)) is ErrorCode.DENIED


async def test_an_address_in_use_is_told():
    async with served() as address:
        with pytest.raises(InvalidRequest, match="--port or --listen") as caught:
            GrpcServer(address, SystemRuntime())
    assert "GRPC_VERBOSITY" not in str(caught.value)


async def test_a_server_that_never_served_gives_its_port_back():
    server = await GrpcServer.open("127.0.0.1:0", SystemRuntime())
    await server.close()
    again = await GrpcServer.open(server.address, SystemRuntime())
    await again.start(Service().all)
    assert await outcome(again.address) is None
    await again.close()


async def test_a_tls_server_needs_a_certificate(files):
    with pytest.raises(InvalidRequest, match="tls_cert"):
        GrpcServer("127.0.0.1:0", SystemRuntime(), Access(tls_ca=files.ca_file))


async def test_reflection_tells_what_is_served():
    async with served() as address:

        def look():
            with grpc.insecure_channel(address) as channel:
                database = ProtoReflectionDescriptorDatabase(channel)
                names = set(database.get_services())
                pool = DescriptorPool(database)
                service = pool.FindServiceByName("woodpecker.streaming.v1.HandlerService")
                return names, {method.name for method in service.methods}

        names, methods = await asyncio.to_thread(look)
    assert "woodpecker.streaming.v1.BroadcastService" in names
    assert {"Produce", "Consume", "GetReadPoint"} <= methods


async def why(address) -> str:
    """What a call is told that finds no connection."""
    dialer = GrpcDialer(SystemRuntime())
    try:
        with pytest.raises(Refused) as caught:
            await dialer.endpoint(address).call(requests.AddPchannels(count=1), timeout_ms=5000)
        assert caught.value.refusal.kind is ErrorCode.UNAVAILABLE
        return str(caught.value)
    finally:
        await dialer.close()


async def test_why_there_is_no_connection_is_told():
    assert "refused" in await why("127.0.0.1:1")
    assert "lookup failed for nosuch.invalid" in await why("nosuch.invalid:7300")


async def test_who_has_no_secret_is_told_how_to_give_it():
    async with served(SECRET) as address:
        dialer = GrpcDialer(SystemRuntime())
        with pytest.raises(Refused, match="WOODPECKER_SECRET_FILE"):
            await dialer.endpoint(address).call(requests.AddPchannels(count=1))
        await dialer.close()


async def test_a_refusal_that_nobody_waits_for_any_more_is_no_noise():
    noise: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: noise.append(context))
    refusal = Refusal(kind=ErrorCode.LATER, message="a test says so")
    go_on = asyncio.Event()
    service = Service(reply=Refused(refusal), wait=go_on)
    server = await GrpcServer.open("127.0.0.1:0", SystemRuntime())
    await server.start(service.all)
    dialer = GrpcDialer(SystemRuntime())
    with pytest.raises(Refused):
        await dialer.endpoint(server.address).call(requests.AddPchannels(count=1), timeout_ms=300)
    await asyncio.sleep(0.3)
    go_on.set()
    await service.until(lambda: service.done)
    await asyncio.sleep(0.1)
    await dialer.close()
    await server.close()
    gc.collect()
    assert not noise


async def test_a_stranger_is_refused_before_he_has_sent_a_message():
    async with served(SECRET) as address, grpc.aio.insecure_channel(address) as channel:
        for path in (UNARY[requests.Broadcast].path, STREAMS[StreamKind.PRODUCE].path):
            call: Any = channel.stream_stream(path)()  # says nothing
            async with asyncio.timeout(10):
                assert await call.code() is grpc.StatusCode.UNAUTHENTICATED


async def test_a_call_that_says_nothing_ends():
    settings = GrpcSettings(request_ms=50)
    async with served(settings=settings) as address, grpc.aio.insecure_channel(address) as channel:
        call: Any = channel.stream_stream(UNARY[requests.Broadcast].path)()
        async with asyncio.timeout(10):
            assert await call.code() is grpc.StatusCode.DEADLINE_EXCEEDED


async def test_a_stream_that_says_nothing_ends():
    settings = GrpcSettings(request_ms=50)
    async with served(settings=settings) as address, grpc.aio.insecure_channel(address) as channel:
        for stream in STREAMS.values():
            call: Any = channel.stream_stream(stream.path)()
            async with asyncio.timeout(10):
                assert "nothing came on this stream" in await call.details()


async def test_a_connection_has_only_so_many_streams():
    most = 5
    settings = GrpcSettings(connection_streams=most)
    async with served(settings=settings) as address:
        async with grpc.aio.insecure_channel(address) as channel:
            path = STREAMS[StreamKind.PRODUCE].path
            calls: list[Any] = [channel.stream_stream(path)() for _ in range(10 * most)]
            refused = asyncio.as_completed([call.code() for call in calls])
            async with asyncio.timeout(20):
                for _, one in zip(range(9 * most), refused, strict=False):
                    assert await one is grpc.StatusCode.UNAVAILABLE
            open_ones = [call for call in calls if not call.done()]
            assert len(open_ones) == most
            open_ones[0].cancel()
        assert await outcome(address) is None, "others are served"


async def test_silent_connections_end():
    async with served(settings=GrpcSettings(handshake_ms=100)) as address:
        host, port = address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        async with asyncio.timeout(10):
            while await reader.read(1024):  # the server's own greeting
                pass
        writer.close()
        assert await outcome(address) is None
