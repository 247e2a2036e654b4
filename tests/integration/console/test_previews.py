"""A preview says what the change will do, and its confirmation applies only to what it showed."""

import shlex
import time

import pytest
from tests.integration.access.access_kit import Secured
from tests.integration.console.browser_kit import done
from tests.integration.console.test_managing import GRANTS, create, post, result_of, with_client
from tests.unit.streaming.test_dead_letters import reject, send, when


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    found = Secured(tmp_path_factory.mktemp("previewed"))
    try:
        done(lambda: found.start(GRANTS))
        yield found
    finally:
        found.process.cleanup()


def preview(service, path, user="admin"):
    status, found = post(service, user, path)
    assert status == 200, found
    return found


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("partition", [0, 1])
def test_a_reset_counts_acknowledgements_that_are_out_of_order(service, shared, partition):
    name = service.fresh("pay.gaps")

    async def leave_gaps(client):
        channel = await client.create_channel(name, partitions=partition + 1)
        async with channel.partition(partition).producer() as producer:
            positions = [await producer.send(b"job") for _ in range(10)]
        async with channel.subscribe("mail", shared=shared) as jobs:
            taken = [await anext(jobs) for _ in range(10)]
            for at in (0, 2, 3, 6, 7, 8):
                await jobs.ack(taken[at])
        return positions[5]

    middle = with_client(service, leave_gaps)
    for channel, to, effect in (
        (name, "earliest", "redeliver 6 messages and skip 0."),
        (name, "latest", "redeliver 0 messages and skip 4."),
        (f"{name}:{partition}", f"{middle.seq}.{middle.index}", "redeliver 3 messages and skip 2."),
    ):
        path = f"/channels/{channel}/subscriptions/mail/reset?to={to}"
        assert effect in (found := preview(service, path))["effect"]
    assert preview(service, f"{path}&confirm={found['confirm']}")["is_done"]


@pytest.mark.parametrize(
    "route", ["/channels/{0}/subscriptions/mail/reset?to=latest", "/groups/{0}/reset?topic={0}&to=latest"]
)  # fmt: skip
def test_a_reset_never_reaches_a_successor_with_the_same_name(service, route):
    name = service.fresh("pay.twice")
    path = route.format(name)

    def begin(messages):
        create(service, name, messages, subscription="mail")
        assert result_of(lambda: service.cli("group", "reset", name, name, "0")).exit_code == 0

    begin(2)
    old = preview(service, path)
    with_client(service, lambda client: client.delete_channel(name))
    begin(5)
    status, found = post(service, "admin", f"{path}&confirm={old['confirm']}")
    assert status == 400 and "not what the preview showed" in found["error"]["message"]
    refused = result_of(lambda: service.cli(*shlex.split(old["command"])[1:]))
    assert "deleted and created again; nothing was changed" in refused.stderr
    assert "skip 5." in (new := preview(service, path))["effect"]
    assert preview(service, f"{path}&confirm={new['confirm']}")["is_done"]


def test_a_shorter_retention_is_refused_once_a_holder_that_it_showed_is_gone(service):
    create(service, "pay.held", 3, subscription="mail")
    path = "/channels/pay.held/retention?age=1"

    async def subscribe(client, start):
        async with (await client.open_channel("pay.held")).subscribe("w", shared=True, start=start):
            pass

    async def delete(client):
        await (await client.open_channel("pay.held")).delete_subscription("w")

    with_client(service, lambda client: subscribe(client, "earliest"))
    while "needed by 2 consumers" not in (old := preview(service, path))["effect"]:
        pass
    with_client(service, delete)
    assert post(service, "admin", f"{path}&confirm={old['confirm']}")[0] == 400
    with_client(service, lambda client: subscribe(client, "latest"))  # the name alone holds nothing
    assert post(service, "admin", f"{path}&confirm={old['confirm']}")[0] == 400
    assert preview(service, f"{path}&confirm={preview(service, path)['confirm']}")["is_done"]


def test_a_creation_beyond_the_users_names_is_refused_for_the_permission(service):
    create(service, "hidden")
    for name in ("zzz", "hidden"):
        why_not = preview(service, f"/channels/{name}/create", "manager")["why_not"]
        assert f"user grant manager manage {name}" in why_not
        status, found = post(service, "manager", f"/channels/{name}/create?confirm={name}")
        assert (status, found["error"]["message"]) == (403, why_not)


def test_a_preview_names_the_dead_letters_that_the_channel_holds(service):
    async def reject(client):
        await client.create_channel("pay.failed")
        channel = await client.create_channel("pay.jobs")
        async with channel.producer() as producer:
            await producer.send_many([b"job"] * 2)
        async with channel.subscribe("pdf", shared=True, dead_letters="pay.failed") as jobs:
            for _ in range(2):
                await jobs.reject(await anext(jobs))

    def effect(path):
        return preview(service, f"/channels/{path}")["effect"]

    with_client(service, reject)
    held = "holds 2 dead letters of queue pdf of pay.jobs"
    while "pay.jobs has 2 dead" not in str(result_of(lambda: service.http("admin", "/overview"))):
        time.sleep(0.2)
    for path in ("delete", "retention?age=1d", "retention?size=1GB"):
        assert held in effect(f"pay.failed/{path}")
    assert "dead letter" not in effect("pay.failed/retention?age=0")
    assert "dead letter" not in effect("pay.jobs/delete")


def test_a_refused_value_gets_advice_that_works(service):
    for query, advice in (
        ("age=1ms", "such as 90s, 1h30m or 7d"),
        ("partitions=0", "partitions must be at least 1"),
        ("partitions=two", "partitions must be a whole number"),
    ):
        status, found = post(service, "admin", f"/channels/pay.new/create?{query}")
        assert status == 400 and advice in found["error"]["message"], found


def test_a_reset_counts_the_copies_of_redriven_jobs_that_it_skips(service):
    name = service.fresh("pay.copies")

    async def redrive_trimmed(client):
        channel = await client.create_channel(name)
        await send(channel, b"a", b"b")
        await reject(channel, 2, "mail")
        await when(channel, lambda state: state.dead == 2, "mail")
        await channel.trim("latest")
        await channel.redrive("mail")

    with_client(service, redrive_trimmed)
    for to, effect in (("earliest", "skip 0."), ("latest", "skip 2.")):
        path = f"/channels/{name}/subscriptions/mail/reset?to={to}"
        assert effect in preview(service, path)["effect"]
