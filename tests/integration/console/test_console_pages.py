"""The pages of the console in a real Chromium, on a running service with load."""

import asyncio
import json
import shlex
import signal
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from axe_playwright_python.sync_playwright import Axe
from confluent_kafka import Consumer, Producer, TopicPartition
from playwright.sync_api import Browser, Page, Route, expect
from tests.integration.cluster_kit import command
from tests.integration.console.browser_kit import chromium, done, running, watched
from tests.integration.console.console_kit import HOSTILE, MARKUP, api, ask, fill
from tests.integration.console.replicas_kit import BEHIND, with_replicas
from tests.integration.streaming_kit import Serving, up
from tests.unit.log.test_replica import with_snapshots
from tests.unit.tables.schemas.kit import ORDER, Registry, serving

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.memory import Purpose

PAGES = {
    "": "Overview",
    "channels": "Channels",
    "channels/orders": "orders",
    "channels/hostile": "hostile",
    "channels/orders/subscriptions": "orders",
    "channels/orders/partitions": "orders",
    "logs": "Logs",
    "logs/stream.p0": "stream.p0",
    "members": "Members",
    "doctor": "Doctor",
}


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as found:
        yield found


@pytest.fixture(scope="module")
def registry() -> Iterator[Registry]:
    with serving() as found:
        yield found


@pytest.fixture(scope="module")
def service(
    browser: Browser, registry: Registry, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Serving]:
    found = up(tmp_path_factory.mktemp("console"))
    found.argv += [
        "--console",
        "write",
        "--kafka",
        "127.0.0.1:0",
        "--schema-registry",
        registry.url,
    ]

    async def begin() -> None:
        found.kafka = (await found.start())["kafka"]
        await fill(found)

    try:
        done(begin)
        yield found
    finally:
        found.cleanup()


def _open(page: Page, service: Serving, path: str) -> None:
    page.goto(f"http://{service.http}/#/{path}")
    expect(page.locator("h1")).to_have_text(PAGES.get(path, path.rpartition("/")[2]))
    expect(page.get_by_text("Loading …")).to_have_count(0)


@pytest.mark.slow
@pytest.mark.parametrize("path", PAGES)
def test_every_page_is_fit_for_everybody(browser: Browser, service: Serving, path: str) -> None:
    """Nothing serious for axe, in the dark and in a narrow window, which does not scroll sideways."""
    with watched(browser, bypass_csp=True) as page:
        _open(page, service, path)
        for scheme, width in (("light", 1280), ("dark", 360)):
            # Turn transitions off, or axe may measure a colour that is still changing.
            page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
            page.set_viewport_size({"width": width, "height": 800})
            found = Axe().run(page).response["violations"]
            serious = [each for each in found if each["impact"] in {"serious", "critical"}]
            assert not [
                (each["id"], [node["html"][:200] for node in each["nodes"][:3]]) for each in serious
            ]
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), scheme


