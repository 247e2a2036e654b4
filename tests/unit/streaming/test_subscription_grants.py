"""Who may use and change a subscription or a queue [C1010]."""

from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.test_colon_names import grants, send, service

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.core.access import users
from woodpecker.testing.virtual import on_virtual_time

NAME = "team.billing"
both_kinds = pytest.mark.parametrize("shared", [False, True])


@asynccontextmanager
async def reader_of_db(*more, shared=True):
    """Yield the channel for ann, who may read it, and for the owner of its subscription."""
    async with service("db") as (ann, admin, access):

        async def grant(user, *given):
            made = [users.make_grant(*one.split()) for one in given]
            await access.change(lambda rules: users.with_user(rules, user, grants=made))
            await access.wait_until_known()

        await access.change(lambda rules: users.revoked(rules, "ann", grants("db")))
        await grant("ann", "read db", *more)
        theirs = await admin.open_channel("db")
        async with theirs.subscribe(NAME, shared=shared):
            await send(theirs)
        yield ann, theirs, grant


async def join(channel, name=NAME, **options):
    async with channel.subscribe(name, **options):
        pass


def changes(channel, shared):
    yield "reset", lambda: channel.reset_subscription(NAME, "latest")
    if shared:
        yield "alter", lambda: join(channel, shared=True, ack_wait_s=7)
    yield "delete", lambda: channel.delete_subscription(NAME)


@both_kinds
@pytest.mark.parametrize(
    "more", [(), ("read *",), ("read team.*", "write team.*", "manage team.*")]
)
@on_virtual_time
async def test_a_reader_cannot_change_a_subscription(shared, more):
    async with reader_of_db(*more, shared=shared) as (ann, theirs, _):
        channel, before = await ann.open_channel("db"), await theirs.subscriptions()
        for verb, change in changes(channel, shared):
            with pytest.raises(
                InvalidRequest, match=f"may not ({verb}|use) .* grant ann use {NAME}"
            ):
                await change()
        assert await theirs.subscriptions() == before


@both_kinds
@pytest.mark.parametrize("grant", ["use team.*", "manage db"])
@on_virtual_time
async def test_a_grant_for_the_name_or_manage_allows_changes_in_all_partitions(shared, grant):
    async with reader_of_db(grant, shared=shared) as (ann, theirs, grant_to):
        await grant_to("bob", f"use {NAME}")
        for _, change in changes(await ann.open_channel("db"), shared):
            await change()
        assert await theirs.subscriptions() == []


@both_kinds
@on_virtual_time
async def test_another_users_subscription_is_seen_but_not_consumed(shared):
    async with reader_of_db(shared=shared) as (ann, _, _):
        channel = await ann.open_channel("db")
        with pytest.raises(InvalidRequest, match="created with the cluster's secret"):
            await join(channel, shared=shared)
        assert {one.name for one in await channel.subscriptions()} == {NAME}
        assert (await channel.lag(NAME)).messages == 1


@on_virtual_time
async def test_manage_on_a_channel_does_not_cover_another_whose_name_looks_like_its_partition():
    async with service("db") as (ann, theirs, access):
        await access.change(lambda rules: users.granted(rules, "ann", grants("db:5432")[:1]))
        await access.wait_until_known()
        channel = await ann.open_channel("db:5432")
        await join(await theirs.open_channel("db:5432"))
        with pytest.raises(InvalidRequest, match="may not delete"):
            await channel.delete_subscription(NAME)


@on_virtual_time
async def test_a_reader_creates_a_queue_with_settings_and_joins_it_again():
    async with reader_of_db() as (ann, _, _):
        for _ in range(2):
            await join(await ann.open_channel("db"), "mine", shared=True, ack_wait_s=7)


@on_virtual_time
async def test_a_worker_joins_a_queue_whose_partitions_have_different_settings():
    async with reader_of_db(f"use {NAME}") as (ann, theirs, _):
        await join(theirs.partition(1), shared=True, ack_wait_s=7)
        async with (await ann.open_channel("db")).subscribe(NAME, shared=True) as jobs:
            assert (await anext(jobs)).payload == b"x"
