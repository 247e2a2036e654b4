"""Calls and streams to somebody who accepts connections and says nothing."""

import asyncio
import socket

import grpc.aio
import pytest
from prometheus_client import CollectorRegistry
from tests.kit.conformance.stream_transport import Service
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.base.security.credentials import Access
from woodpecker.observability.levels import Levels
from woodpecker.observability.names import Gauge
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.streaming import frames, requests
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.transport import grpc_client
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.grpc_settings import GrpcSettings
from woodpecker.testing.servers.relay import Relay, listen_on

ADD = requests.AddPchannels(count=1)


@pytest.fixture
def silent():
    """An address: the system accepts, nobody answers."""
    with socket.socket() as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        yield f"127.0.0.1:{listening.getsockname()[1]}"


@pytest.fixture
async def dialer():
    found = GrpcDialer(SystemRuntime())
    yield found
    await found.close()


async def kind_of(work) -> ErrorCode:
    with pytest.raises(Refused) as caught:
        async with asyncio.timeout(10):
            await work
    return caught.value.refusal.kind


async def test_a_call_was_surely_not_sent(silent, dialer) -> None:
    call = dialer.endpoint(silent).call(ADD, timeout_ms=200)
    assert await kind_of(call) is ErrorCode.UNAVAILABLE


async def test_a_dialer_that_is_closed_ends_who_waits_for_a_connection(silent, dialer) -> None:
    call = asyncio.ensure_future(dialer.endpoint(silent).call(ADD, timeout_ms=60_000))
    stream = dialer.endpoint(silent).discover()
    waiting = asyncio.ensure_future(stream.receive())
    await asyncio.sleep(0.1)
    await dialer.close()
    assert await kind_of(call) is ErrorCode.UNAVAILABLE
    assert await kind_of(waiting) is ErrorCode.UNKNOWN


@pytest.mark.parametrize("turns", [0, 1, 2, 3, 8])
async def test_a_stream_that_is_cut_while_it_connects_leaves_nothing(silent, turns) -> None:
    """gRPC never ended its write, so closing the dialer, and whole commands, hung."""
    dialer = GrpcDialer(SystemRuntime())
    stream = dialer.endpoint(silent).discover()
    await stream.send(frames.DiscoverHello(client="x"))
    for _ in range(turns):
        await asyncio.sleep(0)
    stream.cut()
    async with asyncio.timeout(5):
        await dialer.close()


async def test_who_gives_up_is_cancelled_and_nobody_else(silent, dialer) -> None:
    call = asyncio.ensure_future(dialer.endpoint(silent).call(ADD, timeout_ms=60_000))
    await asyncio.sleep(0.05)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call


async def test_a_frame_that_cannot_be_sent_ends_its_stream_with_the_reason(silent, dialer) -> None:
    stream = dialer.endpoint(silent).discover()
    await stream.send(frames.DiscoverHello(client="\udcff"))
    assert await kind_of(stream.receive()) is ErrorCode.INVALID


async def test_an_address_that_grpc_cannot_use_is_told_at_once(dialer) -> None:
    with pytest.raises(Refused, match=r"not valid.*nothing was sent") as caught:
        async with asyncio.timeout(5):
            await dialer.endpoint("ipv4:1.2:3").call(ADD)
    assert caught.value.refusal.kind is ErrorCode.UNAVAILABLE


async def test_who_is_answered_without_a_connection_looks_again_after_a_pause(
    dialer, monkeypatch
) -> None:
    probes: list[object] = []

    async def answered(channel: object) -> str:
        probes.append(channel)
        await asyncio.sleep(0)
        return ""

    monkeypatch.setattr(grpc_client, "_why_not", answered)
    assert await kind_of(dialer.endpoint("127.0.0.1:1").call(ADD, timeout_ms=500)) is (
        ErrorCode.UNAVAILABLE
    )
    assert 1 <= len(probes) <= 20


async def test_closing_waits_until_grpc_has_stopped_watching(silent, dialer, monkeypatch):
    """gRPC cannot cancel a watch. If it ends after its event loop, the next loop logs a traceback."""
    monkeypatch.setattr(grpc_client, "WATCH_END_S", 60)
    is_watching, ended = asyncio.Event(), []
    watch = grpc.aio._channel.Channel.wait_for_state_change

    async def observed(channel, state):
        if state is grpc.ChannelConnectivity.CONNECTING:
            is_watching.set()
        await watch(channel, state)
        ended.append(state)

    monkeypatch.setattr(grpc.aio._channel.Channel, "wait_for_state_change", observed)
    call = asyncio.ensure_future(dialer.endpoint(silent).call(ADD))
    await is_watching.wait()
    await cancel_and_wait(call)
    await dialer.close()
    assert grpc.ChannelConnectivity.CONNECTING in ended


async def test_a_stream_to_a_frozen_server_ends_when_a_ping_gets_no_answer() -> None:
    async def answer_once(stream):
        await stream.send(frames.Closed())
        await asyncio.Event().wait()

    settings = GrpcSettings(keepalive_ms=500, keepalive_timeout_ms=1_000)
    server = await GrpcServer.open("127.0.0.1:0", SystemRuntime())
    dialer = GrpcDialer(SystemRuntime(), settings=settings)
    target = "127.0.0.1", int(server.address.rpartition(":")[2])
    try:
        await server.start(Service(work=answer_once).all)
        async with Relay(target, listener=listen_on("127.0.0.1")) as relay:
            stream = dialer.endpoint(f"127.0.0.1:{relay.port}").consume()
            assert await stream.receive() == frames.Closed()
            relay.to_server.stall()
            relay.to_client.stall()
            # gRPC's own limit is a minute.
            async with asyncio.timeout(30):
                with pytest.raises(Refused):
                    await stream.receive()
    finally:
        await dialer.close()
        await server.close()


@pytest.mark.parametrize("changing", ["address", "certificate"])
async def test_unused_channels_are_bounded_and_counted(changing, silent, monkeypatch, tmp_path):
    monkeypatch.setattr(grpc_client, "MOST_UNUSED_CHANNELS", 3)
    registry, authority = CollectorRegistry(), make_certificates(tmp_path).ca_file
    level = Levels(PrometheusObserver(registry)).of(Gauge.GRPC_CONNECTIONS)
    dialer = GrpcDialer(SystemRuntime(), Access(tls_ca=authority), level=level)
    try:
        used = dialer.acquire(silent)
        for _ in range(8):
            if changing == "certificate":
                authority.write_text(authority.read_text() + "\n")
            call = dialer.endpoint(f"127.0.0.1:{free_port()}").call(ADD)
            assert await kind_of(call) is ErrorCode.UNAVAILABLE
        assert 2 <= registry.get_sample_value("woodpecker_grpc_connections") <= 4
        assert list(dialer._users) == [used]
        assert used.get_state() is not grpc.ChannelConnectivity.SHUTDOWN
    finally:
        await dialer.close()
    assert registry.get_sample_value("woodpecker_grpc_connections") == 0
