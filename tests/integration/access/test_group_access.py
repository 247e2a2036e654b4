"""Consumer groups on a service with users: commands, the console, Kafka's protocol and the audit trail."""

import asyncio
import json
from dataclasses import replace
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

import pytest
import pytest_asyncio
from tests.integration.access.access_kit import (
    TOPIC,
    Secured,
    commit,
    delete_offsets,
    join_request,
    joining,
    members,
    offsets,
)
from tests.integration.access.test_permissions import consumer_join
from tests.processes import COMMAND, running

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire.errors import Error

FORGED = "\x1b[31m\n2026-12-26T09:00:00Z  user lee: delete channel pay.secret"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    secured = Secured(tmp_path_factory.mktemp("secured"))
    try:
        await secured.start()
        yield secured
    finally:
        secured.process.cleanup()


# --- commands


@pytest.mark.parametrize("credential", ["store", "store and --kafka", "secret", "key"])
async def test_group_commands_log_in(service, credential, monkeypatch, tmp_path):
    group = await service.group(TOPIC)
    if credential == "secret":
        monkeypatch.setenv("WOODPECKER_SECRET", service.secret)
    if credential == "key":
        monkeypatch.setenv("WOODPECKER_KEY", service.keys["read"])
    store = None if "store" in credential else str(tmp_path / "none")
    where = () if credential == "store" else ("--kafka", service.kafka_address)

    async def run(*words):
        done = await service.cli("group", *words, *where, store=store)
        assert (done.exit_code, done.stderr) == (0, "")
        return done.stdout

    assert group in await run("list")
    assert TOPIC in await run("describe", group)
    await run("reset", group, TOPIC, "2")
    assert await service.offsets(group) == {TOPIC: 2}
    await run("delete", group)
    assert await service.offsets(group) == {}


@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        ({}, "requires a login: give a user's key"),
        ({"WOODPECKER_SECRET": "another"}, "not a secret of this cluster"),
        ({"WOODPECKER_KEY": "read:wpk_" + "A" * 48}, "no user 'read' with that key"),
    ],
)
async def test_a_refused_login_says_why(service, variables, advice, monkeypatch, tmp_path):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    words = ("group", "list", "--kafka", service.kafka_address)
    done = await service.cli(*words, store=str(tmp_path / "none"))
    assert done.exit_code == 3
    assert advice in done.stderr


async def test_a_key_counts_instead_of_the_store(service, monkeypatch):
    group = await service.group(TOPIC)
    monkeypatch.setenv("WOODPECKER_KEY", service.keys["write"])
    done = await service.cli("group", "reset", group, TOPIC, "earliest")
    assert done.exit_code == 3
    assert f"may not read topic '{TOPIC}'" in done.stderr
    assert await service.offsets(group) == {TOPIC: 1}


@pytest.mark.parametrize(
    ("position", "advice"),
    [
        ("4", "latest"),
        ("20261201", "2026-01-31"),
        ("1798192465009", "2026-12-25T09:54:25.009Z"),
        ("1798192465", "2026-12-25T09:54:25.000Z"),
    ],
)
async def test_an_offset_beyond_the_end_is_refused(service, position, advice):
    group = await service.group(TOPIC)
    done = await service.cli("group", "reset", group, TOPIC, position)
    assert done.exit_code == 12
    assert advice in done.stderr
    path = f"/groups/{group}/reset?topic={TOPIC}&to={position}"
    assert (await service.http("read", path, "POST"))[0] == 410
    assert await service.offsets(group) == {TOPIC: 1}


async def test_a_shorter_partition_is_reset_to_its_end_with_a_warning(service):
    async with service.client() as client:
        channel = await client.create_channel(service.fresh("uneven"), partitions=2)
        async with channel.partition(0).producer() as producer:
            await producer.send(b"only")
    done = await service.cli("group", "reset", "uneven", channel.name, "1", "--output", "json")
    assert [place["offset"] for place in json.loads(done.stdout)] == [1, 0]
    assert "partition 1 ends at offset 0" in done.stderr


@pytest.mark.parametrize("moment", ["1970-01-01T00:00+01:00", "1969-12-31T23:59:59.999Z"])
async def test_a_time_before_1970_is_the_beginning(service, moment):
    group = await service.group(TOPIC)
    assert (await service.cli("group", "reset", group, TOPIC, moment)).exit_code == 0
    assert await service.offsets(group) == {TOPIC: 0}


