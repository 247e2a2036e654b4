"""Subscriptions, queues, groups and replicas belong to their creators, and keep them [C1010].

``test_changes.py`` tries every request against these owners.
"""

from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import pytest
from tests.unit.kafka import share_kit
from tests.unit.kafka.acl_kit import acls
from tests.unit.kafka.owner_kit import a_company, company_on
from tests.unit.kafka.service_kit import a_store, batch
from tests.unit.kafka.test_group_admin import commit, join_as_consumer

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.groups.values import ADMIN_CLIENT
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import DeleteGroupsRequest, LeaveGroupRequest
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.core.features import OWNERS
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.replicas.records import KeepOptions
from woodpecker.streaming.metadata.features import write_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import replicas
from woodpecker.testing.virtual import on_virtual_time

NAME = "orders.billing"
READER = "read orders*", "save orders*"  # these match the name too
REPLICA = replicas.ReplicaRef(channel="orders", name=NAME)
DENIED = Error.GROUP_AUTHORIZATION_FAILED


async def is_served(attempt):
    try:
        await attempt
    except InvalidRequest as error:
        if "may not" not in str(error):
            raise
        return False
    except Refused as error:
        if error.refusal.kind is not ErrorCode.DENIED:
            raise
        return False
    return True


def is_accepted(code):
    assert code in (Error.NONE, DENIED), Error(code)
    return code == Error.NONE


async def subscribe(company, user, channel="orders", **options):
    async with (await company.channel(user, channel)).subscribe(NAME, **options):
        pass


async def delete_subscription(company, user):
    return await is_served((await company.channel(user)).delete_subscription(NAME))


async def use_group(company, user):
    client = company.kafka(user)
    joined = await join_as_consumer(client, NAME, ["orders"])
    if is_accepted(joined.error_code):
        assert await commit(client, NAME, "orders", 1, joined) == Error.NONE
        await client.ask(LeaveGroupRequest(group_id=NAME, member_id=joined.member_id), 2)
    return not joined.error_code


async def use_offsets(company, user):
    return is_accepted(await commit(company.kafka(user), NAME, "orders", 1))


async def use_share_group(company, user):
    member = share_kit.Sharer(company.kafka(user), topics=("orders",), group=NAME)
    if not is_accepted((await member.send()).error_code):
        return False
    await (await member.heartbeat()).take()
    await member.leave()
    member.client.close()
    return True


async def delete_group(company, user):
    answer = await company.kafka(user).ask(DeleteGroupsRequest(groups_names=[NAME]))
    return is_accepted(answer.results[0].error_code)


class Kind(NamedTuple):
    """Both functions take the company and a user, and return whether that user was served."""

    use: Callable[..., Awaitable[bool]]
    delete: Callable[..., Awaitable[bool]]


KINDS = {
    "subscription": Kind(lambda c, user: is_served(subscribe(c, user)), delete_subscription),
    "queue": Kind(lambda c, user: is_served(subscribe(c, user, shared=True)), delete_subscription),
    "group": Kind(use_group, delete_group),
    "group without members": Kind(use_offsets, delete_group),
    "share group": Kind(use_share_group, delete_group),
    "replica": Kind(
        lambda c, user: is_served(c.call(user, replicas.RegisterReplica(replica=REPLICA))),
        lambda c, user: is_served(
            c.call(user, replicas.DeleteReplica(replica=REPLICA, force=True))
        ),
    ),
}
every_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
# Before there were owners, a replica took `manage`.
readers_kinds = pytest.mark.parametrize("kind", list(KINDS.values())[:-1], ids=list(KINDS)[:-1])


async def add_orders(company):
    await company.service.native.create_channel("orders", partitions=2)
    await company.kafka().produce("orders", batch(b"1", b"2"))


async def add_readers(company):
    for user in ("ann", "bob"):
        await company.grant(user, *READER)


@asynccontextmanager
async def two_readers():
    async with a_company() as company:
        await add_orders(company)
        await add_readers(company)
        yield company


@asynccontextmanager
async def before_owners():
    """Yield a company at the level of the previous release, and a function that upgrades it."""
    async with a_store() as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        await records.change(FEATURES, lambda _: Features(level=OWNERS - 1))
        async with company_on(store) as company:

            async def upgrade():
                await write_level(records, OWNERS)
                await company.runtime.sleep_ms(70_000)

            await add_orders(company)
            yield company, upgrade


@every_kind
@on_virtual_time
async def test_an_object_is_its_creators_until_it_is_deleted(kind):
    async with two_readers() as company:
        assert await kind.use(company, "ann")
        assert not await kind.use(company, "bob")
        assert not await kind.delete(company, "bob")
        assert await kind.use(company, None)
        assert await kind.use(company, "ann")
        assert await kind.delete(company, "ann")
        assert not any(fold.owners or fold.group_owners for fold in company.folds())
        await company.runtime.sleep_ms(60_000)
        assert await kind.use(company, "bob")
        assert not await kind.use(company, "ann")


