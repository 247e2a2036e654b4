"""The page of a channel's messages in a real Chromium: what it shows is true, also during an outage."""

import asyncio
import json
import os
import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import Browser, Locator, Page, expect
from tests.integration.console.browser_kit import chromium, done, watched
from tests.integration.console.console_kit import api
from tests.integration.streaming_kit import Serving, payloads, up

from woodpecker.app.streaming import connect
from woodpecker.streaming.client.messages import Message

JSON = {"Content-Type": "application/json"}
SET_HIDDEN = """hidden => {
  Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as found:
        yield found


@pytest.fixture(scope="module")
def service(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Serving]:
    found = up(tmp_path_factory.mktemp("messages"))
    found.argv += ["--console", "write", "--kafka", "127.0.0.1:0"]
    try:
        done(found.start)
        yield found
    finally:
        found.cleanup()


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A page whose clock runs as usual, and can be put forward."""
    with watched(browser, viewport={"width": 1280, "height": 800}) as found:
        found.clock.install()
        yield found


def send(
    service: Serving, name: str, *batches: Sequence[bytes | Message], partitions: int = 1
) -> None:
    """Send the batches one after another, each to the next partition."""

    async def work() -> None:
        async with connect([service.address]) as client:
            channel = await client.create_channel(name, partitions=partitions, exist_ok=True)
            for number, batch in enumerate(batches):
                async with channel.partition(number % partitions).producer() as producer:
                    await producer.send_many(batch)

    done(work)


def stored(service: Serving, name: str) -> list[bytes]:
    found: list[bytes] = []

    async def work() -> None:
        async with connect([service.address]) as client:
            found.extend(await payloads(await client.open_channel(name)))

    done(work)
    return found


def visit(page: Page, service: Serving, name: str) -> Locator:
    """Open a channel, and return the payloads of its rows."""
    page.goto(f"http://{service.http}/#/channels/{name}")
    expect(button(page, "Search")).to_be_visible()
    expect(page.get_by_text("Loading …")).to_have_count(0)
    return page.locator(".messages li .payload")


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True)


def search(page: Page, label: str, text: str) -> None:
    page.get_by_label(label, exact=True).fill(text)
    button(page, "Search").click()


def go_live(page: Page, service: Serving, name: str, partitions: int = 1) -> None:
    """Return once the tail has shown a message, which proves that it has started."""
    button(page, "Live").click()
    for _ in range(60):
        send(service, name, [b"ready"], partitions=partitions)
        try:
            expect(page.locator(".messages li")).not_to_have_count(0, timeout=1000)
        except AssertionError:
            continue
        send(service, name, [b"steady"], partitions=partitions)
        expect(page.locator(".messages li").first).to_contain_text("steady")
        return
    raise AssertionError("the tail shows nothing")


def pause(page: Page) -> None:
    """Return once the tail's connection is closed."""
    with page.expect_event("requestfailed", lambda request: "/tail" in request.url):
        button(page, "Pause").click()


def write(page: Page, payload: str) -> None:
    button(page, "Send a message …").click()
    page.get_by_label("Message payload").fill(payload)


