"""New connections are accepted in turns, wait while the process is full, and can be refused."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack, asynccontextmanager

import pytest

from woodpecker.kafka.acceptor import ACCEPT_US, Acceptor
from woodpecker.kafka.connection_limit import connection_limit
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.runtime.scheduler import ITERATION_US, Scheduler


@asynccontextmanager
async def accepting(most=1_000):
    """Yield an acceptor, its open transports, and a function that connects to it."""
    transports = []

    class Noting(asyncio.Protocol):
        def connection_made(self, transport):
            transports.append(transport)

    def why_full(unattached):
        return "it is full" if len(transports) + unattached >= most else ""

    acceptor = Acceptor(SystemRuntime(), lambda _: Noting(), why_full)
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


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_crowd_is_accepted_neither_at_once_nor_one_in_each_iteration(loop, monkeypatch):
    async def play():
        async with accepting() as (_, transports, connect):
            crowd, counts = [connect() for _ in range(80)], set()
            for _ in range(20):
                await asyncio.sleep(0)
                counts.add(len(transports))
            peers = [one.get_extra_info("peername") for one in transports]
            assert sorted(peers) == sorted(one.getsockname() for one in crowd)
            assert len(counts) > 80 * ACCEPT_US / ITERATION_US

    monkeypatch.setattr("woodpecker.runtime.scheduler.BURST_US", 0)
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


def test_the_limit_spares_files_and_memory_and_names_what_is_short():
    few_files = connection_limit(4 << 30, 1_024, has_tls=False)
    assert few_files.most == 768 and "ulimit -n" in few_files.reason
    plain, secure = (connection_limit(200 << 20, 1 << 20, has_tls=tls) for tls in (False, True))
    assert 1_000 < secure.most < plain.most and "memory" in secure.reason