async def test_subscriptions_are_reset_by_the_same_rules(service):
    async with service.client() as client:
        channel = await client.open_channel(TOPIC)
        async with channel.subscribe("mail") as subscription:
            first = await anext(subscription)
            await subscription.ack(first)
        (before,) = await channel.subscriptions()
        done = await service.cli("subscription", "reset", TOPIC, "mail", "20261201")
        assert done.exit_code == 12
        assert [state.position for state in await channel.subscriptions()] == [before.position]
        done = await service.cli("subscription", "reset", TOPIC, "mail", "1970-01-01T00:00+01:00")
        assert f"from seq {first.position.seq}.0" in done.stdout


# --- Kafka's protocol


@pytest.mark.parametrize("user", ["nobody", "write", "operate", "shop"])
async def test_a_group_does_not_exist_for_a_user_who_reads_none_of_its_topics(service, user):
    group = await service.group(TOPIC)
    async with service.kafka(user) as broker:
        listed = await broker.ask(groups.ListGroupsRequest())
        assert group not in [one.group_id for one in listed.groups]
        assert await offsets(broker, group) == {}
        deleted = await broker.ask(groups.DeleteGroupsRequest(groups_names=[group]))
        assert deleted.results[0].error_code == Error.GROUP_ID_NOT_FOUND
        assert await delete_offsets(broker, group, TOPIC) == Error.GROUP_ID_NOT_FOUND
        assert await commit(broker, group, TOPIC, 3) != Error.NONE
        async with joining(service, "read", group, TOPIC):
            (found,) = (await broker.ask(groups.DescribeGroupsRequest(groups=[group]))).groups
            assert (found.group_state, list(found.members)) == ("Dead", [])
    assert await service.offsets(group) == {TOPIC: 1}


async def test_a_shared_group_shows_each_user_their_part(service):
    group = await service.group(TOPIC, "shop")
    async with service.kafka("shop") as broker:
        assert await offsets(broker, group) == {"shop": 1}
        deleted = await broker.ask(groups.DeleteGroupsRequest(groups_names=[group]))
        assert deleted.results[0].error_code == Error.GROUP_AUTHORIZATION_FAILED
        async with (
            joining(service, "read", group, TOPIC, name="theirs"),
            joining(service, "shop", group, "shop", name="ours"),
        ):
            assert await members(broker, group) == ["ours"]
    assert await service.offsets(group) == {TOPIC: 1, "shop": 1}


async def test_teams_may_use_one_group_name_in_turn(service):
    group = await service.group(TOPIC)
    async with joining(service, "shop", group, "shop"), service.kafka("shop") as broker:
        assert await members(broker, group) == ["test"]


async def test_offsets_in_a_deleted_topic_do_not_protect_a_group(service):
    async with service.client() as client:
        gone = await client.create_channel(service.fresh("pay.gone"))
        group = await service.group(gone.name, "shop")
        await client.delete_channel(gone.name)
    async with service.kafka("shop") as broker:
        deleted = await broker.ask(groups.DeleteGroupsRequest(groups_names=[group]))
    assert deleted.results[0].error_code == Error.NONE


async def test_a_stranger_cannot_take_the_place_of_a_static_member(service):
    group = service.fresh("running")
    async with joining(service, "read", group, TOPIC), service.kafka("shop") as broker:
        joined = await broker.ask(join_request(group, "shop", instance="test"))
        assert joined.error_code == Error.GROUP_AUTHORIZATION_FAILED


async def test_a_running_group_deletes_offsets_of_a_topic_that_it_has_left(service):
    group = await service.group(TOPIC, "shop")
    async with joining(service, "both", group, "shop"), service.kafka("both") as broker:
        assert await delete_offsets(broker, group, "shop") == Error.GROUP_SUBSCRIBED_TO_TOPIC
        assert await delete_offsets(broker, group, TOPIC) == Error.NONE
    assert await service.offsets(group) == {"shop": 1}


# --- the console


async def test_the_console_shows_each_visitor_their_groups(service):
    group = await service.group(TOPIC, "shop")

    async def topics(user):
        status, found = await service.http(user, "/groups")
        assert status == 200
        shown = [one for one in found["groups"] if one["name"] == group]
        return [part["topic"] for one in shown for part in one["partitions"]]

    assert await topics(f":{service.secret}") == [TOPIC, "shop"]
    assert await topics("shop") == ["shop"]
    assert await topics("operate") == []


async def test_the_console_resets_a_group_only_for_its_readers(service):
    group = await service.group(TOPIC, "shop")
    async with service.client() as client:
        numbers = {name: (await client.open_channel(name)).vcid for name in (TOPIC, "shop")}

    def reset(name, topic):
        number = numbers[topic.partition(":")[0]]
        return f"/groups/{name}/reset?topic={topic}&to=earliest&confirm={number}"

    assert (await service.http("shop", reset(group, TOPIC), "POST"))[0] == 404
    assert (await service.http("shop", reset("pay.claimed", "shop"), "POST"))[0] == 404
    assert await service.offsets("pay.claimed") == {}
    assert (await service.http("shop", reset(group, "shop:0"), "POST"))[0] == 200
    assert await service.offsets(group) == {TOPIC: 1, "shop": 0}


