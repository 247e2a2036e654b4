"""The console in Chromium behind a real nginx, configured as docs/reference/console.md says."""

import asyncio
import json
import shlex
import shutil
import socket
import subprocess
import time
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect
from tests.docs import pages
from tests.integration.access.access_kit import TOPIC, Secured
from tests.integration.console.browser_kit import chromium, done, watched
from tests.integration.console.console_kit import ask
from tests.kit.servers.certificates import make_certificates
from tests.processes import clean_env, spawn

from woodpecker.testing.servers.process import free_port

PAGE = "docs/reference/console.md"
WAIT_MS = 40_000
TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    found = Secured(tmp_path_factory.mktemp("proxied"))
    (command,) = pages.blocks(PAGE, "sh", section="Behind a reverse proxy")
    found.process.argv += shlex.split(command)[-2:]
    grants = {"ann": [("read", "*"), ("write", "*"), ("operate", "*")]}
    try:
        done(lambda: found.start(grants))
        yield found
    finally:
        found.process.cleanup()


@contextmanager
def nginx(directory, upstream, upstream_ca=None):
    program = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if program is None:
        pytest.skip("no nginx: apt-get install nginx")
    port, tls = free_port(), make_certificates(directory)
    (locations,) = pages.blocks(PAGE, "nginx")
    if upstream_ca:
        verify = f"proxy_ssl_verify on; proxy_ssl_trusted_certificate {upstream_ca};"
        locations = f"{verify} proxy_ssl_name localhost; {locations.replace('http://', 'https://')}"
    (directory / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid {directory}/pid; events {{}}
        http {{
            access_log off;
            {"".join(f"{name}_temp_path {directory}/{name};" for name in TEMPORARY)}
            server {{
                listen 127.0.0.1:{port} ssl;
                ssl_certificate {tls.server_certificate_file};
                ssl_certificate_key {tls.server_key_file};
                {locations.replace("127.0.0.1:7302", upstream)}
            }}
        }}""")
    command = [program, "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"]
    with spawn(command, stdout=None) as process:
        try:
            while process.poll() is None:
                with socket.socket() as probe:
                    if probe.connect_ex(("127.0.0.1", port)) == 0:
                        break
                time.sleep(0.02)
            yield port
        finally:
            process.kill()


@pytest.mark.slow
def test_login_sending_and_the_live_tail_work_under_a_prefix(service, tmp_path):
    with (
        nginx(tmp_path, service.process.http) as port,
        chromium(
            "--host-resolver-rules=MAP *.example.com 127.0.0.1", "--no-proxy-server"
        ) as browser,
        watched(browser, ignore_https_errors=True) as page,
    ):
        root = f"https://ops.example.com:{port}/woodpecker"
        page.goto(f"{root}#/channels/{TOPIC}")
        page.get_by_label("User").fill("ann")
        page.get_by_label("Key").fill(service.keys["ann"].rpartition(":")[2])
        page.keyboard.press("Enter")
        expect(page.locator(".messages li")).to_have_count(3, timeout=WAIT_MS)
        assert page.evaluate("document.querySelector('.brand img').naturalWidth") > 0

        with page.expect_response(lambda response: "/tail" in response.url):
            page.get_by_role("button", name="Live").click()
        page.get_by_role("button", name="Send a message").click()
        page.get_by_label("Message payload").fill("through the proxy")
        # The tail may begin just after a message, so keep sending until one arrives.
        for _ in range(10):
            page.get_by_role("button", name="Send", exact=True).click()
            expect(page.get_by_role("dialog")).to_contain_text("Sent to", timeout=WAIT_MS)
            page.wait_for_timeout(500)
            if page.locator(".messages").count():
                break
        expect(page.locator(".messages")).to_contain_text("through the proxy", timeout=WAIT_MS)

        (token,) = page.evaluate("Object.values(localStorage)")
        page.reload()
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_role("button", name="Log in")).to_be_visible(timeout=WAIT_MS)
        url, headers = (
            f"http://{service.process.http}/api/v1/channels",
            {"Authorization": f"Bearer {token}"},
        )
        assert page.request.get(url, headers=headers).status == 401

        for private in ("metrics", "status"):
            assert page.goto(f"{root}/{private}").status == 404
        assert page.goto(f"https://other.example.com:{port}/woodpecker/").status == 403


def test_the_manuals_curl_commands_succeed(service):
    async def create():
        async with service.client() as client:
            await client.create_channel("orders", partitions=2)

    done(create)
    (commands,) = pages.blocks(PAGE, "sh", section="JSON for scripts")
    for line in commands.replace("127.0.0.1:7302", service.process.http).splitlines():
        command = [*shlex.split(line), "--noproxy", "*", "-u", service.keys["ann"]]
        assert "error" not in json.loads(subprocess.check_output(command, env=clean_env()))


def test_a_message_from_the_console_counts_towards_the_quota(service):
    async def work():
        await service.cli("quota", "set", "limited", "--kept", "50KB")
        async with service.client() as client:
            await client.create_channel("limited")
        path, body = "/channels/limited/messages", {"payload": "x" * 60_000}
        async with asyncio.timeout(60):
            while (found := await service.http("ann", path, "POST", body))[0] == 200:
                await asyncio.sleep(0.2)
        assert found[0] == 429, found
        assert "quota of 'limited'" in found[1]["error"]["message"]

    done(work)


def test_an_allowed_name_does_not_admit_other_origins(service):
    headers = {"Host": "ops.example.com", "Origin": "https://other.example.com"}
    path = f"/api/v1/channels/{TOPIC}/messages"
    status, found, _ = asyncio.run(ask(service.process, path, method="POST", headers=headers))
    assert (status, found["error"]["code"]) == (403, "denied")
