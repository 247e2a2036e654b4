"""In a real Chromium, pages keep up with permissions, late responses, paging and retention."""

import re
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect
from tests.integration.access.access_kit import PAYLOAD, TOPIC, Secured
from tests.integration.console.browser_kit import chromium, done, watched
from tests.unit.kafka.batch_kit import dense
from tests.unit.kafka.service_kit import produce_request

from woodpecker.streaming.client.messages import Message

GRANTS = {
    "admin": [(right, "*") for right in ("read", "write", "manage", "operate", "use")],
    "leaver": [("read", "pay.*")],
    "auditor": [("read", "*"), ("use", "*")],
    "operator": [("read", "*"), ("operate", "*")],
    "payer": [("read", "pay.*")],
    "shopper": [("read", "shop")],
}
QUICK = "WOODPECKER_TEST_SETTINGS=archive_interval_ms=500,archive_min_age_ms=0"


@pytest.fixture(scope="module")
def browser():
    with chromium() as found:
        yield found


@pytest.fixture(scope="module")
def service(browser, tmp_path_factory):
    found = Secured(tmp_path_factory.mktemp("true"))
    found.process.argv = ["env", QUICK, *found.process.argv]
    try:
        done(lambda: found.start(GRANTS))
        yield found
    finally:
        found.process.cleanup()


@pytest.fixture
def page(browser, service):
    """A page whose clock runs as usual, and can be put forward."""
    with browser.new_context(viewport={"width": 1280, "height": 800}) as context:
        context.clock.install()
        with watched(context) as found:
            yield found


def log_in(page, service, user, path):
    page.goto(f"http://{service.process.http}/#/{path}")
    page.get_by_label("Key or password").fill(service.keys[user])
    page.keyboard.press("Enter")
    expect(button(page, "Log out")).to_be_visible()
    return page.locator(".messages li .payload")


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def with_client(service, work):
    async def run():
        async with service.client() as client:
            await work(client)

    done(run)


def send(service, name, *batches, **options):
    """Send the batches one after another, each as a pair of a partition and its payloads."""

    async def work(client):
        channel = await client.create_channel(name, exist_ok=True, **options)
        for number, batch in batches:
            async with channel.partition(number).producer() as producer:
                await producer.send_many(
                    [one.encode() if type(one) is str else one for one in batch]
                )

    with_client(service, work)


def revoke(service, user, *grant):
    async def work():
        assert (await service.cli("user", "revoke", user, *grant)).exit_code == 0

    done(work)


def wait_until_gone(page, locator):
    """Put the page's clock forward, so that it polls, until nothing matches."""
    for _ in range(120):
        page.clock.fast_forward(2_000)
        page.wait_for_timeout(250)
        if not locator.count():
            return
    raise AssertionError(f"the page still has {locator.all_inner_texts()[:3]}")


@contextmanager
def held_back(page, pattern):
    """Let the request that the block makes reach the member only when the block has ended."""
    held = []
    page.route(re.compile(pattern), lambda route: held.append(route), times=1)  # noqa: PLW0108  Playwright rejects a built-in method
    yield
    while not held:
        page.wait_for_timeout(20)
    held[0].continue_()


def numbered(count):
    return [f"m{number}" for number in range(count)]


def test_a_revoked_grant_takes_the_messages_off_the_page(page, service):
    rows = log_in(page, service, "leaver", f"channels/{TOPIC}")
    expect(rows).to_have_count(3)
    revoke(service, "leaver", "read", "pay.*")
    wait_until_gone(page, rows)
    expect(page.get_by_role("alert")).to_contain_text(TOPIC)
    expect(page.locator(".facts")).to_have_count(0)


def test_a_revoked_grant_takes_the_entries_of_a_log_off_the_page(page, service):
    log_in(page, service, "operator", "logs/stream.p0")
    entries = page.get_by_role("heading", name="Entries")
    refusal = page.get_by_role("alert").filter(has_text="permission to read '*'")
    expect(entries).to_be_visible()
    expect(
        page.get_by_role("region", name="Entries").or_(page.get_by_text("No entries"))
    ).to_be_visible()
    revoke(service, "operator", "read", "*")
    wait_until_gone(page, page.locator("main").filter(has_not=refusal))
    expect(page.get_by_role("region", name="Entries")).to_have_count(0)


