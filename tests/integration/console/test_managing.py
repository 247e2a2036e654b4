"""Operators and readers finish their jobs in the console, in Chromium on a service with users."""

import asyncio
import shlex
from contextlib import AsyncExitStack, contextmanager

import pytest
from playwright.sync_api import expect
from tests.integration.access.access_kit import TOPIC, Secured
from tests.integration.console.browser_kit import chromium, done, watched
from tests.integration.monitoring.test_replica_alerts import Tally
from tests.integration.streaming_kit import payloads, up
from tests.unit.cli.kit import Cli

GRANTS = {
    "admin": [(right, "*") for right in ("read", "write", "manage", "operate")],
    "manager": [("manage", "pay.*")],
    "reader": [("read", "pay.*")],
}
LONG = "pay." + "a-very-long-name." * 8 + "end"


@pytest.fixture(scope="module")
def browser():
    with chromium() as found:
        yield found


@pytest.fixture(scope="module")
def service(browser, tmp_path_factory):
    found = Secured(tmp_path_factory.mktemp("managed"))
    try:
        done(lambda: found.start(GRANTS))
        yield found
    finally:
        found.process.cleanup()


@contextmanager
def visiting(browser, service, user, path=""):
    """A page on which the user has pasted the line that ``user add`` prints."""
    with watched(browser) as page:
        page.goto(f"http://{service.process.http}/#/{path}")
        page.get_by_label("Key or password").fill(service.keys[user])
        page.keyboard.press("Enter")
        expect(page.get_by_role("button", name="Log out")).to_be_visible()
        yield page


def result_of(work):
    found = []

    async def keep():
        found.append(await work())

    done(keep)
    return found[0]


def with_client(service, work):
    async def run():
        async with service.client() as client:
            return await work(client)

    return result_of(run)


def create(service, name, messages=0, subscription="", **options):
    async def work(client):
        channel = await client.create_channel(name, **options)
        if subscription:
            async with channel.subscribe(subscription):
                pass
        async with channel.producer() as producer:
            await producer.send_many([b"0123456789"] * messages)
        return channel.vcid

    return with_client(service, work)


def opened(service, name):
    return with_client(service, lambda client: client.open_channel(name))


def post(service, user, path):
    return result_of(lambda: service.http(user, path, "POST"))


