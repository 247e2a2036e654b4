"""The suite of the streaming service's transports, on all of ours."""

import asyncio
import itertools
import socket
import typing
from pathlib import Path

import pytest
from tests.kit.conformance import stream_samples as samples
from tests.kit.conformance import work_samples
from tests.kit.conformance.stream_transport import StreamTransportSuite
from tests.kit.requests import requests_of
from tests.kit.servers.certificates import make_certificates
from tests.tiers import first_in_ci

from woodpecker.base.host.rendezvous import Rendezvous, socket_for
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access
from woodpecker.observability.base import SILENT
from woodpecker.observability.levels import Levels
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.requests.base import Service
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_route import GrpcRoute
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.local_client import LocalDialer
from woodpecker.streaming.transport.local_server import LocalServer
from woodpecker.streaming.transport.memory import MemoryNetwork


class MemoryPlace:
    def __init__(self, delay_ms=(0.0, 0.0)):
        self._network = MemoryNetwork(SystemRuntime())
        self._network.delay_ms = delay_ms
        self._numbers = itertools.count()

    async def serve(self, services, address=None):
        return self._network.serve(address or f"node:{next(self._numbers)}", services)

    def dialer(self):
        return self._network.dialer()

    async def nowhere(self):
        return "nowhere:1"


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return make_certificates(tmp_path_factory.mktemp("tls"))


class GrpcPlace:
    def __init__(self, access=None):
        self.direct_port = None
        self._access = access

    async def serve(self, services, address="127.0.0.1:0"):
        server = await GrpcServer.open(address or "127.0.0.1:0", SystemRuntime(), self._access)
        await server.start(services, self.direct_port)
        return server

    def dialer(self):
        return GrpcDialer(SystemRuntime(), self._access)

    async def nowhere(self):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            return f"127.0.0.1:{probe.getsockname()[1]}"


class LocalPlace:
    def __init__(self, name, observer=SILENT):
        self._levels = Levels(observer)
        self._paths = (socket_for(f"{name} {number}") for number in itertools.count())
        self.places = []

    async def serve(self, services, address=None):
        place = Rendezvous(Path(address.removeprefix("unix:")) if address else next(self._paths))
        self.places.append(place)
        place.enter()
        server = LocalServer(SystemRuntime(), place.listen(), services, self._levels)
        server.address = f"unix:{place.path}"
        server.start()
        return server

    def dialer(self):
        return LocalDialer(SystemRuntime())

    async def nowhere(self):
        return f"unix:{next(self._paths)}"


class TestUnixSocket(StreamTransportSuite):
    @pytest.fixture
    def place(self, tmp_path):
        yield (made := LocalPlace(tmp_path))
        for place in made.places:
            place.leave()


class TestMemory(StreamTransportSuite):
    @pytest.fixture
    def place(self):
        return MemoryPlace()


class TestSlowMemory(StreamTransportSuite):
    @pytest.fixture
    def place(self):
        return MemoryPlace(delay_ms=(0.0, 0.5))


class TestGrpc(StreamTransportSuite):
    @pytest.fixture
    def place(self):
        return GrpcPlace()


@pytest.mark.deep
class TestGrpcWithTlsAndToken(StreamTransportSuite):
    @pytest.fixture
    def place(self, files):
        access = Access(
            secret=b"only we know",
            tls_ca=files.ca_file,
            tls_cert=files.server_certificate_file,
            tls_key=files.server_key_file,
        )
        return GrpcPlace(access)

    # Every case makes a handshake, and the requests are encoded as they are without TLS.
    @pytest.mark.parametrize("number", first_in_ci(5, range(len(samples.EXCHANGES))))
    async def test_every_request_and_reply_arrives_as_it_was(self, endpoint, service, number):
        await super().test_every_request_and_reply_arrives_as_it_was(endpoint, service, number)


class Directly:
    """Each stream has its direct connection before its first frame."""

    @pytest.fixture(autouse=True)
    def directly(self, place, monkeypatch):
        place.direct_port, write = 0, GrpcRoute.write

        async def once_attached(route, frame, **options):
            route.busy.set()
            while route._is_client and not (route._direct or route._is_cut):
                await asyncio.sleep(0.001)
            await write(route, frame, **options)

        monkeypatch.setattr(GrpcRoute, "write", once_attached)


class TestDirect(Directly, TestGrpc):
    pass


@pytest.mark.deep
class TestDirectWithTlsAndToken(Directly, TestGrpcWithTlsAndToken):
    pass


def test_there_is_a_sample_of_every_frame_and_request():
    for union, given in (
        (frames.ProduceUp, samples.PRODUCE_UP),
        (frames.ProduceDown, samples.PRODUCE_DOWN),
        (frames.ConsumeUp, samples.CONSUME_UP),
        (frames.ConsumeDown, samples.CONSUME_DOWN),
        (work_frames.WorkUp, work_samples.WORK_UP),
        (work_frames.WorkDown, work_samples.WORK_DOWN),
        (frames.DiscoverUp, samples.DISCOVER_UP),
        (frames.DiscoverDown, samples.DISCOVER_DOWN),
    ):
        assert {type(frame) for frame in given} == set(typing.get_args(union))
    known = set(requests_of(Service.HANDLER, Service.MANAGER, Service.COORDINATOR))
    assert {type(request) for request, _ in samples.EXCHANGES} == known