def test_a_channel_shows_the_nodes_and_snapshots_of_its_replicas(
    browser: Browser, service: Serving
) -> None:
    with with_replicas(service.address, "tenant"), watched(browser, bypass_csp=True) as page:
        _open(page, service, "channels/tenant")
        page.get_by_role("link", name="Replicas").click()
        expect(page.locator("h2")).to_have_text(["broken", "search", "shard, of partition 1"])
        healthy = page.get_by_label("Nodes of search").get_by_role("cell")
        expect(healthy.nth(1)).to_have_text("following")
        expect(healthy.nth(2)).to_have_text("0")
        failed = page.get_by_label("Nodes of broken").get_by_role("cell")
        expect(failed.nth(1)).to_have_text("failed")
        expect(failed.nth(2)).to_have_text(str(BEHIND))
        expect(failed.last).to_contain_text(MARKUP)
        assert "\u202e" not in failed.last.inner_text() and not page.locator("main img").count()
        expect(page.get_by_label("Snapshots of search").get_by_text("100 B")).to_have_count(2)
        assert not [
            one["id"]
            for one in Axe().run(page).response["violations"]
            if one["impact"] in {"serious", "critical"}
        ]
        page.set_viewport_size({"width": 360, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        page.get_by_role("link", name="Consumers").click()
        expect(page.get_by_text("This channel has no subscriptions.")).to_be_visible()


def test_a_barrier_has_one_row(browser: Browser, service: Serving) -> None:
    async def send() -> None:
        async with connect([service.address]) as client:
            await client.create_channel("bank", partitions=4)
            await client.broadcast(["bank"], b"transfer", barrier=True, key="t1")
            await client.broadcast(["bank"], b"hello")
        found = (await api(service, "/channels/bank/messages?all_partitions=true"))["messages"]
        origins = [one["broadcast"] for one in found if one["payload"] == "transfer"]
        assert [(one["key"], one["is_barrier"], one["partitions"]) for one in origins] == [
            ("t1", True, [0, 1, 2, 3])
        ] * 4

    done(send)
    with watched(browser) as page:
        _open(page, service, "channels/bank")
        rows = page.locator(".messages li")
        expect(rows.filter(has_text="hello")).to_have_count(4)
        expect(rows.filter(has_text="transfer")).to_have_count(1)
        expect(rows.filter(has_text="transfer")).to_contain_text("(key t1) across 4 partitions")


def test_the_table_of_memory_fits_a_usual_window(browser: Browser, service: Serving) -> None:
    def short_of_memory(route: Route) -> None:
        found = route.fetch().json()
        for member in found["members"]:
            member["memory"] = {
                "budget_bytes": 2 << 30,
                "held_bytes": dict.fromkeys(Purpose, 123 << 20),
                "waiting": 1234,
                "waiters": [f"billing-consumer-{n} at 192.0.2.{n}:50000" for n in range(3)],
            }
        route.fulfill(json=found)

    with watched(browser) as page:
        page.set_viewport_size({"width": 1280, "height": 720})
        page.route("**/api/v1/members", short_of_memory)
        _open(page, service, "members")
        table = page.get_by_role("region", name="Memory")
        expect(table).to_contain_text("billing-consumer-2")
        assert table.evaluate("table => table.scrollWidth <= table.clientWidth")
        titles = table.locator("td span[title]").evaluate_all("all => all.map(one => one.title)")
        parts = [line.partition(":")[0] for title in titles for line in title.splitlines()]
        assert sorted(parts) == sorted(one.replace("_", " ") for one in Purpose)
        page.unroute_all(behavior="wait")


def test_what_users_wrote_stays_text(browser: Browser, service: Serving) -> None:
    with watched(browser) as page:
        _open(page, service, "channels/hostile")
        rows = page.locator(".messages li")
        expect(rows).to_have_count(len(HOSTILE) + 1)
        for number in range(len(HOSTILE) + 1):
            rows.nth(number).locator("summary").click()
            expect(rows.nth(number).locator("pre")).to_be_visible()
        assert HOSTILE[0] in page.locator("main").inner_text()
        assert "⟨U+202E⟩gnp.exe" in page.locator("main").inner_text()
        assert page.locator("main img, main script, main iframe").count() == 0
        assert "hostile" in page.title()
        page.goto(f"http://{service.http}/#/channels/orders/settings")
        expect(page.locator("main")).to_contain_text(HOSTILE[0], timeout=20_000)
        assert page.locator("main img").count() == 0


def test_a_log_shows_its_snapshots(browser: Browser, service: Serving) -> None:
    async def save() -> None:
        async with wp.connect(service.argv[service.argv.index("--store") + 1]) as client:
            await with_snapshots(await client.create_log("db"), 2)

    done(save)
    with watched(browser) as page:
        _open(page, service, "logs/db")
        rows = page.get_by_label("Snapshots").locator("tbody tr")
        expect(rows).to_have_count(2)
        expect(rows.first.locator("th, td")).to_contain_text(["state", "20", "stored", "70 B", ":"])


def test_messages_by_keyboard(browser: Browser, service: Serving) -> None:
    """To the search for a key, the message, its payload; nothing needs a mouse."""
    with watched(browser) as page:
        _open(page, service, "channels/orders")
        page.get_by_label("Key", exact=True).focus()
        page.keyboard.type("k3")
        page.keyboard.press("Enter")
        rows = page.locator(".messages li")
        expect(rows).to_have_count(10)
        expect(rows.first).to_contain_text('"order": 48')
        page.get_by_role("radio", name="text").focus()
        page.keyboard.press("ArrowRight")  # as JSON
        page.keyboard.press("Tab")
        page.keyboard.press("Enter")
        expect(rows.first.locator("pre")).to_contain_text('"order": 48,\n')


def _create(service: Serving, name: str, *messages: bytes | Message) -> None:
    async def work() -> None:
        async with connect([service.address]) as client:
            channel = await client.create_channel(name)
            async with channel.producer() as producer:
                await producer.send_many(messages)

    done(work)


def _search(page: Page, label: str, text: str) -> None:
    page.get_by_label(label, exact=True).fill(text)
    page.get_by_role("button", name="Search").click()


def test_a_search_finds_escaped_text_and_refuses_a_seq_beyond_the_end(
    browser: Browser, service: Serving
) -> None:
    _create(service, "names", *(json.dumps({"name": n}).encode() for n in ("Müller", "Miller")))
    with watched(browser) as page:
        _open(page, service, "channels/names")
        _search(page, "Payload contains", "Müller")
        expect(page.get_by_role("status")).to_contain_text("searched, 1 shown", timeout=20_000)
        expect(page.locator(".messages li")).to_contain_text(r"M\u00fcller")
        for text, seq in (("Müller", "20261227"), ("", "1798329600")):
            page.get_by_label("Payload contains").fill(text)
            _search(page, "From", seq)
            expect(page.locator(".trouble")).to_contain_text(f"{seq} is beyond", timeout=20_000)
        entries = f"http://{service.http}/api/v1/logs/stream.p0/entries?from=20261227"
        assert page.request.get(entries).status == 410


def test_numbers_keep_their_digits(browser: Browser, service: Serving) -> None:
    payload = r'{"id":1234567890123456789,"p":1.10,"2":[1e400,-0,{}],"p":"\\\",:{"}'
    _create(service, "digits", payload.encode())
    consumer = Consumer({"bootstrap.servers": service.kafka, "group.id": "far"})
    consumer.commit(offsets=[TopicPartition("digits", 0, 2**53 + 1)], asynchronous=False)
    consumer.close()
    with watched(browser) as page:
        _open(page, service, "channels/digits")
        page.get_by_role("radio", name="JSON").check()
        page.locator(".messages summary").click()
        shown = page.locator(".messages pre").inner_text()
        assert shown.startswith('{\n  "id": 1234567890123456789,\n  "p": 1.10,\n')
        assert "".join(shown.split()) == payload
        page.goto(f"http://{service.http}/#/groups/far")
        expect(page.locator("main")).to_contain_text(f"{2**53 + 1:,}", timeout=20_000)


def test_times_are_read_in_the_zone_that_the_page_names(browser: Browser, service: Serving) -> None:
    _create(service, "times", b"now")
    earlier = (datetime.now(UTC) - timedelta(minutes=10)).astimezone(ZoneInfo("Europe/Berlin"))
    with watched(browser, timezone_id="Europe/Berlin") as page:
        _open(page, service, "channels/times")
        expect(page.locator("footer")).to_have_text("Times are in Europe/Berlin.")
        listed = page.locator(".messages summary > span").nth(2).inner_text()
        for typed in (f"{earlier:%Y-%m-%d %H:%M}", listed):
            with page.expect_response("**/messages?from=*") as response:
                _search(page, "From", typed)
            # Chromium may not keep the body of a response that the page reads as a stream.
            assert len(page.request.get(response.value.url).json()["messages"]) == 1
        _open(page, service, "channels/orders/subscriptions")
        page.get_by_role("row", name="mail").get_by_role("button", name="Reset").click()
        dialog = page.get_by_role("dialog")
        for typed, meant in (
            ("2025-07-01", "2025-07-01T00:00+02:00"),
            ("20250131T1200", "20250131T1200+01:00"),
            ("2025-W13-7T12", "2025-W13-7T12+02:00"),
            ("2025-01-31T12:00Z", "2025-01-31T12:00Z"),
        ):
            dialog.get_by_label("New position").fill(typed)
            page.keyboard.press("Enter")
            expect(dialog).to_contain_text(f"reset orders mail {meant}", timeout=20_000)


def test_avro_from_a_kafka_producer_is_shown_searched_and_printed(
    browser: Browser, service: Serving, registry: Registry
) -> None:
    producer = Producer({"bootstrap.servers": service.kafka})
    order = registry.avro(ORDER, {"id": 2**62 + 1, "name": "Müller"})
    producer.produce("avro", order, registry.avro("string", "first"))
    producer.produce("avro", b"\0\0\0\0\x63?")
    assert producer.flush(60) == 0
    with watched(browser) as page:
        _open(page, service, "channels/avro")
        expect(page.get_by_role("alert")).to_contain_text("has no schema 99")
        _search(page, "Payload contains", str(2**62 + 1))
        expect(page.get_by_role("status")).to_contain_text("searched, 1 shown", timeout=20_000)
        expect(page.locator(".messages summary")).to_contain_text("first")
        page.get_by_role("radio", name="JSON").check()
        page.locator(".messages summary").click()
        expect(page.locator(".messages pre")).to_contain_text(f'"id": {2**62 + 1},')
        page.get_by_role("radio", name="hex").check()
        expect(page.locator(".messages pre")).to_contain_text(order[:5].hex(" "))
        route = f"http://{service.http}/api/v1/channels/avro/messages"
        assert page.request.get(route, params={"schema_registry": registry.url}).status == 400
    flags = ("--limit", "1", "--schema-registry", registry.url)
    printed = command(*service.argv[3:5], "consume", "avro", *flags)
    assert json.loads(printed) == {"id": 2**62 + 1, "name": "Müller"}


def test_a_subscription_is_reset_once_its_name_is_typed(browser: Browser, service: Serving) -> None:
    with watched(browser) as page:
        _open(page, service, "channels/orders/subscriptions")
        row = page.get_by_role("row", name="mail")
        expect(row).to_contain_text("40")
        page.get_by_role("button", name="Reset").click()
        page.get_by_label("New position").fill("earliest")
        page.keyboard.press("Enter")
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("redeliver 10 messages and skip 0", timeout=20_000)
        expect(dialog).to_contain_text("woodpecker subscription reset orders mail earliest")
        do_it = dialog.get_by_role("button", name="Reset", exact=True)
        expect(do_it).to_be_disabled()
        page.get_by_label("to confirm").fill("mail")
        do_it.click()
        expect(dialog).to_contain_text("continues from seq", timeout=30_000)
        page.get_by_role("button", name="Done").click()
        expect(row).to_contain_text("50", timeout=20_000)


def test_a_subscription_says_that_a_trim_has_stopped_one_of_its_partitions(
    browser: Browser, service: Serving
) -> None:
    async def work() -> None:
        async with connect([service.address]) as client:
            channel = await client.create_channel("passed", partitions=2)
            async with channel.subscribe("slow"), channel.partition(1).producer() as producer:
                await producer.send(b"removed")
            await channel.trim("latest", force=True)

    done(work)
    with watched(browser) as page:
        page.goto(f"http://{service.http}/#/channels/passed/subscriptions")
        table = page.get_by_role("region", name="Subscriptions")
        expect(table).to_contain_text("were trimmed; in 'passed:1'", timeout=20_000)


def test_a_shared_subscription_shows_its_counts_and_what_blocks_its_dead_letters(
    browser: Browser, service: Serving
) -> None:
    async def work() -> None:
        async with connect([service.address]) as client:
            jobs = await client.create_channel("jobs", partitions=2)
            async with jobs.partition(1).producer() as producer:
                await producer.send_many([b"job"] * 10)
            async with jobs.subscribe(
                "resize", shared=True, max_deliveries=5, dead_letters="", prefetch=0
            ) as worker:
                await worker.reject(await anext(worker))
                await worker.nack([await anext(worker) for _ in range(2)], delay_s=3600)
                await worker.flush()
                await client.create_channel("failed", compact=True)
                await jobs.alter_queue("resize", dead_letters="failed")
                await worker.reject(await anext(worker))

    done(work)
    with watched(browser) as page:
        page.goto(f"http://{service.http}/#/channels/jobs/subscriptions")
        page.get_by_label("Show each partition").check()
        rows = page.get_by_role("region", name="Queues").get_by_role("row")
        expect(rows.first).to_have_text(
            "QueuePartitionWaitingRunningDelayedDeadEver failedWorkersDead lettersSettings",
            timeout=20_000,
        )
        cells = [
            "resize",
            "all",
            "6",
            "0",
            "2",
            "0",
            "1",
            "0",
            "failed",
            "ack wait 30 s, at most 5 deliveries",
        ]
        expect(rows.nth(1).get_by_role("cell")).to_contain_text(cells, timeout=20_000)
        expect(rows).to_have_count(4)
        expect(page.get_by_role("alert")).to_contain_text("'failed' is compacted", timeout=20_000)


def test_dead_letters_show_their_reasons_and_the_command_that_sends_them_back(
    browser: Browser, service: Serving
) -> None:
    async def reject() -> None:
        async with connect(service.address) as client:
            channel = await client.create_channel("invoices")
            async with channel.producer() as producer:
                await producer.send(b'{"id": 1}')
                await producer.send(b'{"id": 2}', properties={"trace": b"\xff"})
            async with channel.subscribe("pdf", shared=True, dead_letters="unprinted") as jobs:
                for reason in ("KeyError: 'currency'", "the job's process was killed by SIGKILL"):
                    await jobs.reject(await anext(jobs), reason=reason)
            letters = await client.open_channel("unprinted")
            async with letters.consume() as arriving, letters.producer() as producer:
                await anext(arriving), await anext(arriving)
                forged = {"woodpecker.dead.channel": "a'; b", "woodpecker.dead.subscription": "c"}
                await producer.send(b"forged", properties=forged)

    done(reject)
    with watched(browser) as page:
        _open(page, service, "channels/unprinted")
        expect(page.locator(".reason")).to_have_text(
            [
                "Failed in c: no reason given",
                "Failed in pdf: the job's process was killed by SIGKILL",
                "Failed in pdf: KeyError: 'currency'",
            ]
        )
        commands = [shlex.split(one) for one in page.locator(".command code").all_inner_texts()]
        assert [words[3:5] for words in commands] == [["a'; b", "c"], ["invoices", "pdf"]]
        page.get_by_role("link", name="invoices").click()
        expect(page.locator(".command code")).to_have_text(
            "woodpecker subscription redrive invoices pdf"
        )


def test_acls_are_shown_on_the_page_of_users(browser: Browser, service: Serving) -> None:
    command(*service.argv[3:5], "acl", "add", "ann", "read", "topic", "pay.*", "--deny")
    with watched(browser) as page:
        page.goto(f"http://{service.http}/#/users")
        cells = page.get_by_role("region", name="ACLs").get_by_role("cell")
        expect(cells).to_have_text(
            ["ann", "deny", "read", "topic", "pay.", "prefix", "*"], timeout=20_000
        )


def test_groups_are_shown_on_the_page_of_users(browser: Browser, tmp_path) -> None:
    own, store = up(tmp_path), ("--store", str(tmp_path / "store"))
    command(*store, "log", "create", "setup")
    command(*store, "user", "grant", "Group:<b>staff</b>", "read", "pay.*")
    try:
        done(own.start)
        with watched(browser) as page:
            page.goto(f"http://{own.http}/#/users")
            page.get_by_label("Key").fill(command(*store, "cluster", "secret").decode().strip())
            page.keyboard.press("Enter")
            cells = page.get_by_role("region", name="Groups of users").get_by_role("cell")
            expect(cells).to_have_text(["<b>staff</b>", "read pay.*"], timeout=20_000)
    finally:
        own.cleanup()


def test_a_group_of_kafkas_consumers_is_reset_in_a_topic(
    browser: Browser, service: Serving
) -> None:
    command(*service.argv[3:5], "group", "reset", "billing", "orders", "20")
    with watched(browser) as page:
        _open(page, service, "channels/orders/subscriptions")
        row = page.get_by_role("row", name="billing")
        expect(row).to_contain_text("30")
        row.get_by_role("button", name="Reset").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("New position").fill("latest")
        page.keyboard.press("Enter")
        expect(dialog).to_contain_text("redeliver 0 offsets and skip 30", timeout=20_000)
        expect(dialog).to_contain_text("woodpecker group reset billing orders latest")
        dialog.get_by_label("to confirm").fill("billing")
        dialog.get_by_role("button", name="Reset", exact=True).click()
        expect(dialog).to_contain_text("continues from offset 50", timeout=30_000)


def test_an_open_transaction_is_shown_and_its_message_only_after_the_commit(
    browser: Browser, service: Serving
) -> None:
    producer = Producer({"bootstrap.servers": service.kafka, "transactional.id": "refunds-1"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("refunds", "a refund")
    assert producer.flush(60) == 0
    with watched(browser) as page:
        _open(page, service, "channels/refunds")
        expect(page.get_by_role("row", name="refunds-1")).to_contain_text("Ongoing", timeout=20_000)
        expect(page.get_by_text("a refund")).to_have_count(0)
        page.get_by_label("Payload contains").fill("refund")
        page.keyboard.press("Enter")
        expect(page.get_by_role("status")).to_contain_text("open transaction hides", timeout=20_000)
        producer.commit_transaction(60)
        page.reload()
        expect(page.get_by_text("a refund")).to_be_visible(timeout=20_000)


def test_partitions_are_listed_searched_and_counted_as_one_channel(
    browser: Browser, service: Serving
) -> None:
    async def work() -> None:
        async with connect([service.address]) as client:
            await client.create_channel("wide", partitions=12)
        path, body = "/api/v1/channels/wide/messages", {"payload": "a needle", "partition": 11}
        status, sent, _ = await ask(service, path, method="POST", body=body)
        assert (status, sent["partition"]) == (200, 11)
        overview = await api(service, "/overview")
        assert overview["channels"] <= len((await api(service, "/channels"))["channels"])

    done(work)
    with watched(browser) as page:
        _open(page, service, "channels/wide")
        page.get_by_label("Payload contains").fill("needle")
        page.keyboard.press("Enter")
        expect(page.get_by_role("status")).to_contain_text("end of all 12", timeout=20_000)
        expect(page.locator(".messages li")).to_have_count(1)
        page.get_by_role("link", name="Partitions").click()
        rows = page.get_by_role("region", name="Partition list").locator("tbody tr")
        expect(rows.locator("td:first-child")).to_have_text([*map(str, range(12))], timeout=20_000)
        expect(rows.last.locator("td")).to_contain_text(["11", "standalone", "0", "1"])


def test_a_live_tail_of_ten_thousand_messages_a_second_stays_bounded(
    browser: Browser, service: Serving
) -> None:
    has_skipped = threading.Event()

    async def load() -> None:
        async with connect([service.address]) as client:
            channel = await client.create_channel("busy", exist_ok=True)
            async with channel.producer() as producer:
                # The page says that it waits before its request has reached the server.
                for _ in range(20):
                    for _ in range(50):
                        await producer.send_many([b"x" * 100] * 1_000)
                    if await asyncio.to_thread(has_skipped.wait, 1):
                        break

    async def create() -> None:
        async with connect([service.address]) as client:
            await client.create_channel("busy")

    done(create)
    with watched(browser) as page:
        _open(page, service, "channels/busy")
        page.get_by_role("button", name="Live").click()
        expect(page.get_by_text("Waiting for new messages")).to_be_visible()
        with running(load):
            expect(page.locator(".live")).to_contain_text("skipped to keep up", timeout=30_000)
            has_skipped.set()
            assert page.locator(".messages li").count() <= 100
            page.get_by_role("button", name="Pause").click()
        expect(page.locator(".live")).to_contain_text("Paused")
        assert page.locator(".messages li").count() <= 100
        page.get_by_role("button", name="Back to stored messages").click()
        expect(page.locator(".messages li")).to_have_count(100)


@pytest.mark.slow
def test_a_member_that_is_killed_is_shown_as_gone(
    browser: Browser, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory = tmp_path_factory.mktemp("cluster")
    times = ("--session-ttl-ms", "3000", "--beat-ms", "500")

    def member(*words: str) -> Serving:
        found = Serving(directory, words[-1], "--store", str(directory / "store"), *words[:-1])
        found.argv += ["--listen", found.address, *times]
        return found

    leader = member("coordinator", "serve", "c")
    nodes = [member("node", "serve", "--node", name, name) for name in ("n1", "n2")]
    everybody = [leader, *nodes]
    try:
        for each in everybody:
            done(_starting(each))
        with watched(browser) as page:
            _open(page, nodes[0], "members")
            second = page.get_by_role("row", name="n2").first
            expect(second).to_contain_text("active", timeout=30_000)
            expect(page.get_by_role("columnheader", name="Budget")).to_be_visible(timeout=30_000)

            async def kill() -> None:
                await nodes[1].end(signal.SIGKILL)

            done(kill)
            expect(second).to_contain_text("gone", timeout=30_000)
            page.goto(f"http://{nodes[0].http}/#/")
            expect(page.locator(".needs")).to_contain_text("Member n2 is gone")
    finally:
        for each in everybody:
            each.cleanup()


def _starting(each: Serving) -> Callable[[], object]:
    async def start() -> None:
        await each.start()

    return start
