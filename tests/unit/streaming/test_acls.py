"""ACLs on the native protocol, and how they combine with grants."""

from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.acl_kit import acls
from tests.unit.streaming.test_colon_names import grants, send, service

from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.streaming.core.access.permissions import Action, Permissions
from woodpecker.streaming.requests import ListChannels
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def with_acls(text):
    """Yield ann, who has these ACLs and no grants, an administrator, and a way to add ACLs."""
    async with service("db") as (ann, admin, access):

        async def add(more):
            await access.change(lambda rules: users.with_acls(rules, acls("ann", more)))
            await access.wait_until_known()

        await access.change(lambda rules: users.revoked(rules, "ann", grants("db")))
        await add(text)
        yield ann, admin, add


def denied(what):
    return pytest.raises(InvalidRequest, match=f"may not {what}")


@on_virtual_time
async def test_acls_cover_partitions_and_a_deny_reaches_open_streams():
    async with with_acls("allow all topic db") as (ann, _, add):
        assert await ann.list_channels() == ["db"]
        with pytest.raises(NotFound):
            await ann.open_channel("db:5432")
        partition = (await ann.open_channel("db")).partition(1)
        async with partition.producer() as producer, partition.consume("earliest") as consumer:
            await producer.send(b"x")
            assert (await anext(consumer)).payload == b"x"
            await add("deny read topic db; deny write topic db")
            with denied("read"):
                await anext(consumer)
            with denied("write"):
                await producer.send(b"y")


@on_virtual_time
async def test_each_change_of_a_channel_needs_its_own_operation():
    async with with_acls("allow describe topic new") as (ann, _, add):
        for operation, what, change in (
            ("create", "create", lambda: ann.create_channel("new")),
            ("alter", "add partitions", lambda: ann.alter_channel("new", partitions=2)),
            (
                "alter-configs",
                "configure",
                lambda: ann.alter_channel("new", partitions=3, retention_bytes=1 << 30),
            ),
            ("delete", "delete", lambda: ann.delete_channel("new")),
        ):
            with denied(what):
                await change()
            await add(f"allow {operation} topic new")
            await change()


@pytest.mark.parametrize("shared", [False, True])
@on_virtual_time
async def test_a_subscription_needs_the_acls_of_a_group(shared):
    async with with_acls("allow read topic db; allow read group mine") as (ann, admin, add):
        theirs, channel = await admin.open_channel("db"), await ann.open_channel("db")
        async with theirs.subscribe("other", shared=shared):
            pass
        with denied("use subscription"):
            async with channel.subscribe("other", shared=shared):
                pass
        async with channel.subscribe("mine", shared=shared) as subscription:
            await send(theirs)
            assert (await anext(subscription)).payload == b"x"
        assert {one.name for one in await channel.subscriptions()} == {"mine"}
        with denied("delete subscription"):
            await channel.delete_subscription("mine")
        await add("allow delete group mine")
        await channel.delete_subscription("mine")


@on_virtual_time
async def test_a_worker_cannot_change_its_queue_and_stops_at_a_deny():
    async with with_acls("allow read topic db; allow read group jobs") as (ann, _, add):
        channel = await ann.open_channel("db")
        async with channel.subscribe("jobs", shared=True) as jobs:
            with denied("alter subscription"):
                async with channel.subscribe("jobs", shared=True, max_deliveries=1):
                    pass
            await add("deny read group jobs")
            with denied("use subscription"):
                await anext(jobs)


@on_virtual_time
async def test_a_listing_continues_after_pages_that_are_all_denied():
    async with with_acls("allow read topic *; deny all topic d*") as (ann, admin, _):
        await admin.create_channel("z")
        page = await ask_coordinator(ann.environment, ListChannels(limit=1), "list", changes=False)
        assert [one.name for one in page.channels] == ["z"]


def permissions(text, *granted, user="ann", host=""):
    rules = users.with_user(Rules(), "ann", grants=[users.make_grant(one) for one in granted])
    return Permissions(users.with_acls(rules, acls("*", text)), Who(user=user), host)