def click(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def test_a_manager_creates_a_channel_changes_its_retention_and_deletes_it(browser, service):
    with visiting(browser, service, "manager") as page:
        dialog, row = page.get_by_role("dialog"), page.get_by_role("row", name="pay.new")
        click(page, "Create a channel")
        for label, text in (("Name", "pay.new"), ("Partitions", "3"), ("Maximum age", "7d")):
            dialog.get_by_label(label, exact=True).fill(text)
        click(dialog, "Preview")
        expect(dialog).to_contain_text("create pay.new --partitions 3 --retention-age-s 7d")
        dialog.get_by_role("button", name="Create", exact=True).dblclick()
        expect(dialog).to_contain_text("pay.new is ready, with 3 partitions")
        click(dialog, "Done")
        expect(row).to_contain_text("at least 7 d")
        expect(row.get_by_role("link")).to_have_count(0)  # this user may not read it

        click(row, "Change retention of pay.new")
        expect(dialog.get_by_label("Maximum age")).to_have_value("7d")
        dialog.get_by_label("Maximum age").fill("")
        click(dialog, "Preview")
        expect(dialog).to_contain_text("will remove no messages")
        click(dialog, "Change")
        click(dialog, "Done")
        expect(row).to_contain_text("forever")

        click(row, "Delete channel pay.new")
        expect(dialog.get_by_role("button", name="Delete", exact=True)).to_be_disabled()
        dialog.get_by_label("to confirm").fill("pay.new")
        click(dialog, "Delete")
        expect(row).to_have_count(0)
        expect(dialog).to_contain_text("deleted channel pay.new")
    trail = result_of(lambda: service.audit("delete channel in the console"))
    own = [line for line in trail if "manager" in line and "pay.new" in line]
    for line, act in zip(
        own, ("create channel", "change retention", "delete channel"), strict=True
    ):
        assert act in line


def test_a_shorter_retention_shows_what_it_removes_and_who_holds_it(browser, service):
    create(service, "pay.old", 20, subscription="mail")
    with visiting(browser, service, "admin", "channels/pay.old") as page:
        dialog = page.get_by_role("dialog")
        click(page, "Change retention of pay.old")
        dialog.get_by_label("Maximum age").fill("soon")
        click(dialog, "Preview")
        expect(dialog.get_by_role("alert")).to_contain_text("such as 90s, 1h30m or 7d")
        while (
            " 20 messages"
            not in post(service, "admin", "/channels/pay.old/retention?age=1")[1]["effect"]
        ):
            page.wait_for_timeout(200)
        dialog.get_by_label("Maximum age").fill("1s")
        dialog.get_by_label("Maximum size").fill("1MiB")
        click(dialog, "Preview")
        expect(dialog).to_contain_text("remove up to 20 messages (200 B) now")
        expect(dialog).to_contain_text("needed by 1 consumer (mail)")
        expect(dialog).to_contain_text("beyond 1.0 MiB")
        dialog.get_by_label("to confirm").press("Enter")
        expect(dialog.get_by_role("button", name="Change", exact=True)).to_be_disabled()
        assert opened(service, "pay.old").retention_age_s is None
        dialog.get_by_label("to confirm").fill("pay.old")
        click(dialog, "Change")
        click(dialog, "Done")
        expect(page.locator(".facts")).to_contain_text("at least 1 s, up to 1 MiB per partition")


@pytest.mark.parametrize("what", ["Delete channel", "Change retention of"])
def test_a_confirmation_never_reaches_a_successor_with_the_same_name(browser, service, what):
    name = service.fresh("pay.twice")
    create(service, name, 2, subscription="mail")
    with visiting(browser, service, "admin", f"channels/{name}") as page:
        dialog = page.get_by_role("dialog")
        click(page, f"{what} {name}")
        if what == "Delete channel":
            expect(dialog).to_contain_text("2 messages (20 B) and 1 subscription (mail)")
        else:
            dialog.get_by_label("Maximum age").fill("1s")
            click(dialog, "Preview")
        dialog.get_by_label("to confirm").fill(name)
        words = shlex.split(dialog.locator("code").inner_text())[1:]
        with_client(service, lambda client: client.delete_channel(name))
        create(service, name, 5)
        page.keyboard.press("Enter")
        expect(dialog.get_by_role("alert")).to_contain_text("not what the preview showed")
    # The coordinator refuses it too, so there is no moment between the check and the change.
    refused = result_of(lambda: service.cli(*words, "--yes"))
    assert "deleted and created again; nothing was changed" in refused.stderr

    async def state(client):
        channel = await client.open_channel(name)
        return channel.retention_age_s, len(await payloads(channel))

    assert with_client(service, state) == (None, 5)


def test_a_harmless_preview_is_outdated_once_the_old_limit_is_raised(service):
    create(service, "pay.raised", retention_age_s=60)
    path = "/channels/pay.raised/retention?age=1h"
    preview = post(service, "manager", path)[1]
    assert preview["asks_for"] == ""
    with_client(service, lambda client: client.alter_channel("pay.raised", retention_age_s=0))
    assert post(service, "manager", f"{path}&confirm={preview['confirm']}")[0] == 400
    assert post(service, "manager", path)[1]["asks_for"] == "pay.raised"


def test_the_guards_of_the_commands_apply(service):
    number = create(service, "pay.kept", protected=True, compact=True, partitions=2)
    for path, reason in (
        ("pay.kept/delete", "is protected"),
        (f"pay.kept/delete?confirm={number}", "is protected"),
        ("pay.kept:1/delete", "is a partition of 'pay.kept'"),
        ("pay.kept:0/retention?age=1d", "is a partition of 'pay.kept'"),
        ("pay.kept/retention?age=-1", "whole number of seconds"),
        ("pay.kept/retention", "nothing to change"),
        ("pay.kept/create", "already exists"),
        ("--help/create", "beginning with a letter"),
    ):
        status, found = post(service, "admin", f"/channels/{path}")
        assert status in (400, 409) and reason in found["error"]["message"], (path, found)
    for limit in ("age=1d", "size=1GB"):
        _, preview = post(service, "admin", f"/channels/pay.kept/retention?{limit}")
        assert "--compact" in preview["command"].split()
        assert preview["asks_for"] == "pay.kept"


def test_a_stopped_replica_is_shown_and_a_deletion_names_its_snapshots(browser, service):
    async def save(client):
        channel = await client.create_channel("pay.db")
        async with AsyncExitStack() as stack, channel.producer() as producer:
            replica = await Tally().open(stack, channel, "search")
            await producer.send(b"row")
            await replica.catch_up()
            await replica.snapshot()

    with_client(service, save)
    with visiting(browser, service, "admin", "channels/pay.db/replicas") as page:
        expect(page.get_by_label("Snapshots of search")).to_contain_text("100 B")
        expect(page.locator(".replicas")).to_contain_text("No node")
        click(page, "Delete channel pay.db")
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("1 snapshot of 1 replica (search)")
        dialog.get_by_label("to confirm").fill("pay.db")
        click(dialog, "Delete")
        click(dialog, "Done")
        expect(page.locator("h1")).to_have_text("Channels")


def test_a_reader_lands_on_the_channels_and_is_offered_commands_instead(browser, service):
    async def queue(client):
        async with (await client.open_channel(TOPIC)).subscribe("theirs", shared=True) as jobs:
            for _ in range(3):
                await jobs.ack(await anext(jobs))
        return (await client.open_channel(TOPIC)).vcid

    number = with_client(service, queue)
    with visiting(browser, service, "reader") as page:
        dialog = page.get_by_role("dialog")
        expect(page.locator("h1")).to_have_text("Channels")
        expect(page.locator("header nav a")).to_have_text(["Channels", "Groups", "Transactions"])
        page.get_by_role("link", name=TOPIC).click()
        expect(page.locator(".messages li")).to_have_count(3)
        expect(page.get_by_role("button", name="Send a message")).to_have_count(0)
        page.get_by_role("link", name="Consumers").click()
        click(page, "Reset subscription theirs")
        dialog.get_by_label("New position").fill("-5m")
        click(dialog, "Preview")
        expect(dialog.locator("code")).to_have_text(
            f"woodpecker subscription reset --if-number {number} -- {TOPIC} theirs -5m"
        )
        expect(dialog.locator(".pages button")).to_have_text(["Close"])
        click(dialog, "Close")
        click(page, f"Delete channel {TOPIC}")
        expect(dialog).to_contain_text(f"woodpecker channel delete {TOPIC} --if-number {number}")
        expect(dialog).to_contain_text("You cannot make it here")
        expect(dialog.locator(".pages button")).to_have_text(["Close"])
    for path in (
        f"delete?confirm={number}",
        f"subscriptions/theirs/reset?to=earliest&confirm={number}",
    ):
        assert post(service, "reader", f"/channels/{TOPIC}/{path}")[0] == 403

    async def waiting(client):
        return (await (await client.open_channel(TOPIC)).describe_queue("theirs")).waiting

    assert with_client(service, waiting) == 0


def test_a_key_pasted_as_the_user_logs_in_and_its_token_ends_with_the_logout(browser, service):
    with watched(browser) as page:
        page.goto(f"http://{service.process.http}/")
        page.get_by_label("User").fill(f" {service.keys['reader']} ")
        page.keyboard.press("Enter")
        expect(page.locator("h1")).to_have_text("Channels")
        (token,) = page.evaluate("Object.values(localStorage)")
        url = f"http://{service.process.http}/api/v1/channels/{TOPIC}/messages"
        headers = {"Authorization": f"Bearer {token}"}
        assert page.request.get(url, headers=headers).status == 200
        click(page, "Log out")
        expect(page.locator("h1")).to_have_text("Log in")
        assert page.request.get(url, headers=headers).status == 401


def test_an_empty_read_only_service_shows_first_steps_and_commands_that_work(browser, tmp_path):
    own, cli = up(tmp_path), Cli(str(tmp_path / "store"))
    try:
        done(own.start)
        with watched(browser) as page:
            dialog = page.get_by_role("dialog")
            page.goto(f"http://{own.http}/")
            click(page.get_by_role("region", name="First steps"), "Create a channel")
            dialog.get_by_label("Name").fill("a~b")
            dialog.get_by_label("Maximum age").fill("1h 30m")
            click(dialog, "Preview")
            expect(dialog).to_contain_text("start the service with --console write")
            expect(dialog.locator(".pages button")).to_have_text(["Close"])
            words = shlex.split(dialog.locator("code").inner_text())[1:]
            route = f"http://{own.http}/api/v1/channels/a~b"
            assert page.request.post(f"{route}/create?confirm=a~b").status == 409
            result_of(lambda: asyncio.to_thread(cli.ok, *words))
            assert page.request.get(route).json()["channel"]["retention_age_s"] == 5400
            words = shlex.split(page.request.post(f"{route}/delete").json()["command"])[1:]
            assert "add --yes" in result_of(lambda: asyncio.to_thread(cli, *words)).stderr
            assert page.request.get(route).ok
    finally:
        own.cleanup()


def test_dead_letters_are_shown_until_a_redrive_has_sent_them_back(browser, service):
    async def reject(client):
        await client.create_channel("pay.failed")
        channel = await client.create_channel("pay.jobs", partitions=2)
        async with channel.partition(1).producer() as producer:
            await producer.send_many([b"job"] * 2)
        async with channel.subscribe("pdf", shared=True, dead_letters="pay.failed") as jobs:
            for _ in range(2):
                await jobs.reject(await anext(jobs))

    with_client(service, reject)
    with visiting(browser, service, "admin") as page:
        notice = page.get_by_role("listitem").filter(has_text="Queue pdf of pay.jobs has 2 dead")
        words = shlex.split(notice.locator("code").inner_text())[1:]
        page.goto(f"http://{service.process.http}/#/channels/pay.jobs/subscriptions")
        cells = page.get_by_role("row", name="pdf").get_by_role("cell")
        expect(cells.nth(4)).to_have_text("2")
        expect(page.locator(".command")).to_contain_text("redrive pay.jobs pdf")
        assert result_of(lambda: service.cli(*words)).exit_code == 0
        expect(cells.nth(4)).to_have_text("0")
        expect(cells.nth(5)).to_have_text("2")
        expect(page.locator(".command")).to_have_count(0)
        page.get_by_role("link", name="Overview").click()
        expect(page.get_by_role("heading", name="Service")).to_be_visible()
        expect(page.get_by_text("dead letter")).to_have_count(0)


def test_a_dialog_outlives_a_new_column_and_refuses_a_future_time_in_the_preview(browser, service):
    create(service, "pay.quiet", subscription="mail")

    async def send(client):
        async with (await client.open_channel("pay.quiet")).producer() as producer:
            await producer.send(b"unread")

    with visiting(browser, service, "admin", "channels/pay.quiet/subscriptions") as page:
        dialog = page.get_by_role("dialog")
        click(page, "Reset subscription mail")
        dialog.get_by_label("New position").fill("2999-01-01T00:00Z")
        with_client(service, send)
        expect(page.locator("th", has_text="Oldest unread")).to_be_attached()
        click(dialog, "Preview")
        expect(dialog.get_by_role("alert")).to_contain_text(
            "2999-01-01T00:00:00+00:00 is in the future"
        )
        expect(dialog).not_to_contain_text("datetime")


def test_an_address_with_a_stray_percent_sign_says_what_is_wrong(browser, service):
    with visiting(browser, service, "admin", "channels/100%") as page:
        expect(page.locator("h1")).to_have_text("100%")
        expect(page.get_by_role("alert").first).to_contain_text("'100%'")


def test_the_page_of_a_partition_labels_its_messages_with_its_number(browser, service):
    async def send(client):
        channel = await client.create_channel("pay.events", partitions=2)
        async with channel.partition(1).producer() as producer:
            await producer.send(b"second")

    with_client(service, send)
    with visiting(browser, service, "reader", "channels/pay.events:1") as page:
        expect(page.locator(".messages summary > span").first).to_have_text("1")
        expect(page.locator("h1")).to_have_text("pay.events")
        expect(page.get_by_label("Partition", exact=True)).to_have_value("1")


def test_the_settings_show_only_the_users_own_attributes(browser, service):
    create(service, "pay.set", compact=True, protected=True, attributes={"kafka-team": "data"})
    with visiting(browser, service, "reader", "channels/pay.set/settings") as page:
        expect(page.get_by_label("Settings", exact=True).locator("dt")).to_have_text(["kafka-team"])


def test_a_long_name_fits_a_phone_on_its_page_and_in_its_dialogs(browser, service):
    create(service, LONG, 1, subscription=LONG)
    with visiting(browser, service, "admin", f"channels/{LONG}/subscriptions") as page:
        expect(page.get_by_role("button", name="Reset subscription")).to_be_in_viewport(ratio=1)
        page.set_viewport_size({"width": 360, "height": 740})
        for link in ("Doctor", "Settings"):
            expect(page.get_by_role("link", name=link)).to_be_in_viewport(ratio=1)
        click(page, f"Delete channel {LONG}")
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_label("to confirm")).to_be_visible()
        assert dialog.evaluate("one => one.scrollWidth <= one.clientWidth")
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