@every_kind
@on_virtual_time
async def test_one_grant_lets_a_colleague_in_and_keeps_others_from_creating_the_name(kind):
    async with two_readers() as company:
        assert await kind.use(company, "ann")
        await company.grant("bob", f"use {NAME}")
        assert await kind.use(company, "bob")
        assert await kind.use(company, "ann")
        assert await kind.delete(company, "bob")
        await company.grant("eve", *READER)
        assert not await kind.use(company, "eve")


@every_kind
@on_virtual_time
async def test_the_next_leader_and_coordinator_know_the_owner(kind):
    async with a_store() as store:
        async with company_on(store) as company:
            await add_orders(company)
            await add_readers(company)
            assert await kind.use(company, "ann")
        async with company_on(store) as company:
            assert not await kind.use(company, "bob")
            assert await kind.use(company, "ann")


@every_kind
@on_virtual_time
async def test_a_new_user_of_the_same_name_inherits_nothing(kind):
    async with two_readers() as company:
        assert await kind.use(company, "ann")
        await company.access.change(lambda rules: users.without_user(rules, "ann"))
        await company.runtime.sleep_ms(1)
        await company.grant("ann", *READER)
        assert not await kind.use(company, "ann")
        assert not await kind.use(company, "bob")


@every_kind
@on_virtual_time
async def test_a_user_whom_only_a_token_names_owns_too_and_also_once_they_are_stored(kind):
    cid, dee = (Who(user=name, groups=frozenset({"staff"})) for name in ("cid", "dee"))
    grants = [users.make_grant(*one.split()) for one in READER]
    async with two_readers() as company:
        await company.access.change(lambda rules: users.granted(rules, "Group:staff", grants))
        assert await kind.use(company, cid)
        assert not await kind.use(company, dee)
        await company.grant("cid", "write orders")
        assert await kind.use(company, cid)


@every_kind
@on_virtual_time
async def test_what_the_secret_creates_among_users_is_no_users(kind):
    """A sink usually runs with the store's credentials."""
    async with two_readers() as company:
        assert await kind.use(company, None)
        assert not await kind.use(company, "ann")


@readers_kinds
@on_virtual_time
async def test_an_object_from_before_the_first_user_belongs_to_the_first_who_uses_it(kind):
    async with a_company() as company:
        await add_orders(company)
        assert await kind.use(company, None)
        assert not any(fold.owners or fold.group_owners for fold in company.folds())
        await add_readers(company)
        assert await kind.use(company, "bob")
        assert not await kind.use(company, "ann")


@readers_kinds
@on_virtual_time
async def test_nothing_has_an_owner_until_the_upgrade(kind):
    async with before_owners() as (company, upgrade):
        for user in ("ann", "bob"):
            await company.grant(user, "read orders")
            assert await kind.use(company, user)
        assert not any(fold.owners or fold.group_owners for fold in company.folds())
        for right in ("use", "save"):
            with pytest.raises(InvalidRequest, match=f"{right} needs feature level {OWNERS}"):
                await company.grant("ann", f"{right} orders")
        await upgrade()
        assert await kind.use(company, "bob")
        assert not await kind.use(company, "ann")


@readers_kinds
@on_virtual_time
async def test_a_grant_from_before_the_upgrade_keeps_its_names_until_it_is_revoked(kind):
    async with before_owners() as (company, upgrade):
        for user in ("ann", "bob"):
            await company.grant(user, "read orders*")
        await upgrade()
        await company.grant("eve", "read orders*")
        assert not await kind.use(company, "eve")
        assert await kind.use(company, "ann")
        assert await kind.use(company, "bob")
        old = [users.make_grant("read", "orders*")]
        await company.access.change(lambda rules: users.revoked(rules, "bob", old))
        await company.grant("bob", "read orders*")
        assert not await kind.use(company, "bob")


@on_virtual_time
async def test_a_worker_that_stays_connected_through_the_upgrade_comes_to_own_its_queue():
    async with before_owners() as (company, upgrade):
        for user in ("ann", "bob"):
            await company.grant(user, "read orders")
        async with (await company.channel("ann")).subscribe(
            NAME, shared=True, ack_wait_s=600
        ) as jobs:
            job = await anext(jobs)
            await upgrade()
            await jobs.ack(job)
            await company.runtime.sleep_ms(2_000)
            assert not await KINDS["queue"].use(company, "bob")


@on_virtual_time
async def test_a_replica_without_an_owner_goes_only_to_a_user_who_manages_its_channel():
    kind = KINDS["replica"]
    async with a_company() as company:
        await add_orders(company)
        assert await kind.use(company, None)
        await add_readers(company)
        assert not await kind.use(company, "ann")
        await company.grant("ann", "manage orders")
        assert await kind.use(company, "ann")
        manage = [users.make_grant("manage", "orders")]
        await company.access.change(lambda rules: users.revoked(rules, "ann", manage))
        assert await kind.use(company, "ann")


