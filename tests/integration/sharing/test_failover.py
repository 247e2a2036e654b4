"""The clients of a shared ``Standalone`` continue when its host leaves or dies."""

import asyncio
import os
import signal
import socket
from contextlib import AsyncExitStack

import pytest
from tests.integration.sharing.kit import here, host, party, payloads_of, said, send, until
from tests.processes import clean_env
from tests.tiers import size

import woodpecker as wp
from woodpecker.streaming import sharing


@pytest.fixture
def url(tmp_path):
    return (tmp_path / "store").as_uri()


@pytest.mark.parametrize("how", ["killed", "leaves"])
async def test_a_guest_takes_over_in_the_middle_of_its_work(url, how):
    sent = [b"%d" % number for number in range(300)]
    async with host(url) as first, here(url) as service, service.connect() as client:
        assert service.host_pid == first.pid
        channel = await client.create_channel("orders")

        async def write():
            async with channel.producer() as producer:
                for payload in sent:
                    await producer.send(payload)

        async def read():
            seen = []
            async for message in channel.consume(start="earliest"):
                seen.append(message.payload)
                if len(seen) == 100:
                    first.kill() if how == "killed" else first.stdin.close()
                if len(seen) == len(sent) + 1:
                    break
            return seen

        async def write_across():
            await write()
            await until(lambda: service.host_pid == os.getpid())
            await send(channel, b"end")

        async with asyncio.timeout(60):
            seen, _ = await asyncio.gather(read(), write_across())
        assert seen == await payloads_of(channel) == [*sent, b"end"]
        assert await first.wait() == (-signal.SIGKILL if how == "killed" else 0)


async def test_processes_that_start_together_get_one_host(url, tmp_path):
    async with AsyncExitStack() as stack:
        parties = []
        for number in range(size(4, full=20)):
            (tmp_path / str(number)).mkdir()
            env = clean_env(TMPDIR=str(tmp_path / str(number)))
            parties.append(await stack.enter_async_context(party(url, env)))
        (pid,) = {int(await said(process)) for process in parties}
        (dead,) = [process for process in parties if process.pid == pid]
        dead.kill()
        await dead.wait()
        parties.remove(dead)
        (next_pid,) = {int(await said(process, "send x")) for process in parties}
        assert next_pid in [process.pid for process in parties]


async def test_a_forked_child_keeps_neither_lock_nor_port_and_is_told_what_to_do(url):
    async with host(url, kafka_port=0) as first, here(url) as service, service.connect() as client:
        channel = await client.create_channel("orders")
        await send(channel, b"before")
        address = service.bootstrap_servers
        child, _, error = (await said(first, "fork")).partition(" ")
        try:
            assert "enter a Standalone in each worker" in error
            first.kill()
            await send(channel, b"after")
            assert (service.host_pid, service.bootstrap_servers) == (os.getpid(), address)
            assert service.local_port().address == address
            await until(lambda: hasattr(service.local_port(), "context"))
        finally:
            os.kill(int(child), signal.SIGKILL)


async def test_a_successor_serves_native_clients_while_the_kafka_port_is_taken(url):
    async with AsyncExitStack() as first:
        await first.enter_async_context(here(url, kafka_port=0))
        async with here(url, kafka_port=0) as service, service.connect() as client:
            port = int(service.bootstrap_servers.partition(":")[2])
            leaving = asyncio.ensure_future(first.aclose())
            while True:
                try:
                    squatter = socket.create_server(("127.0.0.1", port))
                    break
                except OSError:
                    await asyncio.sleep(0)
            with squatter:
                await leaving
                await send(await client.create_channel("orders"), b"x")
                assert not hasattr(service.local_port(), "context")
            await until(lambda: hasattr(service.local_port(), "context"))
            assert service.local_port().port == port


async def test_errors_name_a_host_that_is_stopped(url, monkeypatch):
    async with host(url) as first, here(url) as service, service.connect() as patient:
        await patient.create_channel("orders")
        async with service.connect(timeout_s=2) as client:
            channel = await client.open_channel("orders")
            producer = await channel.producer().__aenter__()
            await producer.send(b"before")
            first.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, first.pid, os.WSTOPPED | os.WNOWAIT)
            monkeypatch.setattr(sharing, "ENTER_MS", 500)
            errors = await asyncio.gather(
                send(channel, b"late"),
                producer.send(b"late"),
                client.list_channels(),
                channel.last(1),
                here(url).__aenter__(),
                return_exceptions=True,
            )
            first.send_signal(signal.SIGCONT)
        for error in errors:
            assert isinstance(error, wp.WoodpeckerError)
            assert f"process {first.pid} runs the service" in str(error)
        assert await patient.list_channels() == ["orders"]
