"""The console tells the truth about replicas, dead letters and groups, in Chromium."""

import asyncio
import re
import time

import pytest
from confluent_kafka import Producer
from playwright.sync_api import expect
from tests.integration.access.access_kit import Secured, commit
from tests.integration.console.browser_kit import chromium, done
from tests.integration.console.console_kit import ask
from tests.integration.console.test_managing import (
    click,
    create,
    post,
    result_of,
    visiting,
    with_client,
)
from tests.integration.monitoring.test_replica_alerts import Tally

from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests.replicas import (
    FOLLOWING,
    ReplicaRef,
    ReplicaReport,
    ReportReplicas,
)

GRANTS = {
    "admin": [(right, "*") for right in ("read", "write", "manage", "operate")],
    "worker": [("read", "pay.*")],
    "reader": [("read", "pay.*")],
}
KILLED = "pay.killed"


@pytest.fixture(scope="module")
def browser():
    with chromium() as found:
        yield found


@pytest.fixture(scope="module")
def service(browser, tmp_path_factory):
    found = Secured(tmp_path_factory.mktemp("findings"))
    try:
        done(lambda: found.start(GRANTS))
        # A node is missed after a minute, which passes during the other tests.
        with_client(found, report_once)
        yield found
    finally:
        found.process.cleanup()


async def report_once(client):
    """To the service, this is a node that was killed after its first report."""
    await stop_after_a_snapshot(client, KILLED)
    ref = ReplicaRef(channel=KILLED, name="search")
    report = ReplicaReport(replica=ref, session="s" * 32, node="host:7", state=FOLLOWING)
    await ask_coordinator(client.environment, ReportReplicas(reports=[report]), "report")


async def stop_after_a_snapshot(client, name):
    channel, state = await client.create_channel(name, partitions=2), Tally()
    async with channel.partition(1).producer() as producer:
        await producer.send_many([b"row"] * 5)
        uses = {"name": "search", "save": state.save, "load": state.load}
        async with await channel.replica(state.apply, **uses) as replica:
            await replica.catch_up()
            await replica.snapshot()
        await producer.send_many([b"row"] * 50)


def a_queue(service, name, holder=None, *, user=None):
    """Create a channel with ten jobs and the queue "pdf", which ``user`` owns."""
    create(service, name, 10)
    if holder:
        create(service, holder, partitions=2)

    async def work():
        async with service.client(user) as client:
            channel = await client.open_channel(name)
            async with channel.subscribe("pdf", shared=True, prefetch=0):
                pass

    done(work)
    if holder:
        on_channel(service, name, lambda channel: channel.alter_queue("pdf", dead_letters=holder))


def on_channel(service, name, work):
    async def run(client):
        return await work(await client.open_channel(name))

    return with_client(service, run)


def reject(service, name, count, *, is_sent=True):
    async def work(channel):
        dead = (await channel.describe_queue("pdf")).dead
        async with channel.subscribe("pdf", shared=True, prefetch=0) as jobs:
            for _ in range(count):
                await jobs.reject(await anext(jobs))
        async with asyncio.timeout(30):
            while is_sent and (await channel.describe_queue("pdf")).dead < dead + count:
                await asyncio.sleep(0.05)

    on_channel(service, name, work)


def go(page, service, path):
    page.goto(f"http://{service.process.http}/#/{path}")


def cell(page, number):
    return page.get_by_role("row", name="pdf").get_by_role("cell").nth(number)


def finding(page, text):
    return page.get_by_role("listitem").filter(has_text=text)


def command(service, *words):
    return result_of(lambda: service.cli(*words)).stdout


def wait_for_metric(service, pattern):
    deadline = time.monotonic() + 60
    while not re.search(pattern, result_of(lambda: ask(service.process, "/metrics"))[1]):
        assert time.monotonic() < deadline, pattern
        time.sleep(0.5)


def preview_of_deletion(page, service, name):
    go(page, service, "channels")
    click(page, f"Delete channel {name}")
    return page.get_by_role("dialog")