async def test_the_ui_command_gets_in_with_the_store(service):
    group = await service.group(TOPIC)
    words = [*COMMAND, "--store", service.store, "ui", "--http", "127.0.0.1:0"]

    def look():
        with running(words, text=True) as ui:
            link = urlsplit(ui.stdout.readline().split()[1])
            headers = {"Authorization": f"Bearer {link.fragment.removeprefix('key=')}"}
            urls = [f"http://{link.netloc}/api/v1/{page}" for page in ("channels", "groups")]
            return [urlopen(Request(url, headers=headers), timeout=30).read() for url in urls]

    channels, found = await asyncio.to_thread(look)
    assert TOPIC.encode() in channels
    assert group.encode() in found


# --- the audit trail, logs and other output


async def test_the_audit_trail_has_what_was_done_or_refused_and_no_previews(service):
    group = await service.group(TOPIC, "shop")
    async with service.client() as client:
        topic = (await client.create_channel(service.fresh("pay.cut"))).name
    async with service.kafka("manage") as broker:
        partitions = [records.DeleteRecordsPartition(partition_index=0, offset=-1)]
        topics = [records.DeleteRecordsTopic(name=topic, partitions=partitions)]
        await broker.ask(records.DeleteRecordsRequest(topics=topics, timeout_ms=1000))
    async with service.client("read") as client:
        channel = await client.open_channel(topic)
        async with channel.subscribe("pay.old"):
            pass
        await channel.reset_subscription("pay.old", "latest")
        await channel.delete_subscription("pay.old")
    async with service.kafka() as broker:
        with pytest.raises(Unavailable):
            await broker.ask(groups.ListGroupsRequest())
    assert (await service.http("read:wpk_wrong", "/channels"))[0] == 401
    assert (await service.http("operate", "/members/standalone/drain", "POST"))[0] == 200
    async with service.kafka("both") as broker:
        await delete_offsets(broker, group, "shop")
        await broker.ask(groups.DeleteGroupsRequest(groups_names=[group]))
    told = "\n".join(await service.audit(f"user both at 127.0.0.1: delete group {group}\n"))
    assert f"delete offsets in shop of group {group}" in told
    assert f"user manage at 127.0.0.1: delete records of {topic}:0" in told
    assert f"user read at 127.0.0.1: reset subscription pay.old of {topic}" in told
    assert f"user read at 127.0.0.1: delete subscription pay.old of {topic}" in told
    assert "a stranger at 127.0.0.1: connect to Kafka's port: refused" in told
    assert "a stranger: log in to the console: refused: there is no user 'read'" in told
    assert "drain member" not in told


async def test_names_that_clients_choose_stay_text_on_one_line(service):
    async with service.kafka(name=FORGED) as broker:
        with pytest.raises(Unavailable):
            await broker.ask(groups.ListGroupsRequest())
    async with service.kafka("shop") as broker:
        for group in (f"pay.x {FORGED}", "pay.a b; touch made", "pay.*", "pay.last"):
            refused = await broker.ask(
                replace(consumer_join(group), subscribed_topic_names=["shop"])
            )
            assert ("`woodpecker" in refused.error_message) == (group == "pay.last")
    outputs = ["\n".join(await service.audit("pay.last")), service.process.log]
    async with joining(service, "read", f"running{FORGED}", TOPIC, name=FORGED):
        outputs.append((await service.cli("group", "list")).output)
        outputs.append((await service.cli("group", "describe", f"running{FORGED}")).output)
    outputs.append((await service.cli("group", "reset", f"g{FORGED}", TOPIC, "1")).output)
    outputs.append((await service.cli("group", "delete", f"g{FORGED}")).output)
    async with service.client() as client:
        channel = await client.create_channel(service.fresh("odd"), attributes={"a": FORGED})
    outputs.append((await service.cli("channel", "describe", channel.name)).stdout)
    for output in outputs:
        assert "\\x1b[31m\\n2026" in output
        assert "\x1b" not in output
        assert not any(line.strip().startswith(FORGED[6:]) for line in output.splitlines())


async def test_a_deletion_by_prefix_leaves_and_names_what_the_user_may_not_delete(service):
    async with service.client() as client:
        kept = await client.create_channel(service.fresh("pay.kept"))
        async with service.client("read") as reader:
            with pytest.raises(InvalidRequest, match=f"deleted 0 channels.*but not {kept.name}"):
                await reader.delete_channels(prefix=kept.name)
        assert await client.delete_channels(prefix=kept.name) == [kept.name]
