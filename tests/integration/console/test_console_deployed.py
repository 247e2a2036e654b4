"""The console as companies run it: on three members with TLS behind nginx, and with OAuth."""

import asyncio
import time
from pathlib import Path

import pytest
from playwright.sync_api import expect
from tests.integration.console.browser_kit import chromium, done, watched
from tests.integration.console.test_console_proxy import nginx
from tests.integration.console.test_managing import click, result_of
from tests.integration.streaming_kit import up
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.member import START_S, MemberNode
from tests.kit.servers.oidc import OidcServer, install_oidc_provider

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.errors import NotFound
from woodpecker.streaming.core.access.grants import Grant, Right

HOST = "ops.example.com"


@pytest.fixture(scope="module")
def browser():
    with chromium(f"--host-resolver-rules=MAP {HOST} 127.0.0.1", "--no-proxy-server") as found:
        yield found


async def add_user(store: Path, name: str, grants: list[Grant], *, with_key: bool = True):
    async with wp.connect(str(store)) as opened:
        return await access_of(opened).add_key(name, grants=grants, with_key=with_key)


def create_channel(page, name, partitions):
    dialog = page.get_by_role("dialog")
    click(page, "Create a channel")
    dialog.get_by_label("Name").fill(name)
    dialog.get_by_label("Partitions").fill(str(partitions))
    for button in ("Preview", "Create", "Done"):
        click(dialog, button)
    page.get_by_role("link", name=name).click()


@pytest.fixture
def cluster(browser, tmp_path):
    """The first member's console, the cluster's certificates, and the key of an administrator."""
    store, tls = tmp_path / "store", make_certificates(tmp_path / "certificates")
    key = result_of(lambda: add_user(store, "ann", [Grant(right=right) for right in Right]))
    members = [MemberNode(f"member-{number}", tmp_path, store=str(store)) for number in (1, 2, 3)]
    members[0].argv += ["--console", "write", "--console-hosts", HOST, "--http-tls", "on"]

    async def start():
        for one in members:
            one.argv += ["--tls-ca", str(tls.ca_file), "--tls-key", str(tls.server_key_file)]
            one.argv += ["--tls-cert", str(tls.server_certificate_file)]
            one.spawn()
        # The first one answers only over TLS, so the page will tell when it is ready.
        await asyncio.gather(*(one.wait_ready() for one in members[1:]))

    try:
        done(start)
        yield members[0].http, tls, key
    finally:
        for one in members:
            done(one.kill)


def test_a_channel_is_managed_on_three_members_with_tls_behind_nginx(browser, cluster, tmp_path):
    address, tls, key = cluster
    with (
        nginx(tmp_path, address, upstream_ca=tls.ca_file) as port,
        watched(browser, ignore_https_errors=True) as page,
    ):
        root, dialog = f"https://{HOST}:{port}/woodpecker/", page.get_by_role("dialog")
        deadline = time.monotonic() + START_S
        while page.goto(f"{root}api/v1/session").status != 401:
            assert time.monotonic() < deadline, page.content()
            page.wait_for_timeout(200)
        page.goto(f"{root}#/members")
        page.get_by_label("Key or password").fill(key)
        page.keyboard.press("Enter")
        expect(page.get_by_role("button", name="Drain member")).to_have_count(3)
        page.get_by_role("link", name="Channels").click()
        create_channel(page, "orders", 6)
        page.get_by_role("button", name="Send a message").click()
        page.get_by_label("Message payload").fill("through the proxy")
        click(dialog, "Send")
        expect(dialog).to_contain_text("Sent to")
        page.keyboard.press("Escape")
        expect(page.locator(".messages")).to_contain_text("through the proxy")
        click(page, "Delete channel orders")
        expect(dialog).to_contain_text("with 1 message (17 B)")
        dialog.get_by_label("to confirm").fill("orders")
        click(dialog, "Delete")
        click(dialog, "Done")
        expect(page.locator("main")).to_contain_text("There are no channels")


def test_an_oauth_token_logs_in_with_the_permissions_of_its_user(browser, tmp_path):
    try:
        library = result_of(install_oidc_provider)
    except NotFound as error:
        pytest.skip(str(error))
    issuer, server = OidcServer(tmp_path / "oidc", library, ["shop", "eve"]), up(tmp_path)
    server.argv += [*issuer.flags, "--console", "write"]

    async def start():
        grants = [Grant(right=right, names="shop.*") for right in (Right.READ, Right.MANAGE)]
        await add_user(tmp_path / "store", "shop", grants, with_key=False)
        await issuer.start()
        await server.start()

    try:
        done(start)
        with watched(browser) as page:
            page.goto(f"http://{server.http}/")
            page.get_by_label("Key or password").fill(issuer.token("eve"))
            page.keyboard.press("Enter")
            expect(page.get_by_role("alert")).to_contain_text("eve")
            page.get_by_label("Key or password").fill(token := issuer.token("shop"))
            page.keyboard.press("Enter")
            create_channel(page, "shop.orders", 1)
            expect(page.locator("h1")).to_have_text("shop.orders")
            assert token not in page.evaluate("Object.values(localStorage)")
            url = f"http://{server.http}/api/v1/channels/salaries/create?confirm=salaries"
            assert (
                page.request.post(url, headers={"Authorization": f"Bearer {token}"}).status == 403
            )
            click(page, "Log out")
            expect(page.locator("h1")).to_have_text("Log in")
    finally:
        server.cleanup()
        done(issuer.kill)
