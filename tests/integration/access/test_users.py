"""Users of a service in its own process: what each may see and do, and how soon a change counts."""

import asyncio
import json
import re
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
from tests.integration.cluster_kit import command
from tests.integration.streaming_kit import Serving, payloads, run, up

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.write.producer import Producer

SOON_S = 15.0


@pytest.fixture
async def service(tmp_path: Path) -> AsyncIterator[Serving]:
    found = up(tmp_path)
    try:
        await found.start()
        yield found
    finally:
        found.cleanup()


async def until(is_so: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(SOON_S):
        while not await is_so():
            await asyncio.sleep(0.05)


async def is_refused(address: str, **access: str) -> bool:
    async with connect(address, timeout_s=5, **access) as client:
        try:
            await client.list_channels()
        except wp.InvalidRequest:
            return True
        return False


def add(store: Path, name: str, *flags: str) -> str:
    """The new user's credential."""
    return run(store, "user", "add", name, *flags).strip()


@pytest.mark.slow
async def test_two_teams_on_one_service(tmp_path: Path, service: Serving) -> None:
    store, address = tmp_path / "store", service.address
    async with connect(address) as anybody:
        await anybody.create_channels(["a.x", "b.x"])
    every = ("--read", "--write", "--manage")
    a = await asyncio.to_thread(add, store, "ann", *[w for f in every for w in (f, "a.*")])
    b = await asyncio.to_thread(add, store, "bob", *[w for f in every for w in (f, "b.*")])
    await until(lambda: is_refused(address))
    assert await is_refused(address, key=a[:-1] + ("A" if a[-1] != "A" else "B"))
    async with connect(address, key=a, timeout_s=5) as ann, connect(address, key=b) as bob:
        await until(lambda: sees(bob, ["b.x"]))
        assert await ann.list_channels() == ["a.x"]
        assert await ann.list_channels("b") == []
        channel = await ann.open_channel("a.x")
        async with channel.producer("writer") as producer:
            await producer.send(b"for a")
        assert await payloads(channel) == [b"for a"]
        for attempt in (
            ann.open_channel("b.x"),
            ann.delete_channel("b.x"),
            ann.broadcast(["a.x", "b.x"], b"", key="k"),
        ):
            with pytest.raises(wp.NotFound):
                await attempt
        with pytest.raises(wp.InvalidRequest, match="may not create"):
            await ann.create_channel("b.y")
        await ann.create_channel("a.y")
        reads = await asyncio.to_thread(add, store, "eve", "--read", "a.*")
        async with connect(address, key=reads) as eve:
            await until(lambda: sees(eve, ["a.x", "a.y"]))
            with pytest.raises(wp.InvalidRequest, match="manage"):
                await (await eve.open_channel("a.x")).trim("latest")
        assert (await channel.trim("latest")).messages == 1
        assert await payloads(channel) == []
    # whoever has the store has the service
    assert json.loads(await asyncio.to_thread(run, store, "-o", "json", "channel", "list"))
    assert "refused a client" in service.log
    told = await asyncio.to_thread(run, store, "audit")
    for text in (
        "user ann is added",
        "a stranger at 127.0.0.1: connect: refused",
        "user ann at 127.0.0.1: create channel a.y",
        "user eve at 127.0.0.1: manage a.x: refused",
        "user ann at 127.0.0.1: trim channel a.x",
        "user ann at 127.0.0.1: delete channel b.x: refused: there is no channel 'b.x'",
    ):
        assert text in told


async def sees(client: StreamingClient, names: list[str]) -> bool:
    try:
        return await client.list_channels() == names
    except wp.InvalidRequest:
        return False


async def test_what_is_taken_back_ends_within_seconds(tmp_path: Path, service: Serving) -> None:
    store, address = tmp_path / "store", service.address
    key = await asyncio.to_thread(add, store, "ann", "--read", "*", "--write", "*", "--manage", "*")
    await until(lambda: is_refused(address))
    async with connect(address, key=key) as ann:
        channel = await ann.create_channel("a")
        async with channel.producer() as producer:
            await producer.send(b"1")
            reading = asyncio.ensure_future(read_on(channel))
            await asyncio.to_thread(run, store, "user", "revoke", "ann", "read", "*")
            with pytest.raises(wp.InvalidRequest, match="user ann may not read"):
                async with asyncio.timeout(SOON_S):
                    await reading
            await producer.send(b"2")  # that right is still there
            await asyncio.to_thread(run, store, "user", "remove", "ann")
            await until(lambda: is_refused(address, key=key))


async def read_on(channel: object) -> None:
    async for _ in channel.consume():  # type: ignore[attr-defined]
        pass


def test_a_key_is_shown_once_and_two_count(tmp_path: Path) -> None:
    store = tmp_path / "store"
    run(store, "log", "create", "events")
    keys = [add(store, "ann") for _ in range(2)]
    shown = run(store, "-o", "json", "user", "list")
    assert [key["number"] for key in json.loads(shown)[0]["keys"]] == [1, 2]
    assert not any(key.partition(":")[2] in shown for key in keys)
    refused = command("--store", str(store), "user", "add", "ann", code=3)
    assert b"--key 1" in refused


async def test_quotas_bound_one_prefix_alone(tmp_path: Path, service: Serving) -> None:
    store = tmp_path / "store"
    limits = ("--channels", "2", "--consumers", "1", "--rate", "1KB/s")
    await asyncio.to_thread(run, store, "quota", "set", "a.*", *limits)
    async with connect(service.address, timeout_s=3) as client:
        await client.create_channels(["a.x", "a.y", "b.x"])
        await until(lambda: is_full(client))
        await client.create_channel("a.x", exist_ok=True)
        mine, other = await client.open_channel("a.x"), await client.open_channel("b.x")
        async with mine.producer() as producer:
            await producer.send(bytes(20_000))  # lent
            with pytest.raises(wp.Overloaded, match=r"quota of 'a\.\*' is 1000 bytes a second"):
                await producer.send(b"x")
        async with other.producer() as producer:
            await producer.send(bytes(20_000))
            await producer.send(b"x")
        first = mine.consume()
        await anext(first)
        with pytest.raises(wp.Overloaded, match=r"quota of 'a\.\*' is 1 consumer,"):
            await read_on(await client.open_channel("a.y"))
        await first.aclose()
        assert len(await payloads(other)) == 2


@pytest.mark.slow
async def test_a_quota_of_bytes_kept_heals_by_deletion(tmp_path: Path, service: Serving) -> None:
    store = tmp_path / "store"
    await asyncio.to_thread(run, store, "quota", "set", "a.*", "--kept", "50KB")
    # A full quota refuses for good after four seconds. An earlier timeout could cut off a retry.
    async with connect(service.address, timeout_s=30) as client:
        old, new, other = await client.create_channels(["a.old", "a.new", "b.x"])
        async with old.producer() as producer:
            await producer.send(bytes(60_000))
        async with new.producer() as writing, other.producer() as beside:
            await until(lambda: is_refused_for(writing, r"quota of 'a\.\*' is 50000 bytes kept"))
            await beside.send(b"x")
            await service.end(signal.SIGTERM)
            await service.start()
            await until(
                lambda: is_refused_for(writing, "bytes kept")
            )  # the next owner knows it, too
            await client.delete_channel("a.old")
            await until(lambda: is_taken(writing))


async def is_refused_for(producer: Producer, reason: str) -> bool:
    try:
        await producer.send(b"x")
    except wp.Overloaded as error:
        return bool(re.search(reason, str(error)))
    return False


async def is_taken(producer: Producer) -> bool:
    try:
        await producer.send(b"x")
    except wp.Overloaded:
        return False
    return True


async def is_full(client: StreamingClient) -> bool:
    try:
        await client.create_channel("a.z")
    except wp.Overloaded:
        return True
    await client.delete_channel("a.z")
    return False