def test_a_replica_without_a_node_shows_what_follows_its_snapshot(browser, service):
    with_client(service, lambda client: stop_after_a_snapshot(client, "pay.rows"))
    with visiting(browser, service, "reader", "channels/pay.rows/replicas") as page:
        replicas = page.get_by_role("region", name="Replicas", exact=True)
        expect(replicas).to_contain_text("50 messages after the newest snapshot")
        expect(replicas).to_contain_text("Oldest unapplied")
    assert "50 messages, the oldest" in command(
        service, "replica", "describe", "pay.rows", "search"
    )
    assert re.search(r"stopped +0 +50 ", command(service, "replica", "list", "pay.rows"))


def test_a_deletion_names_the_queue_and_stuck_letters_are_a_finding(browser, service):
    a_queue(service, "pay.stuck", "pay.lost")
    stuck = "Queue pdf of pay.stuck cannot send 3 dead letters"
    with visiting(browser, service, "admin") as page:
        dialog = preview_of_deletion(page, service, "pay.lost")
        expect(dialog).to_contain_text("dead-letter channel of queue pdf of pay.stuck")
        dialog.get_by_role("textbox").fill("pay.lost")
        click(dialog, "Delete")
        click(dialog, "Done")
        reject(service, "pay.stuck", 3, is_sent=False)
        go(page, service, "channels/pay.stuck/subscriptions")
        expect(cell(page, 4)).to_have_text("0, and 3 stuck")
        expect(cell(page, 7)).to_have_text("pay.lost (does not exist)")
        go(page, service, "")
        expect(finding(page, stuck)).to_contain_text("Problem")
        assert stuck in command(service, "status")
        wait_for_metric(service, r"stream_dead_letters_blocked\S* 3")
        create(service, "pay.lost")
        expect(finding(page, stuck)).to_have_count(0)


def test_letters_count_after_their_queue_has_moved_on_or_was_created_again(browser, service):
    for name in ("moved", "anew"):
        a_queue(service, f"pay.{name}", f"pay.{name}-old")
        reject(service, f"pay.{name}", 4)
    create(service, "pay.moved-new")
    on_channel(service, "pay.moved", lambda c: c.alter_queue("pdf", dead_letters="pay.moved-new"))
    reject(service, "pay.moved", 1)

    async def create_again(channel):
        await channel.delete_subscription("pdf")
        async with channel.subscribe("pdf", shared=True, prefetch=0):
            pass

    on_channel(service, "pay.anew", create_again)
    with visiting(browser, service, "admin") as page:
        for name, letters in (("pay.moved", "5"), ("pay.anew", "4")):
            dialog = preview_of_deletion(page, service, f"{name}-old")
            expect(dialog).to_contain_text(f"holds 4 dead letters of queue pdf of {name}")
            click(dialog, "Cancel")
            go(page, service, "")
            expect(finding(page, f"{name} has 4 dead")).to_contain_text(f"-letters {name}-old")
            go(page, service, f"channels/{name}/subscriptions")
            expect(cell(page, 4)).to_have_text(letters)
        click(page, "Redrive queue pdf of pay.anew from pay.anew-old")
        click(dialog, "Redrive")
        click(dialog, "Done")
        expect(cell(page, 4)).to_have_text("0")


def test_the_owner_sends_letters_back_and_they_are_marked(browser, service):
    a_queue(service, "pay.jobs", "pay.failed", user="worker")
    reject(service, "pay.jobs", 3)
    button = "Redrive queue pdf of pay.jobs from pay.failed"
    with visiting(browser, service, "reader", "channels/pay.failed") as page:
        click(page, button)
        expect(page.get_by_role("dialog")).to_contain_text("You cannot make it here")
    with visiting(browser, service, "worker", "channels/pay.failed") as page:
        dialog, marks = page.get_by_role("dialog"), page.get_by_text("Sent back, unless")
        click(page, button)
        expect(dialog).to_contain_text("send 3 dead letters from pay.failed back to queue pdf")
        expect(marks).to_have_count(0)
        click(dialog, "Redrive")
        expect(dialog).to_contain_text("dead letters sent back to pay.jobs: 3")
        click(dialog, "Done")
        expect(marks).to_have_count(3)
        expect(page.get_by_role("button", name=button)).to_have_count(0)
        reject(service, "pay.jobs", 1)
        page.reload()
        expect(page.get_by_text("Failed in pdf")).to_have_count(4)
        expect(marks).to_have_count(3)
        expect(page.get_by_role("button", name=button)).to_be_visible()