@contextmanager
def frozen(service: Serving) -> Iterator[None]:
    os.kill(service.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(service.pid, signal.SIGCONT)


def wait_for_alert(page: Page, where: Locator, text: str) -> None:
    """Put the page's clock forward until its time limit has passed."""
    alert = where.get_by_role("alert").filter(has_text=re.compile(text))
    for _ in range(60):
        page.clock.fast_forward(3_000)
        if alert.count():
            return
    raise AssertionError(f"no alert says {text!r}: {where.inner_text()}")


def test_counting_a_lag_and_looking_at_messages_deliver_nothing(service: Serving) -> None:
    async def delivered() -> int:
        lines = (await service.page("/metrics")).splitlines()
        name = 'woodpecker_topic_delivered_messages_total{topic="backlog"'
        return sum(int(float(line.split()[-1])) for line in lines if line.startswith(name))

    async def work() -> None:
        async with connect([service.address]) as client:
            channel = await client.create_channel("backlog")
            async with channel.subscribe("slow"):
                pass
            async with channel.producer() as producer:
                await producer.send_many([b"x"] * 200)
            listed = await api(service, "/channels/backlog/subscriptions?count_for_ms=10000")
            assert listed["subscriptions"][0]["lag"]["messages"] == 200
            assert (await channel.lag("slow")).messages == 200
            for how in ("", "?from=earliest", "?text=x"):
                assert (await api(service, f"/channels/backlog/messages{how}"))["messages"]
            assert len(await payloads(channel)) == 200
            async with asyncio.timeout(60):
                while (after := await delivered()) < 200:
                    await asyncio.sleep(0.1)
            assert after == 200

    done(work)


def test_live_shows_or_counts_what_arrived_while_it_was_paused_or_hidden(
    page: Page, service: Serving
) -> None:
    send(service, "paused", partitions=2)
    rows = visit(page, service, "paused")
    go_live(page, service, "paused", 2)
    before = rows.count()
    pause(page)
    send(service, "paused", [b"first"], [b"second"], partitions=2)
    button(page, "Resume").click()
    expect(rows).to_have_count(before + 2)
    assert sorted(rows.all_inner_texts()[:2]) == ["first", "second"]
    page.evaluate(SET_HIDDEN, True)
    send(service, "paused", [b"unseen"] * 150, partitions=2)
    page.evaluate(SET_HIDDEN, False)
    expect(page.locator(".live")).to_contain_text(f"{before + 152} messages received")
    expect(page.locator(".live")).to_contain_text("50 skipped")
    expect(page.locator(".live")).not_to_contain_text("missing")


def test_live_admits_a_gap_that_it_cannot_count(page: Page, service: Serving) -> None:
    async def trim() -> None:
        async with connect([service.address]) as client:
            await (await client.open_channel("gap")).trim("latest")

    send(service, "gap")
    visit(page, service, "gap")
    go_live(page, service, "gap")
    pause(page)
    send(service, "gap", [b"removed"])
    done(trim)
    button(page, "Resume").click()
    expect(page.locator(".live")).to_contain_text("could not be counted")


def test_a_channel_that_is_created_again_shows_only_its_own_messages(
    page: Page, service: Serving
) -> None:
    async def delete() -> None:
        async with connect([service.address]) as client:
            await client.delete_channel("reborn")

    send(service, "reborn", [b"old"])
    rows = visit(page, service, "reborn")
    expect(rows).to_have_text(["old"])
    done(delete)
    send(service, "reborn", [b"new"])
    page.clock.fast_forward(5_000)
    expect(rows).to_have_text(["new"])


def test_a_double_click_sends_once_however_fast_the_member_is(page: Page, service: Serving) -> None:
    send(service, "once")
    visit(page, service, "once")
    write(page, "one")
    sender = page.get_by_role("dialog").locator("button.main")
    sender.evaluate("button => { button.click(); button.click() }")
    expect(page.get_by_text("Sent to partition 0")).to_be_visible()
    sender.click(force=True)
    expect(page.get_by_text("Sent to partition 0")).to_be_visible()
    assert stored(service, "once") == [b"one"]
    button(page, "Write another").click()
    sender.click()
    expect(page.locator(".messages li")).to_have_count(2)


def test_a_message_that_is_too_large_gets_the_limit_and_a_command(
    page: Page, service: Serving
) -> None:
    send(service, "large")
    visit(page, service, "large")
    write(page, "x" * 70_000)
    button(page, "Send").click()
    expect(page.get_by_role("alert")).to_contain_text("at most 65536")
    expect(page.get_by_role("dialog")).to_contain_text("woodpecker produce large FILE")
    page.get_by_label("Message key").fill("a b")
    button(page, "Send").click()
    expect(page.get_by_role("dialog")).to_contain_text("woodpecker produce large FILE --key 'a b'")
    assert stored(service, "large") == []


def test_binary_values_are_marked_and_found(page: Page, service: Serving) -> None:
    properties = {"trace": b"\xff\x01", "city": "Köln"}
    batch = [
        Message(b"\xfe\xca\xfe", key=b"\xff\xfe", properties=properties),
        Message(b"Base64", key="//4="),
        Message(b"lookalike", key="hex:fffe"),
        Message(b"integer", key=b"\0\0\0\7"),
    ]
    send(service, "binary", batch, partitions=2)
    rows = visit(page, service, "binary")
    row = page.locator(".messages li").filter(has_text="fe ca fe")
    row.locator("summary").click()
    expect(row.locator("dd")).to_contain_text(["hex:fffe", "trace = hex:ff01city = Köln"])
    expect(page.locator("summary .binary")).to_have_count(2)
    for label, typed in (("Key", "hex:FF fe"), ("Payload contains", "hex:cafe")):
        visit(page, service, "binary")
        search(page, label, typed)
        expect(rows).to_have_text(["hex:fe ca fe"])
        page.goto("about:blank")
    for payload in ("lookalike", "integer"):
        visit(page, service, "binary")
        page.locator("summary").filter(has_text=payload).click()
        page.get_by_role("link", name="Find this key").click()
        expect(rows).to_have_text([payload])
    page.get_by_label("Key", exact=True).fill("hex:f")
    assert not page.get_by_label("Key", exact=True).evaluate("input => input.validity.valid")


def test_spelling_is_kept_and_what_could_deceive_is_shown(page: Page, service: Serving) -> None:
    kept = [
        "👨\u200d👩\u200d👧 👩🏽\u200d💻 🏳\ufe0f\u200d🌈 ❤\ufe0f 1\ufe0f\u20e3",
        "🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
        "می\u200cخواهم",  # noqa: RUF001  Persian
        "क्\u200dष",
    ]
    shown = {
        "ad\u200dmin ad\u200cmin": "ad⟨U+200D⟩min ad⟨U+200C⟩min",
        "می\u200c\u200cخ": "می⟨U+200C⟩⟨U+200C⟩خ",
        "a\u00adb\u3164\ufeff\ufe0f": "a⟨U+00AD⟩b⟨U+3164⟩⟨U+FEFF⟩⟨U+FE0F⟩",
        "🏴\U000e0068\U000e007f\u202e": "🏴⟨U+E0068⟩⟨U+E007F⟩⟨U+202E⟩",
    }
    send(service, "scripts", [text.encode() for text in (*kept, *shown)])
    rows = visit(page, service, "scripts")
    assert rows.all_text_contents()[::-1] == [*kept, *shown.values()]


def test_keys_types_and_old_times_can_be_read_in_full(page: Page, service: Serving) -> None:
    key, kind = "0b0e7a52-6c5d-4f0e-9d53-0d6f3c1f6a11", "com.example.OrderShipped"
    send(service, "wide", [Message(b"usual", key=key, type=kind)])
    page.clock.set_system_time(datetime.now(UTC) + timedelta(days=2))
    visit(page, service, "wide")
    cut = "all => all.filter(one => one.scrollWidth > one.clientWidth).map(one => one.innerText)"
    assert page.locator(".row > span").evaluate_all(cut) == []
    send(service, "wide", [Message(b"long", key=key * 9, type=kind * 4)])
    page.reload()
    page.locator("summary").filter(has_text="long").click()
    fields = page.locator(".whole dd")
    expect(fields).to_contain_text([key * 9, kind * 4, re.compile(r"\d{4}-\d\d-\d\d \d\d:")])
    for width in (1280, 360):
        page.set_viewport_size({"width": width, "height": 800})
        assert fields.evaluate_all(cut) == []
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_search_ends_on_its_last_matches_and_can_go_back(
    page: Page, service: Serving, partitions: int
) -> None:
    name, texts = f"five{partitions}", [f"match {number}" for number in range(500)]
    send(service, name, [*map(str.encode, texts), b"other"], partitions=partitions)
    rows = visit(page, service, name)
    search(page, "Payload contains", "match")
    for first in range(0, 400, 100):
        expect(rows).to_have_text(texts[first : first + 100])
        button(page, "Newer").click()
    expect(page.get_by_role("status")).to_contain_text("Reached the end")
    expect(page.get_by_role("status")).to_contain_text("matches 401 to 500")
    expect(rows).to_have_text(texts[400:])
    expect(button(page, "Newer")).to_have_count(0)
    button(page, "Older").click()
    expect(rows).to_have_text(texts[300:400])


def test_a_search_since_a_time_goes_by_time_and_has_a_link(page: Page, service: Serving) -> None:
    texts = [f"event {number}" for number in range(360)]
    batches = [[text.encode() for text in texts[at : at + 40]] for at in range(0, 360, 40)]
    send(service, "timed", *batches, partitions=3)
    rows = visit(page, service, "timed")
    search(page, "From", "1h")
    for first in range(0, 300, 100):
        expect(rows).to_have_text(texts[first : first + 100])
        button(page, "Newer").click()
    expect(rows).to_have_text(texts[300:])
    search(page, "Payload contains", "t 35")
    expect(page).to_have_url(re.compile(r"#/channels/timed\?from=1h&text=t\+35$"))
    page.reload()
    expect(rows).to_have_text([texts[35], *texts[350:]])
    expect(page.get_by_label("Payload contains")).to_have_value("t 35")
    page.go_back()
    expect(rows).to_have_text(texts[300:])
    expect(page.get_by_label("Payload contains")).to_have_value("")


def test_the_overview_is_not_calm_while_the_member_is_frozen(page: Page, service: Serving) -> None:
    page.goto(f"http://{service.http}/")
    calm = page.get_by_text("Nothing needs your attention")
    expect(calm).to_be_visible()
    with frozen(service):
        wait_for_alert(page, page.locator("main"), "has not responded")
        expect(calm).to_have_count(0)
    expect(calm).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)


