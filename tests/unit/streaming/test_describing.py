"""``describe_channels`` gives complete pages, at a cost that ignores other channels."""

import asyncio
from collections import Counter
from datetime import UTC, datetime

import pytest
from tests.unit.kafka.service_kit import a_service
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.client import describing
from woodpecker.streaming.node.read.offset_reader import OffsetReader
from woodpecker.streaming.requests import GetReadPoint, GetReadPoints, ListChannels
from woodpecker.streaming.transport import services
from woodpecker.testing.virtual import on_virtual_time


async def write(channel, count=1):
    await asyncio.sleep(0.01)
    async with channel.producer() as producer:
        for _ in range(count):
            position = await producer.send(b"x")
    return position


async def pages(client, prefix, order, limit):
    found, after = [], None
    while page := await client.describe_channels(prefix, order=order, limit=limit, after=after):
        found.append("".join(one.name.removeprefix(prefix) for one in page))
        after = page[-1]
    return found


@on_virtual_time
async def test_the_facts_of_a_channel(monkeypatch):
    async with a_service() as service:
        client = service.native
        chat = await client.create_channel("chat", attributes={"title": "Hi"}, expire_after_s=3_600)
        wide = await client.create_channel("wide", partitions=3, protected=True)
        await client.create_channel("empty")
        await write(wide.partition(0), 2)
        newest = {"chat": await write(chat, 5), "wide": await write(wide.partition(2), 3)}
        await chat.trim(newest["chat"])
        await chat.finish()
        monkeypatch.setattr(OffsetReader, "read", None)
        found = {one.name: one for one in await client.describe_channels()}
    assert [
        (one.name, one.partitions, one.messages, one.expire_after_s, one.protected, one.finished)
        for one in found.values()
    ] == [
        ("chat", 1, 1, 3_600, False, True),
        ("empty", 1, 0, None, False, False),
        ("wide", 3, 5, None, True, False),
    ]
    assert (found["chat"].attributes["title"], found["chat"].vcid) == ("Hi", chat.vcid)
    assert found["empty"].last_message_at is None
    for name, position in newest.items():
        at = datetime.fromtimestamp(position.tick / 1e6, UTC)
        assert abs((found[name].last_message_at - at).total_seconds()) < 0.001


@on_virtual_time
async def test_pages_are_full_even_if_channels_are_deleted_meanwhile(monkeypatch):
    monkeypatch.setattr(describing, "PAGE", 3)
    async with a_service() as service:
        client = service.native
        await client.create_channels(["a", *(f"c.{name}" for name in "abcdefg"), "d"])
        for name in "cfae":
            await write(await client.open_channel(f"c.{name}"))
        assert await pages(client, "c.", "name", 2) == ["ab", "cd", "ef", "g"]
        assert await pages(client, "c.", "last_message", 3) == ["eaf", "cbd", "g"]
        activities, doomed = describing.activities, []

        async def after_a_deletion(env, infos, *, with_counts=False):
            if with_counts and doomed:
                await client.delete_channel(doomed.pop())
            return await activities(env, infos, with_counts=with_counts)

        monkeypatch.setattr(describing, "activities", after_a_deletion)
        doomed.append("c.a")
        assert await pages(client, "c.", "last_message", 3) == ["efc", "bdg"]
        doomed.append("c.b")
        assert await pages(client, "c.", "name", 2) == ["cd", "ef", "g"]


@pytest.mark.deep
def test_other_channels_cost_nothing_and_a_missing_leader_is_an_error(monkeypatch):
    counts, answer, silent = Counter(), services.Services.answer, set()

    async def counting(self, request):
        asked = getattr(request, "partitions", [request])
        if isinstance(request, GetReadPoint | GetReadPoints):
            if any(one.pchannel in silent for one in asked):
                await asyncio.Event().wait()
            counts.update(requests=1, points=len(asked))
        reply = await answer(self, request)
        counts["listed"] += len(reply.channels) if isinstance(request, ListChannels) else 0
        return reply

    monkeypatch.setattr(services.Services, "answer", counting)

    async def cost(client):
        counts.clear()
        page = await client.describe_channels("c.", order="last_message", limit=5)
        return page[0].name, dict(counts)

    async def scenario(cluster):
        client = cluster.client
        channels = await client.create_channels(f"c.{number}" for number in range(20))
        await cluster.grow()
        await cluster.split("p0", n1=[one.vcid for one in channels[::2]])
        await write(channels[6])
        expected = "c.6", {"requests": 4, "points": 25, "listed": 20}
        assert await cost(client) == expected
        await client.create_channels(f"{start}.{n}" for start in "bd" for n in range(100))
        assert await cost(client) == expected
        silent.add(channels[0].pchannel)
        for order in ("name", "last_message"):
            with pytest.raises(Unavailable, match=r"read point of channel 'c\."):
                await client.describe_channels("c.", order=order)
        infos = (await cluster.ask(ListChannels(prefix="c."))).channels
        known = await describing.known_activities(client.environment, infos, 1.0)
        assert sorted(known) == sorted(one.vcid for one in channels[1::2])

    run_cluster(scenario, members=2)


@pytest.mark.parametrize(
    "given",
    [
        {"order": "size"},
        {"limit": 0},
        {"limit": 10_001},
        {"limit": True},
        {"after": "a"},
        {"prefix": 1},
    ],
    ids=str,
)
@on_virtual_time
async def test_a_bad_argument_is_refused_by_name(given):
    async with a_service() as service:
        with pytest.raises(InvalidRequest, match=f"{next(iter(given))}="):
            await service.native.describe_channels(**given)


@on_virtual_time
async def test_a_prefix_with_a_star_is_refused_instead_of_matching_nothing():
    async with a_service() as service:
        client = service.native
        await client.create_channel("chat.1")
        for call in (client.list_channels, client.describe_channels, client.delete_channels):
            with pytest.raises(InvalidRequest, match=r"prefix='chat\.\*' is no pattern"):
                await call(prefix="chat.*")
        assert await client.list_channels("chat.") == ["chat.1"]


@on_virtual_time
async def test_a_prefix_may_begin_with_an_underscore_as_a_name_may():
    async with a_service() as service:
        await service.native.create_channels(["_tmp.1", "_tmp.2", "tmp.3"])
        assert await service.native.delete_channels(prefix="_tmp.") == ["_tmp.1", "_tmp.2"]
        assert await service.native.list_channels() == ["tmp.3"]