def test_a_channel_of_letters_that_cannot_be_opened_is_hidden_or_no_link(browser, service):
    a_queue(service, "pay.open", "hr.private", user="worker")
    reject(service, "pay.open", 2)
    a_queue(service, "pay.fresh")
    with visiting(browser, service, "worker", "channels/pay.open/subscriptions") as page:
        expect(cell(page, 4)).to_have_text("hidden")
        expect(cell(page, 7)).to_have_text("hidden")
        go(page, service, "channels/pay.fresh/subscriptions")
        expect(cell(page, 7)).to_have_text("pay.fresh.dead-letters (does not exist)")
        expect(cell(page, 7).get_by_role("link")).to_have_count(0)
    path = "/channels/pay.open/subscriptions"
    found = result_of(lambda: service.http("worker", path))[1]
    assert "hr.private" not in str(found) and not found["dead_letters"]
    confirm = post(service, "admin", f"{path}/pdf/redrive")[1]["confirm"]
    status, refusal = post(service, "worker", f"{path}/pdf/redrive?confirm={confirm}")
    assert status == 403 and "hr.private" not in str(refusal)
    named = f"{path}/pdf/redrive?dead_letters=hr.private&confirm={confirm}"
    assert post(service, "worker", named)[0] == 404
    assert result_of(lambda: service.http("admin", path))[1]["dead_letters"]["pdf"]["messages"] == 2


def test_a_queue_with_long_names_keeps_its_reset_button_in_view(browser, service):
    name = "pay." + "a-very-long-name." * 8 + "end"
    create(service, name)

    async def subscribe(channel):
        async with channel.subscribe("pdf-" + "long-" * 20 + "end", shared=True):
            pass

    on_channel(service, name, subscribe)
    with visiting(browser, service, "admin", f"channels/{name}/subscriptions") as page:
        page.set_viewport_size({"width": 1280, "height": 1500})
        expect(page.get_by_role("button", name="Reset subscription")).to_be_in_viewport(ratio=1)


@pytest.fixture(scope="module")
def lagging(service):
    """The group "stock" has read none of ten records, which are in ten transactions."""
    create(service, "pay.txn")
    producer = Producer({
        "bootstrap.servers": service.kafka_address, "transactional.id": "pay.txn",
        "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "admin", "sasl.password": service.keys["admin"].rpartition(":")[2],
    })  # fmt: skip
    producer.init_transactions(30)
    for _ in range(10):
        producer.begin_transaction()
        producer.produce("pay.txn", b"record")
        producer.commit_transaction(30)

    async def work():
        async with service.kafka("admin") as broker:
            assert await commit(broker, "stock", "pay.txn", 0) == 0

    done(work)


@pytest.mark.usefixtures("lagging")
def test_the_reset_of_a_group_counts_offsets(browser, service):
    with visiting(browser, service, "admin", "channels/pay.txn/subscriptions") as page:
        dialog = page.get_by_role("dialog")
        click(page, "Reset group stock in pay.txn")
        dialog.get_by_label("New position").fill("latest")
        click(dialog, "Preview")
        expect(dialog).to_contain_text("redeliver 0 offsets and skip 20. Transaction markers")
        click(dialog, "Cancel")
        go(page, service, "groups/stock")
        expect(page.get_by_text("20 offsets")).to_be_visible()


@pytest.mark.usefixtures("lagging")
def test_watching_groups_delivers_nothing(browser, service):
    def delivered():
        return result_of(lambda: service.http("admin", "/overview"))[1]["counters"]["delivered"]

    with visiting(browser, service, "admin", "groups") as page:
        expect(page.get_by_role("row", name="stock")).to_contain_text("20")
        before = delivered()
        for _ in range(2):
            with page.expect_response("**/groups"):
                pass
        assert delivered() == before


def test_a_node_that_vanished_is_a_finding(browser, service):
    text = f"Replica search of {KILLED} has no node left, because host:7 vanished"
    with visiting(browser, service, "admin", "") as page:
        expect(finding(page, text)).to_contain_text("Problem", timeout=120_000)
        expect(finding(page, "pay.rows has no node left")).to_have_count(0)
        go(page, service, f"channels/{KILLED}/replicas")
        expect(page.get_by_text("Vanished without closing: host:7")).to_be_visible()
        expect(page.get_by_text("50 messages after the newest snapshot")).to_be_visible()
    assert text in command(service, "status")