def test_live_notices_a_frozen_member_and_recovers(page: Page, service: Serving) -> None:
    send(service, "cold")
    rows = visit(page, service, "cold")
    go_live(page, service, "cold")
    with frozen(service):
        wait_for_alert(page, page.get_by_role("region", name="Messages"), "reconnecting")
        expect(page.locator(".live")).to_contain_text("Not connected")
    expect(page.get_by_role("alert")).to_have_count(0)
    send(service, "cold", [b"thawed"])
    expect(rows.first).to_have_text("thawed")


def test_a_search_that_timed_out_continues_by_itself(page: Page, service: Serving) -> None:
    send(service, "patient", [b"needle", b"hay"])
    rows = visit(page, service, "patient")
    with frozen(service):
        search(page, "Payload contains", "needle")
        wait_for_alert(page, page.get_by_role("region", name="Messages"), "responded for 35 s")
    expect(rows).to_have_text(["needle"])
    expect(page.get_by_role("alert")).to_have_count(0)


def test_a_message_without_an_answer_has_an_unknown_outcome_and_is_not_repeated(
    page: Page, service: Serving
) -> None:
    posts: list[str] = []
    page.on("request", lambda request: posts.append(request.method))
    send(service, "unsure")
    visit(page, service, "unsure")
    write(page, "maybe")
    with frozen(service):
        button(page, "Send").click()
        wait_for_alert(page, page.get_by_role("dialog"), "outcome is unknown")
    expect(page.get_by_role("alert")).to_have_count(1)
    expect(button(page, "Send")).to_be_disabled()
    assert posts.count("POST") == 1
    assert stored(service, "unsure") in ([], [b"maybe"])


