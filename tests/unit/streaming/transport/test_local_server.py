"""The bounds of the Unix socket, their gauges, and the addresses that lead to it."""

import asyncio

import pytest
from prometheus_client import CollectorRegistry
from tests.conformance.test_stream_transports import LocalPlace
from tests.kit.conformance.stream_transport import HELLO, Service, refused

import woodpecker as wp
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.requests import DescribeCluster, Done
from woodpecker.streaming.transport import local_server


class Host(LocalPlace):
    def __init__(self, name):
        self._registry = CollectorRegistry()
        super().__init__(name, PrometheusObserver(self._registry))
        self.service, self.dialers = Service(), []

    async def start(self):
        self.server = await self.serve(self.service.all)

    def new_client(self):
        self.dialers.append(self.dialer())
        return self.dialers[-1].endpoint(self.server.address)

    def gauge(self, name):
        return self._registry.get_sample_value(f"woodpecker_stream_local_{name}")

    async def until(self, name, value):
        async with asyncio.timeout(20):
            while self.gauge(name) != value:
                await asyncio.sleep(0.001)


@pytest.fixture
async def host(tmp_path):
    yield (made := Host(tmp_path))
    for part in (*made.dialers, made.server):
        await part.close()
    made.places[0].leave()
    assert (made.gauge("connections"), made.gauge("calls")) == (0, 0)


async def open_stream(client):
    await (stream := client.produce()).send(HELLO)
    await stream.receive()
    return stream


@pytest.mark.parametrize(
    ("name", "value", "remedy"),
    [("open_files_limit", lambda: 22, "ulimit -n"), ("MOST_CONNECTIONS", 8, "run a server")],
)
async def test_streams_are_refused_first_and_then_connections_wait(
    host, monkeypatch, name, value, remedy
):
    monkeypatch.setattr(local_server, name, value)
    monkeypatch.setattr(local_server, "ACCEPT_PAUSE_MS", 1)
    await host.start()
    client = host.new_client()
    streams = [await open_stream(client) for _ in range(7)]
    error = await refused(client.produce().receive())
    assert error.refusal.kind is ErrorCode.UNAVAILABLE
    assert remedy in error.refusal.message

    assert await client.call(DescribeCluster()) == Done()
    late = host.new_client()
    await refused(late.call(DescribeCluster(), timeout_ms=50))
    assert (host.gauge("connections"), host.service.done) == (8, 1)

    for stream in streams:
        stream.cut()
    assert await late.call(DescribeCluster()) == Done()
    await host.until("connections", 2)
    await open_stream(late)


async def test_the_calls_of_callers_that_have_left_count_towards_the_bound(host, monkeypatch):
    monkeypatch.setattr(local_server, "CALLS_AT_ONCE", 3)
    await host.start()
    host.service.wait = asyncio.Event()
    for running in (1, 2, 3):
        call = asyncio.create_task(refused(host.new_client().call(DescribeCluster())))
        await host.until("calls", running)
        await host.dialers[-1].close()
        await call
    client = host.new_client()
    await refused(client.call(DescribeCluster(), timeout_ms=50))
    assert host.gauge("calls") == len(host.service.asked) == 3
    host.service.wait.set()
    assert await client.call(DescribeCluster()) == Done()
    await host.until("calls", 0)


async def test_a_standalone_reports_to_the_observer_and_its_address_may_be_repeated(tmp_path):
    registry = CollectorRegistry()
    async with (
        wp.connect(tmp_path, observer=PrometheusObserver(registry)) as store,
        wp.streaming.Standalone(store) as service,
        wp.streaming.connect([service.address] * 2) as client,
    ):
        assert await client.list_channels() == []
        assert registry.get_sample_value("woodpecker_stream_local_connections") >= 1
    assert registry.get_sample_value("woodpecker_stream_local_connections") == 0


@pytest.mark.parametrize("other", ["unix:/other", "127.0.0.1:1"])
def test_a_socket_is_not_mixed_with_other_addresses(other):
    with pytest.raises(wp.InvalidRequest, match="give no other address"):
        wp.streaming.connect([other, "unix:/one"])
