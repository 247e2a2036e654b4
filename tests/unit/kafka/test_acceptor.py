"""New connections are accepted in turns, wait while the process is full, and can be refused."""

import asyncio
import select
import socket
from contextlib import ExitStack, asynccontextmanager

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scheduler import ITERATION_US, Scheduler
from woodpecker.kafka.connection.acceptor import ADMIT_US, Acceptor
from woodpecker.kafka.connection.arrivals import IN_ORDER_MS, Arrival, Arrivals
from woodpecker.kafka.connection.connection_limit import connection_limit
from woodpecker.kafka.wire.frames import write_request
from woodpecker.kafka.wire.session_api import ApiVersionsRequest


@asynccontextmanager
async def accepting(most=1_000, is_behind=lambda _: False):
    """Yield an acceptor, its open transports, and a function that connects to it."""
    transports = []

    class Noting(asyncio.Protocol):
        def connection_made(self, transport):
            transports.append(transport)

    def why_full(unattached):
        return "it is full" if len(transports) + unattached >= most else ""

    acceptor = Acceptor(SystemRuntime(), lambda _: Noting(), why_full, is_behind)
    address = "127.0.0.1", await acceptor.bind("", "127.0.0.1", 0)
    acceptor.start(Scheduler())
    with ExitStack() as stack:
        try:
            yield (
                acceptor,
                transports,
                lambda: stack.enter_context(socket.create_connection(address)),
            )
        finally:
            await acceptor.close()
            for one in transports:
                one.close()
            await asyncio.sleep(0)


async def until(is_done):
    async with asyncio.timeout(30):
        while not is_done():
            await asyncio.sleep(0.01)


# The fast tests also run where uvloop is not installed.
@pytest.mark.parametrize("loop", ["asyncio", pytest.param("uvloop", marks=pytest.mark.deep)])
def test_a_crowd_is_accepted_neither_at_once_nor_one_in_each_iteration(loop, monkeypatch):
    async def play():
        async with accepting() as (_, transports, connect):
            crowd, counts = [connect() for _ in range(80)], set()
            for _ in range(20):
                await asyncio.sleep(0)
                counts.add(len(transports))
            peers = [one.get_extra_info("peername") for one in transports]
            assert sorted(peers) == sorted(one.getsockname() for one in crowd)
            assert len(counts) > 80 * ADMIT_US / ITERATION_US

    monkeypatch.setattr("woodpecker.base.runtime.scheduler.BURST_US", 0)
    pytest.importorskip(loop).run(play())


async def test_clients_beyond_the_limit_wait_until_another_has_left(caplog):
    async with accepting(most=3) as (_, transports, connect):
        last = [connect() for _ in range(4)][-1]
        await until(lambda: "have to wait: it is full" in caplog.text and len(transports) == 3)
        transports.pop().close()
        await until(lambda: len(transports) == 3)
        assert transports[-1].get_extra_info("peername") == last.getsockname()


async def test_a_port_that_refuses_serves_again_even_if_another_program_had_it(caplog):
    async with accepting() as (acceptor, transports, connect):
        address = connect().getpeername()
        await until(lambda: transports)
        acceptor.refuse()
        with pytest.raises(ConnectionRefusedError):
            connect()
        with socket.create_server(address):
            acceptor.resume()
            assert "Stop the program" in caplog.text
        acceptor.resume()
        connect()
        await until(lambda: len(transports) == 2)


async def test_nobody_is_admitted_while_the_handshakes_are_behind():
    behind = [True]
    async with accepting(is_behind=lambda _: behind[0]) as (acceptor, transports, connect):
        connect()
        await until(lambda: acceptor.arrivals)
        await asyncio.sleep(0.05)
        assert not transports
        behind[0] = False
        await until(lambda: transports)


async def test_connections_that_wait_are_reset_when_the_port_refuses():
    async with accepting(is_behind=lambda _: True) as (acceptor, _, connect):
        client = connect()
        await until(lambda: acceptor.arrivals)
        acceptor.refuse()
        with pytest.raises(ConnectionResetError):
            client.recv(1)


@pytest.fixture
def line():
    """Return a line, and a function that adds a connection and returns its client's socket."""
    arrivals = Arrivals()
    with ExitStack() as stack:

        def arrive(name, at_ms):
            client, accepted = map(stack.enter_context, socket.socketpair())
            accepted.settimeout(0)
            arrivals.add(Arrival(accepted, name, at_ms))
            return client

        yield arrivals, arrive


def test_in_a_line_that_outlasts_the_clients_patience_the_newest_goes_first(line):
    arrivals, arrive = line
    for at_ms, name in enumerate("abcd"):
        arrive(name, at_ms)
    moments_ms = IN_ORDER_MS, IN_ORDER_MS + 2, IN_ORDER_MS + 2, IN_ORDER_MS + 2
    assert [arrivals.take(now_ms).listener for now_ms in moments_ms] == [*"adcb"]
    assert arrivals.take(IN_ORDER_MS + 2) is None


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="only Linux tells who has left")
def test_clients_that_have_left_are_dropped_unless_they_may_have_sent_batches(line):
    arrivals, arrive = line
    versions = write_request(18, 0, 1, "app", ApiVersionsRequest())
    produce = (20).to_bytes(4) + bytes(20)
    sent = {
        "nothing": b"",
        "versions": versions,
        "hello": b"\x16\x03\x01\x02\x00\x01" + bytes(500),
        "produce": produce,
        "both": versions + produce,
    }
    for name, data in sent.items():
        with arrive(name, 0) as client:
            client.sendall(data)
    arrive("waiting", 0).sendall(versions)
    kept = iter(lambda: arrivals.take(IN_ORDER_MS + 1), None)
    assert [one.listener for one in kept] == ["waiting", "both", "produce"]


def test_the_limit_spares_files_and_memory_and_names_what_is_short():
    few_files = connection_limit(4 << 30, 1_024, has_tls=False)
    assert few_files.most == 768 and "ulimit -n" in few_files.reason
    plain, secure = (connection_limit(200 << 20, 1 << 20, has_tls=tls) for tls in (False, True))
    assert 1_000 < secure.most < plain.most and "memory" in secure.reason


def test_a_tiny_budget_leaves_room_for_the_connections_of_a_few_clients():
    assert connection_limit(256 << 10, 1 << 20, has_tls=True).most >= 100
