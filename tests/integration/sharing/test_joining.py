"""Which ``Standalone`` objects share a service, and what a guest can do."""

import asyncio
import json
import os
import shutil
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
import pytest
from tests.integration.sharing.kit import here, payloads_of, send, until
from tests.kit.servers.fault_proxy import Fault, FaultProxy, FaultRule
from tests.processes import COMMAND, output_of, running_async

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.streaming import Standalone
from woodpecker.streaming.sharing import socket_of


@pytest.fixture
def url(tmp_path):
    return (tmp_path / "store").as_uri()


@pytest.fixture
def bucket(seaweed, monkeypatch, request):
    for name, value in {"AWS_REGION": "us-east-1", **seaweed.credentials}.items():
        monkeypatch.setenv(name, value)
    return seaweed.url(prefix=f"sharing-{request.node.originalname}")


async def test_every_spelling_of_a_directory_shares_and_a_copy_does_not(tmp_path):
    path = tmp_path / ("long name " * 20) / "store"
    async with here(path.as_uri()) as first:
        (tmp_path / "link").symlink_to(path)
        for spelling in (f"{path}/", f"{path}/../store", str(tmp_path / "link")):
            async with here(spelling) as other:
                assert other.address == first.address
    shutil.copytree(path, tmp_path / "copy")
    async with here(str(path)) as first, here(str(tmp_path / "copy")) as copy:
        assert first.address != copy.address
    socket = Path(first.address.removeprefix("unix:"))
    assert not [*socket.parent.glob(f"{socket.name}*")]


async def test_a_bucket_is_shared_and_taken_over(bucket):
    async with AsyncExitStack() as first:
        service = await first.enter_async_context(here(bucket))
        async with (
            here(bucket.replace("127.0.0.1", "localhost")) as guest,
            guest.connect() as client,
        ):
            assert guest.address == service.address
            channel = await client.create_channel("orders")
            await send(channel, b"before")
            await first.aclose()
            await send(channel, b"after")
            assert await payloads_of(channel) == [b"before", b"after"]


async def test_a_reader_of_the_store_is_no_guest(url):
    async with here(url), wp.connect(url, read_only=True) as store:
        with pytest.raises(wp.InvalidRequest, match="read-only"):
            await Standalone(store).__aenter__()


async def test_options_are_inherited_or_refused_by_name(url):
    async with AsyncExitStack() as first:
        service = await first.enter_async_context(here(url, mode="file", kafka_port=0))
        address = service.bootstrap_servers
        for name, value in (("mode", "object"), ("kafka_port", 1)):
            with pytest.raises(wp.InvalidRequest, match=f"{name}=.*process {os.getpid()}"):
                await here(url, **{name: value}).__aenter__()
        async with here(url) as guest, guest.connect() as client:
            assert guest.bootstrap_servers == address
            await first.aclose()
            await until(lambda: guest._member is not None)
            await client.create_channel("orders")
            assert guest.local_port().address == guest.bootstrap_servers == address


async def test_a_guest_has_conditions_queues_and_large_messages_across_a_takeover(url):
    large = os.urandom(3 << 20)
    async with AsyncExitStack() as first:
        await first.enter_async_context(here(url))
        async with here(url) as guest, guest.connect() as client:
            channel = await client.create_channel("jobs")
            position = await send(channel, large, key=b"k", properties={"a": "b"})
            async with channel.subscribe("workers", shared=True, start="earliest") as queue:
                job = await anext(aiter(queue))
                assert job.payload == large
                await first.aclose()
                await queue.ack(job)
                with pytest.raises(wp.Conflict):
                    await send(channel, b"stale", key=b"k", unchanged_since=position.before())
                await send(channel, b"fresh", key=b"k", unchanged_since=position.after())
                async with asyncio.timeout(30):
                    async for job in queue:
                        await queue.ack(job)
                        if job.payload == b"fresh":
                            break
            assert await payloads_of(channel) == [large, b"fresh"]


WITHOUT_GRPC = """
import sys
sys.modules["grpc"] = sys.modules["google.protobuf"] = None
from woodpecker.__main__ import main
main()
"""


async def test_commands_work_on_the_running_application_without_grpc(url, tmp_path):
    async def command(*words):
        return await output_of([sys.executable, "-c", WITHOUT_GRPC, "--store", url, *words])

    async with here(url) as service, service.connect() as client:
        await send(await client.create_channel("orders"), b"paid")
        assert "paid" in await command("consume", "orders")
        assert "orders" in await command("channel", "list")
        status = json.loads(await command("status", "--output", "json"))
        assert [(one["address"], one["answers"]) for one in status["members"]] == [
            (service.address, True)
        ]
        assert not status["needs"]
        await command("backup", str(tmp_path / "backup"))
        async with wp.streaming.connect(service.address) as other:
            assert await other.list_channels() == ["orders"]


async def test_the_console_shows_an_application_whose_store_has_users(url):
    async with wp.connect(url):
        await output_of([*COMMAND, "--store", url, "user", "add", "billing", "--read", "other"])
    argv = [
        *COMMAND,
        "--store",
        url,
        "ui",
        "--http",
        f"127.0.0.1:{free_port()}",
        "--output",
        "json",
    ]
    async with here(url), here(url) as guest, guest.connect() as client:
        await send(await client.create_channel("orders"), b"paid")
        async with running_async(argv) as console, aiohttp.ClientSession() as http:
            site, _, key = json.loads(await console.stdout.readline())["url"].partition("/#key=")
            page = f"{site}/api/v1/channels/orders/messages"
            async with http.get(page, headers={"Authorization": f"Bearer {key}"}) as response:
                assert "paid" in await response.text()


async def test_a_guests_replica_saves_and_follows_across_a_takeover(url):
    state, applied, loaded = os.urandom(3 << 20), [], []
    uses = {"name": "state", "load": lambda file: loaded.append(file.read())}
    async with AsyncExitStack() as first:
        await first.enter_async_context(here(url))
        async with here(url) as guest, guest.connect() as client:
            rows = await client.create_channel("rows", partitions=2)
            async with rows.replica(
                applied.extend, save=lambda file: file.write(state), **uses
            ) as replica:
                await replica.wait_for(await send(rows, b"before"))
                await replica.snapshot()
                async with rows.replica(len, **uses):
                    assert loaded == [state]
                await first.aclose()
                await replica.wait_for(await send(rows, b"after"))
            assert [message.payload for message in applied] == [b"before", b"after"]


async def test_another_endpoint_has_another_socket_and_a_guest_must_be_able_to_write(
    bucket, seaweed
):
    proxy = FaultProxy(seaweed.endpoint)
    await proxy.start()
    url = bucket.replace(seaweed.endpoint, proxy.endpoint)
    try:
        async with here(url) as service, wp.connect(bucket) as direct, wp.connect(url) as store:
            assert service.address == f"unix:{socket_of(store.environment)}"
            assert socket_of(direct.environment) != socket_of(store.environment)
            proxy.add(
                FaultRule(fault=Fault.REFUSE_503, methods=("PUT",), error=(403, "AccessDenied"))
            )
            with pytest.raises(wp.InvalidRequest, match=r"(?i)denied"):
                await Standalone(store).__aenter__()
            proxy.clear()
    finally:
        await proxy.stop()
