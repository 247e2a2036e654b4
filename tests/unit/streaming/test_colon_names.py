"""A grant on ``db`` covers its partition ``db:1``, and not a channel of its own that is called ``db:5432``."""

import asyncio
from contextlib import asynccontextmanager

import pytest

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, User, Who
from woodpecker.streaming.standalone import SETTINGS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def grants(names):
    return [users.make_grant(right, names) for right in ("read", "write", "manage")]


@asynccontextmanager
async def service(names):
    """A client of ann, who may do everything with ``names``; one of the service itself; the rules."""
    runtime = VirtualRuntime()
    network = MemoryNetwork(runtime)
    async with wp.connect("memory://", runtime=runtime) as store:
        access = access_of(store)
        await access.add_key("ann", grants=grants(names), with_key=False)
        as_ann = network.dialer("ann", Principal(who=Who(user="ann")))
        async with (
            SimulatedMember(store, network, "n", SETTINGS),
            StreamingClient(as_ann, ["n"], runtime=runtime) as ann,
            StreamingClient(network.dialer(), ["n"], runtime=runtime) as admin,
        ):
            await admin.create_channel("db", partitions=2)
            await admin.create_channel("db:5432")
            yield ann, admin, access


async def send(channel, payload=b"x"):
    async with channel.producer() as producer:
        await producer.send(payload)


async def read(channel):
    return [message.payload async for message in channel.consume("earliest", end="tail")]


@on_virtual_time
async def test_a_partition_is_covered():
    async with service("db") as (ann, _, _):
        partition = await ann.create_channel("db:1", exist_ok=True)
        await send(partition)
        assert await read(partition) == [b"x"]
        assert await partition.subscriptions() == []
        await ann.broadcast(["db:1"], b"all", key="k")


@on_virtual_time
async def test_a_channel_of_its_own_is_hidden():
    async with service("db") as (ann, _, _):
        assert await ann.list_channels() == ["db"]
        for attempt in (
            lambda: ann.open_channel("db:5432"),
            lambda: ann.delete_channel("db:5432"),
            lambda: ann.broadcast(["db:5432"], b"all", key="k"),
        ):
            with pytest.raises(NotFound):
                await attempt()


@pytest.mark.parametrize("use", [send, read, Channel.subscriptions])
@on_virtual_time
async def test_knowing_its_number_does_not_help(use):
    async with service("db*") as (ann, _, access):
        channel = await ann.open_channel("db:5432")
        await narrow(access)
        with pytest.raises(NotFound):
            await use(channel)


@on_virtual_time
async def test_open_consumers_follow_a_narrower_grant():
    async with (
        service("db*") as (ann, admin, access),
        (await ann.open_channel("db:1")).consume() as partition,
        (await ann.open_channel("db:5432")).consume() as own,
    ):
        for name, consumer in (("db:1", partition), ("db:5432", own)):
            await send(await admin.open_channel(name), b"before")
            assert (await anext(consumer)).payload == b"before"
        await narrow(access)
        for name in ("db:1", "db:5432"):
            await send(await admin.open_channel(name), b"after")
        assert (await anext(partition)).payload == b"after"
        with pytest.raises(NotFound):
            await anext(own)


async def narrow(access):
    """From ``db*`` to ``db``."""
    await access.change(
        lambda rules: users.revoked(users.granted(rules, "ann", grants("db")), "ann", grants("db*"))
    )
    await asyncio.sleep(5)


@pytest.mark.parametrize(("first", "second"), [("a", "a:b"), ("a:b", "a")])
def test_two_users_never_share_the_names_of_producers(first, second):
    with pytest.raises(InvalidRequest, match="choose another name"):
        users.with_user(users.with_user(Rules(), first), second)


def test_such_users_of_an_older_store_keep_working():
    rules = Rules(users={name: User(name=name) for name in ("a", "a:b")})
    assert users.with_user(rules, "a:b", grants=grants("x")).users["a:b"].grants
    assert "ab:c" in users.with_user(rules, "ab:c").users


@pytest.mark.parametrize(
    ("names", "reached", "reported"),
    [
        (["db:0"], [0], ["db:0"]),
        (["db:0", "db:1"], [0, 1], ["db:0", "db:1"]),
        (["db"], [0, 1], ["db", "db:1"]),
        (["db:0", "db"], [0, 1], ["db", "db:1"]),
    ],
)
@on_virtual_time
async def test_a_broadcast_reaches_the_partitions_that_it_names(names, reached, reported):
    async with service("db") as (ann, _, _):
        positions = await ann.broadcast(names, b"x", key="k")
        assert sorted(positions) == reported
        assert await ann.broadcast(names, b"x", key="k") == positions
        channel = await ann.open_channel("db")
        assert sorted([one.partition async for one in channel.consume(end="tail")]) == reached


@on_virtual_time
async def test_a_separate_channel_keeps_the_name_of_a_first_partition():
    async with service("late") as (ann, admin, _):
        own, late = await admin.create_channel("late:0"), await admin.create_channel("late")
        with pytest.raises(NotFound):
            await ann.broadcast(["late:0"], b"hidden", key="k")
        assert list(await admin.broadcast(["late:0"], b"x", key="k")) == ["late:0"]
        assert (await read(own), await read(late)) == ([b"x"], [])


@on_virtual_time
async def test_a_grant_on_a_name_like_the_first_partitions_does_not_open_the_channel():
    async with service("db:0") as (ann, admin, _):
        with pytest.raises(NotFound):
            await ann.broadcast(["db:0"], b"x", key="k")
        assert await read(await admin.open_channel("db")) == []


@on_virtual_time
async def test_the_first_partition_is_not_deleted_by_itself():
    async with service("db") as (_, admin, _):
        with pytest.raises(NotFound, match="use the name 'db'"):
            await admin.delete_channel("db:0")
        with pytest.raises(NotFound):
            await admin.broadcast(["db:1:0"], b"x", key="k")


@on_virtual_time
async def test_a_refusal_for_one_partition_also_advises_a_grant_on_all():
    async with service("other") as (ann, _, access):
        await access.add_key("ann", grants=[users.make_grant("read", "db")], with_key=False)
        await asyncio.sleep(60)
        with pytest.raises(InvalidRequest, match=r"grant ann write db:1`, or for `db` to cover"):
            await send(await ann.open_channel("db:1"))