def test_another_login_in_a_second_tab_takes_the_messages_off_the_first(page, service):
    rows = log_in(page, service, "payer", f"channels/{TOPIC}")
    expect(rows).to_have_text([PAYLOAD.decode()] * 3)
    with watched(page.context) as other:
        other.goto(page.url)
        button(other, "Log out").click()
        expect(page.locator("h1")).to_have_text("Log in")
        expect(other.locator("h1")).to_have_text("Log in")
        log_in(other, service, "shopper", "channels")
    expect(page.get_by_role("alert")).to_contain_text(TOPIC)
    expect(rows).to_have_count(0)


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_late_outcome_of_a_change_appears_on_the_page_that_is_open(page, service, is_refused):
    send(service, name := service.fresh("late"))
    log_in(page, service, "admin", f"channels/{name}")
    button(page, f"Delete channel {name}").click()
    page.get_by_label("to confirm").fill(name)
    with held_back(page, "confirm="):
        button(page, "Delete").click()
        button(page, "Close").click()
        page.get_by_role("link", name="Members").click()
        if is_refused:
            with_client(service, lambda client: client.delete_channel(name))
    outcome = page.locator(".outcomes p")
    expect(outcome).to_contain_text("no channel" if is_refused else f"deleted channel {name}")
    expect(page.get_by_role("alert")).to_have_count(int(is_refused))
    expect(page.locator("h1")).to_have_text("Members")
    button(outcome, "Dismiss").click()
    expect(outcome).to_have_count(0)


def test_an_unknown_outcome_of_a_send_appears_after_its_dialog_was_closed(page, service):
    log_in(page, service, "admin", "channels/shop")
    button(page, "Send a message …").click()
    page.route("**/messages", lambda _: None)
    button(page, "Send").click()
    button(page, "Close").click()
    page.clock.fast_forward(36_000)
    expect(page.locator(".outcomes")).to_contain_text(re.compile("to shop: .*outcome is unknown"))


def test_a_barrier_counts_once_and_is_found_by_its_key(page, service):
    def barrier(key):
        with_client(
            service, lambda c: c.broadcast(["bank"], b"m-" + key, barrier=True, key=key.decode())
        )

    send(service, "bank", (0, numbered(99)), partitions=4)
    barrier(b"first")
    barrier(b"second")
    rows = log_in(page, service, "admin", "channels/bank")
    expect(rows).to_have_text(["m-second", "m-first", *numbered(99)[:0:-1]])
    page.get_by_label("Payload contains").fill("m")
    button(page, "Search").click()
    expect(rows).to_have_text([*numbered(99), "m-first"])
    expect(page.get_by_role("status")).to_contain_text("101 messages searched, 100 shown")
    button(page, "Newer").click()
    expect(page.get_by_role("status")).to_contain_text("Reached the end")
    expect(rows).to_have_text(["m-second"])
    page.get_by_label("Payload contains").fill("")
    page.get_by_label("Key", exact=True).fill("first")
    for partition in ("2", ""):
        page.get_by_label("Partition", exact=True).fill(partition)
        button(page, "Search").click()
        expect(page.locator(".messages li summary > span").first).to_have_text(partition or "0")
        expect(rows).to_have_text(["m-first"])
    expect(page.get_by_role("status")).to_contain_text(", 1 shown")

    page.get_by_label("Key", exact=True).fill("")
    button(page, "Live").click()
    with page.expect_request(re.compile(r"/tail\?.*from=\d")):
        # A tail that can be resumed has started in every partition.
        while not rows.count():
            send(service, "bank", (0, ["ready"]))
            page.wait_for_timeout(500)
        button(page, "Pause").click()
        button(page, "Resume").click()
    barrier(b"third")
    send(service, "bank", *[(number, ["last"]) for number in range(4)])
    expect(rows.filter(has_text="last")).to_have_count(4)
    expect(rows.filter(has_text="m-third")).to_have_count(1)
    expect(page.locator(".live")).to_contain_text(f"{rows.count()} messages received")