def test_going_back_closes_a_dialog(page: Page, service: Serving) -> None:
    send(service, "left")
    page.goto(f"http://{service.http}/#/channels")
    page.get_by_role("link", name="left", exact=True).click()
    expect(page.locator("h1")).to_have_text("left")
    button(page, "Delete channel left").click()
    expect(page.get_by_role("dialog")).to_be_visible()
    page.go_back()
    expect(page.locator("h1")).to_have_text("Channels")
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_a_dialog_says_that_it_waits_for_a_frozen_member(page: Page, service: Serving) -> None:
    send(service, "awaited")
    visit(page, service, "awaited")
    write(page, "late")
    dialog = page.get_by_role("dialog")
    with frozen(service):
        button(page, "Send").click()
        page.clock.fast_forward(9_000)
        expect(dialog.get_by_role("alert")).to_contain_text("has not responded for 8 s")
        expect(button(page, "Sending …")).to_be_disabled()
    expect(dialog).to_contain_text("Sent to partition 0")
    expect(dialog.get_by_role("alert")).to_have_count(0)


def test_bytes_are_sent_as_they_are_typed_in_a_search(page: Page, service: Serving) -> None:
    send(service, "typed")
    visit(page, service, "typed")
    write(page, "hex:fe 01")
    page.get_by_label("Message key").fill("hex:00ff")
    button(page, "Send").click()
    expect(page.get_by_role("dialog")).to_contain_text("Sent to partition 0")
    route = f"http://{service.http}/api/v1/channels/typed/messages"
    (message,) = page.request.get(route).json()["messages"]
    assert (message.get("key_base64"), message.get("payload_base64")) == ("AP8=", "/gE=")
    for body in (
        {},
        {"payload": "", "payload_base64": ""},
        {"payload": "", "key": "", "key_base64": ""},
    ):
        assert page.request.post(route, data=json.dumps(body), headers=JSON).status == 400