@on_virtual_time
async def test_only_a_manager_turns_on_a_replicas_trimming():
    trimming = replicas.RegisterReplica(replica=REPLICA, keep=KeepOptions(trims=True))
    async with two_readers() as company:
        with pytest.raises(Refused, match="trim=True needs manage"):
            await company.call("ann", trimming)
        await company.grant("bob", "manage orders")
        await company.call("bob", trimming)
        await company.grant("ann", f"use {NAME}")
        await company.call("ann", trimming)


@pytest.mark.parametrize("shared", [False, True])
@on_virtual_time
async def test_an_added_partition_inherits_the_owner(shared):
    async with two_readers() as company:
        await subscribe(company, "ann", shared=shared)
        await company.service.native.alter_channel("orders", partitions=3)
        assert not await is_served(subscribe(company, "bob", "orders:2", shared=shared))
        await subscribe(company, "ann", shared=shared)


@on_virtual_time
async def test_a_share_group_and_the_native_queue_of_its_name_keep_each_others_users_out():
    async with two_readers() as company:
        await subscribe(company, "ann", shared=True)
        assert not await use_share_group(company, "bob")
        # A member can also fetch without a heartbeat.
        ann = share_kit.Sharer(company.kafka("ann"), topics=("orders",), group=NAME)
        bob = share_kit.Sharer(company.kafka("bob"), group=NAME)
        bob.assigned = (await ann.heartbeat()).assigned
        (answer,) = (await bob.fetch()).responses
        assert {one.error_code for one in answer.partitions} == {Error.TOPIC_AUTHORIZATION_FAILED}
        assert [value for value, _ in await ann.take()] == [b"1", b"2"]


@pytest.mark.parametrize(("use", "client"), [(use_group, "any tool"), (use_offsets, ADMIN_CLIENT)])
@on_virtual_time
async def test_a_reader_cannot_reset_a_group_that_has_no_owner_yet(use, client):
    async with a_company() as company:
        await add_orders(company)
        assert await use(company, None)
        await add_readers(company)
        assert await commit(company.kafka("bob", client), NAME, "orders", 2) == DENIED
        # An operator's reset does not take it from its users either.
        assert await commit(company.kafka(None, client), NAME, "orders", 2) == Error.NONE
        assert await use(company, "ann")
        assert await commit(company.kafka("ann", client), NAME, "orders", 0) == Error.NONE


@readers_kinds
@on_virtual_time
async def test_a_reader_cannot_delete_an_object_that_has_no_owner_yet(kind):
    async with a_company() as company:
        await add_orders(company)
        assert await kind.use(company, None)
        await add_readers(company)
        assert not await kind.delete(company, "bob")
        assert await kind.use(company, "ann")
        assert await kind.delete(company, "ann")


@on_virtual_time
async def test_a_group_that_an_operator_has_prepared_belongs_to_its_first_user():
    async with two_readers() as company:
        assert await commit(company.kafka(None, ADMIN_CLIENT), NAME, "orders", 2) == Error.NONE
        assert await use_group(company, "ann")


@on_virtual_time
async def test_a_user_who_cannot_read_a_groups_topics_neither_takes_nor_manages_it():
    async with a_company() as company:
        await add_orders(company)
        await company.service.native.create_channel("shop")
        assert await use_offsets(company, None)
        await add_readers(company)
        await company.grant("eve", "read shop", "manage shop")
        assert await commit(company.kafka("eve"), NAME, "shop", 0) == Error.NONE
        assert not any(fold.group_owners for fold in company.folds())
        assert await commit(company.kafka("ann"), "anns", "orders", 0) == Error.NONE
        assert await commit(company.kafka("eve"), "anns", "shop", 0) == DENIED


@on_virtual_time
async def test_an_acl_on_a_group_counts_whoever_owns_it():
    async with two_readers() as company:
        assert await use_group(company, "ann")
        given = acls("bob", f"allow read group {NAME}") + acls("ann", f"deny delete group {NAME}")
        await company.access.change(lambda rules: users.with_acls(rules, given))
        assert await use_group(company, "bob")
        assert not await delete_group(company, "bob")
        assert not await delete_group(company, "ann")


@on_virtual_time
async def test_the_owner_of_a_group_that_never_came_to_exist_is_forgotten():
    async with two_readers() as company:
        log = company.service.context.groups.log_of(NAME)
        log.set_owner(NAME, ":ann")
        assert await use_offsets(company, "bob")
        log = company.service.context.groups.log_of("never")
        log.set_owner("never", ":ann")
        for _ in range(2):
            log._forget_unused_owners()
        assert [name for fold in company.folds() for name in fold.group_owners] == [NAME]