def test_the_default_view_has_the_newest_messages_of_uneven_partitions(page, service):
    texts = numbered(166)
    first = [(number % 4, [text]) for number, text in enumerate(texts[:6])]
    send(service, "uneven", *first, (1, texts[6:66]), partitions=4)
    rows = log_in(page, service, "admin", "channels/uneven")
    expect(rows).to_have_text(texts[:66][::-1])
    send(service, "uneven", (2, texts[66:156]), (0, texts[156:]))
    page.reload()
    expect(rows).to_have_text(texts[66:][::-1])


@pytest.mark.parametrize("start", ["", "earliest"])
def test_pages_of_a_partition_keep_their_order_and_end_with_messages(page, service, start):
    texts = numbered(200)
    send(service, name := service.fresh("paged"), (0, texts))
    rows = log_in(page, service, "admin", f"channels/{name}?from={start}")
    order = 1 if start else -1
    away, back = ("Newer", "Older")[::order]
    pages = texts[::order][:100], texts[::order][100:]
    for _ in range(2):
        expect(rows).to_have_text(pages[0])
        expect(button(page, back)).to_have_count(0)
        button(page, away).click()
        expect(rows).to_have_text(pages[1])
        expect(button(page, away)).to_have_count(0)
        page.reload()
        expect(rows).to_have_text(pages[1])
        button(page, back).click()


@pytest.mark.parametrize("filters", ["", "?text=m"])
def test_a_lower_size_limit_says_that_it_takes_time_and_the_rows_follow(page, service, filters):
    name = service.fresh("shrinks")
    send(service, name, (0, ["m-old" + 2000 * "."] * 3))

    async def archived():
        while not (await service.http("admin", f"/channels/{name}"))[1]["archived_bytes"]:
            await service.process.page("/healthz")

    done(archived)
    send(service, name, (0, ["m-new" + 2000 * "."]))
    rows = log_in(page, service, "admin", f"channels/{name}{filters}")
    expect(rows).to_have_count(4)
    button(page, f"Change retention of {name}").click()
    page.get_by_label("Maximum size").fill("1kB")
    button(page, "Preview").click()
    page.get_by_label("to confirm").fill(name)
    button(page, "Change").click()
    button(page, "Done").click()
    expect(page.locator("main")).to_contain_text("takes a minute or two")
    expect(rows.filter(has_text="m-new")).to_have_count(1)
    wait_until_gone(page, rows.filter(has_text="m-old"))
    expect(rows).to_have_count(1)


def test_a_search_goes_through_a_large_kafka_batch_and_a_reload_keeps_its_page(page, service):
    async def produce():
        async with service.kafka("admin") as broker:
            answer = await broker.ask(produce_request("dense", dense(25_000)))
            assert not answer.responses[0].partition_responses[0].error_code

    send(service, "dense", partitions=2)
    done(produce)
    log_in(page, service, "admin", "channels/dense?key=99")
    offsets = page.locator(".messages li [data-label=offset]")
    for first in (99, 10_099):
        expect(offsets).to_have_text([str(one) for one in range(first, first + 10_000, 100)])
        button(page, "Newer").click()
    for _ in range(2):
        expect(page.get_by_role("status")).to_contain_text("matches 201 to 250")
        expect(offsets.last).to_have_text("24999")
        page.reload()
    button(page, "Older").click()
    expect(offsets.first).to_have_text("10099")


def test_the_list_of_channels_sorts_by_number_and_keeps_its_filter(page, service):
    names = [f"t{number}" for number in range(105)]

    async def create(client):
        for name in names:
            await client.create_channel(name)

    with_client(service, create)
    log_in(page, service, "admin", "channels")
    cells, prefix = page.locator("tbody td:first-child"), page.get_by_label("Name starts with")
    prefix.fill("t")
    expect(cells).to_have_text(names[:100])
    button(page, "Next").click()
    expect(cells).to_have_text(names[100:])
    prefix.fill("t10")
    button(page, "Delete channel t10").click()
    page.get_by_label("to confirm").fill("t10")
    button(page, "Delete").click()
    button(page, "Done").click()
    for _ in range(2):
        expect(cells).to_have_text(names[100:])
        expect(prefix).to_have_value("t10")
        page.reload()