def test_an_allow_takes_nothing_from_grants_and_no_grant_changes_acls():
    ann = permissions("allow read topic t", "read", "write", "manage", "operate")
    assert [action for action in Action if not ann.allow(action, "x", "x")] == [
        Action.CHANGE_ACCESS
    ]


def test_the_wildcard_principal_covers_only_existing_users():
    for user in ("ann", "removed", ""):
        assert permissions("allow all topic *", user=user).allow(Action.READ, "t") == (
            user == "ann"
        )


def test_one_denied_topic_ends_the_permission_to_read_everything():
    assert permissions("deny write topic t", "read").reads_everything
    assert not permissions("deny read topic t", "read").reads_everything
    assert not permissions("allow read topic **").reads_everything


@pytest.mark.parametrize(
    ("declared", "seen"),
    [("0:0:0:0:0:0:0:1", "::1"), ("192.0.2.1", "::ffff:192.0.2.1"), ("::1", "")],
)
def test_a_denied_host_is_denied_in_any_spelling_and_when_the_address_is_unknown(declared, seen):
    assert not permissions(f"deny all topic t {declared}", "read", host=seen).allow(
        Action.READ, "t"
    )


@on_virtual_time
async def test_settings_are_withheld_without_describe_configs():
    text = "allow create topic new; allow alter topic new; allow write topic new"
    async with with_acls(text) as (ann, _, add):
        settings = {"retention_age_s": 60, "retention_bytes": 1 << 30, "attributes": {"a": "b"}}
        for channel in (
            await ann.create_channel("new", compact=True, **settings),
            await ann.create_channel("new", exist_ok=True),
            await ann.alter_channel("new", partitions=2),
            (await ann.open_channel("new")).partition(1),
            *(await ask_coordinator(ann.environment, ListChannels(), "list")).channels,
        ):
            assert not (channel.retention_age_s or channel.retention_bytes)
            assert all(name.endswith("cleanup.policy") for name in dict(channel.attributes))
            assert channel.settings_withheld
        await add("allow describe-configs topic new")
        channel = await ann.open_channel("new")
        assert (channel.retention_age_s, channel.settings_withheld) == (60, False)
        assert not channel.partition(1).settings_withheld


@on_virtual_time
async def test_a_writer_sees_that_a_channel_with_withheld_settings_is_compacted():
    text = "allow read topic *; allow write topic *; allow all group *"
    async with with_acls(text) as (ann, admin, add):
        await admin.alter_channel("db", compact=True)
        assert (await ann.open_channel("db")).compaction is not None
        await add("deny write topic db")
        assert (await ann.open_channel("db")).compaction is None


@on_virtual_time
async def test_an_expiry_needs_the_permission_to_delete():
    async with with_acls("allow alter-configs topic chat; allow alter topic chat") as made:
        ann, admin, add = made
        await admin.create_channel("chat", expire_after_s=600)
        for options in (
            {"expire_after_s": 60},
            {"expire_after_s": 60, "partitions": 1},
            {"attributes": {"kafka.woodpecker.expire.after.s": " 60"}},
        ):
            with denied("delete"):
                await ann.alter_channel("chat", **options)
        assert (await admin.open_channel("chat")).expire_after_s == 600
        assert (await ann.alter_channel("chat", expire_after_s=0)).expire_after_s is None
        await add("allow delete topic chat")
        assert (await ann.alter_channel("chat", expire_after_s=60)).expire_after_s == 60


@pytest.mark.parametrize("order", ["name", "last_message"])
@on_virtual_time
async def test_describe_channels_shows_a_user_only_their_channels(order):
    async with with_acls("allow all topic chat.*; deny all topic chat.b") as (ann, admin, _):
        for channel in await admin.create_channels(["a", "chat.a", "chat.b", "chat.c", "z"]):
            async with channel.producer() as producer:
                await producer.send(b"x")
        found, after = [], None
        while page := await ann.describe_channels(order=order, limit=1, after=after):
            found += [(one.name, one.messages) for one in page]
            after = page[-1]
        assert sorted(found) == [("chat.a", 1), ("chat.c", 1)]
        assert not await ann.describe_channels("z", order=order)