def test_a_compacted_channel_marks_tombstones_and_can_get_a_limit(page, service):
    send(service, "state", (0, [Message(b"", key="a"), Message.tombstone("b")]), compact=True)
    rows = log_in(page, service, "admin", "channels/state")
    expect(rows).to_have_text(["tombstone", ""])
    button(page, "Change retention of state").click()
    page.get_by_label("Maximum age").fill("7d")
    page.get_by_label("Maximum size").fill("1GiB")
    button(page, "Preview").click()
    expect(page.get_by_role("dialog")).to_contain_text("also removes the newest message of a key")
    page.get_by_label("to confirm").fill("state")
    button(page, "Change").click()
    expect(page.locator(".facts")).to_contain_text("7 d, up to 1 GiB per partition, compacted")


def test_an_impossible_name_or_start_gets_only_its_own_refusal(page, service):
    log_in(page, service, "admin", "channels")
    button(page, "Create a channel").click()
    for name, advice in ((".", "name '.'"), ("..", "name '..'"), ("  ", "only spaces")):
        page.get_by_label("Name", exact=True).fill(name)
        button(page, "Preview").click()
        expect(page.get_by_role("alert")).to_contain_text(advice)
    page.goto(f"http://{service.process.http}/#/channels/shop?from=soon&text=x")
    expect(page.get_by_role("alert")).to_contain_text("soon")
    expect(page.locator("main")).not_to_contain_text(re.compile("Paused|Stop|No match"))


def test_a_failed_login_is_explained_once_and_in_the_terms_of_the_form(page, service):
    page.goto(f"http://{service.process.http}/")
    for key, text in (("", "the login is empty"), ("guess", "not the cluster's secret")):
        page.get_by_label("Key or password").fill(key)
        page.keyboard.press("Enter")
        expect(page.get_by_role("alert")).to_contain_text(text)
        expect(page.get_by_text(text)).to_have_count(1)
        expect(page.locator("main")).not_to_contain_text("WOODPECKER_")


def test_a_member_that_is_away_gets_one_banner(page, service):
    async def commit():
        await service.group(TOPIC)

    done(commit)
    log_in(page, service, "admin", f"channels/{TOPIC}/subscriptions")
    for title in ("Subscriptions", "Kafka groups"):
        expect(page.get_by_role("heading", name=title)).to_be_visible()
    page.route("**/api/v1/**", lambda route: route.fulfill(status=502))
    page.clock.fast_forward(5_000)
    expect(page.locator(".trouble")).to_have_count(3)
    expect(page.get_by_role("alert")).to_have_count(1)
    page.unroute_all()
    wait_until_gone(page, page.locator(".trouble"))


def test_a_channel_shows_its_last_message_its_expiry_and_its_end(page, service):
    async def create(client):
        await client.create_channel("chat.1", expire_after_s=30 * 86_400)

    async def finish(client):
        await (await client.open_channel("chat.1")).finish()

    with_client(service, create)
    rows = log_in(page, service, "admin", "channels/chat.1")
    facts, time = page.locator(".facts"), r"\d{4}-\d\d-\d\d \d\d:\d\d"
    expect(facts).to_contain_text(re.compile(r"Last message\s*never"))
    expect(facts).to_contain_text(re.compile(r"Expires\s*after 30 d without a message"))
    expect(facts).not_to_contain_text("finished")
    expect(button(page, "Send a message …")).to_be_visible()
    send(service, "chat.1", (0, ["hello"]))
    with_client(service, finish)
    wait_until_gone(page, button(page, "Send a message …"))
    expect(facts).to_contain_text(re.compile(rf"finished\s*Last message\s*{time}"))
    page.reload()
    expect(rows).to_have_text(["hello"])
    page.goto(f"http://{service.process.http}/#/channels")
    row = page.get_by_role("row").filter(has_text="chat.1")
    expect(row).to_contain_text(re.compile(rf"{time}.*finished.*deleted after 30 d"))
