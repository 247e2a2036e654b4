"""Real processes with ``--http-tls on``, watched by a real Prometheus and opened in Chromium."""

import asyncio
import base64
import hashlib
import json
import shutil
from contextlib import closing

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from playwright.sync_api import expect
from tests.combinations.day.clients.base import TIMEOUT_S, Login
from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.services import Service
from tests.combinations.day.stores import Location
from tests.integration.console.browser_kit import chromium, watched
from tests.integration.monitoring.test_prometheus import MONITORING, Prometheus, faster
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.member import MemberNode
from tests.processes import COMMAND, running

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.ports import free_port
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import client_context

WAIT_MS = TIMEOUT_S * 1000


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return make_certificates(tmp_path_factory.mktemp("tls"))


def flags_for(files):
    return (
        *("--tls-ca", str(files.ca_file)),
        *("--tls-cert", str(files.server_certificate_file)),
        *("--tls-key", str(files.server_key_file)),
        *("--http-tls", "on"),
    )


@pytest.fixture(scope="module")
def service(tmp_path_factory, files):
    """A member whose journal and second worker are processes of their own."""
    directory = tmp_path_factory.mktemp("member")
    location = Location(str(directory / "store"))
    location.create()
    member = MemberNode("member-1", directory, store=location.store)
    # Worker 2 listens on the next higher port.
    port = free_port(beside=1)
    member.argv += ["--workers", "2", "--port", str(port)]
    member.channels = f"127.0.0.1:{port}"
    with closing(Service(location, [member], flags_for(files))) as service:
        service.start()
        yield service
        service.stop()


@pytest.mark.slow
def test_a_member_gathers_the_pages_of_its_journal_and_its_workers(service):
    (member,) = service.servers
    status = json.loads(service.page(member, "/status"))
    assert (status["journal"]["ready"], status["workers"][0]["ready"]) == (True, True)
    metrics = service.page(member, "/metrics")
    assert b'worker="2"' in metrics
    assert b"woodpecker_logstore_ready" in metrics


@pytest.mark.parametrize(
    "command",
    ["logstore serve --node n --dir journal", "coordinator serve"],
    ids=lambda command: command.split()[0],
)
def test_a_separate_part_prints_a_link_that_works(command, files, tmp_path):
    argv = [*COMMAND, *command.split(), "--store", "store", *flags_for(files)]
    argv += ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
    with running(argv, cwd=tmp_path) as process:
        link = process.stdout.readline().decode().split(", ")[1].strip()
        assert link.startswith("https://")
        trust = client_context(Access(tls_ca=files.ca_file))
        with open_directly(f"{link}/healthz", timeout_s=TIMEOUT_S, tls=trust) as page:
            assert page.read() == b"ok\n"


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("prometheus"), reason="apt install prometheus")
async def test_prometheus_scrapes_with_the_shipped_file(service, files, tmp_path):
    prometheus = Prometheus(tmp_path)
    settings = faster((MONITORING / "prometheus-tls.yaml").read_text())
    (prometheus.files / "prometheus.yaml").write_text(settings)
    shutil.copy(files.ca_file, prometheus.files / "ca.pem")
    prometheus.watch(service.servers)
    try:
        await prometheus.start()
        await prometheus.until("sum(up)", {"": 1})
        await prometheus.until("sum(woodpecker_logstore_ready)", {"": 1})
        await prometheus.until('count(group by (worker) ({worker=~".+"}))', {"": 2})
    finally:
        await prometheus.kill()


def pin_of(certificate_file):
    """Return the hash by which Chromium can be told to accept this certificate and no other."""
    key = x509.load_pem_x509_certificate(certificate_file.read_bytes()).public_key()
    encoded = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return base64.b64encode(hashlib.sha256(encoded).digest()).decode()


@pytest.mark.slow
def test_a_user_logs_in_with_chromium_and_follows_a_channel(service, files):
    (member,) = service.servers
    grants = ("--read", "*", "--write", "*", "--manage", "*")
    key = CliClient(service, Login(tls=files)).json("user", "add", "ann", *grants)["credential"]

    async def create():
        settings = Login(tls=files, key=key).settings
        async with wp.streaming.connect(member.channels, timeout_s=TIMEOUT_S, **settings) as client:
            await client.create_channel("orders")

    asyncio.run(create())
    trust = f"--ignore-certificate-errors-spki-list={pin_of(files.server_certificate_file)}"
    with chromium(trust, "--no-proxy-server") as browser, watched(browser) as page:
        assert page.goto(f"https://{member.http}/#/channels/orders").security_details()
        page.get_by_label("User").fill("ann")
        page.get_by_label("Key").fill(key.rpartition(":")[2])
        page.keyboard.press("Enter")
        with page.expect_response(lambda response: "/tail" in response.url, timeout=WAIT_MS):
            page.get_by_role("button", name="Live").click(timeout=WAIT_MS)
        page.get_by_role("button", name="Send a message").click()
        page.get_by_label("Message payload").fill("over TLS")
        # The tail may begin just after a message, so keep sending until one arrives.
        for _ in range(10):
            page.get_by_role("button", name="Send", exact=True).click()
            expect(page.get_by_role("dialog")).to_contain_text("Sent to", timeout=WAIT_MS)
            page.wait_for_timeout(500)
            if page.locator(".messages").count():
                break
        expect(page.locator(".messages")).to_contain_text("over TLS", timeout=WAIT_MS)
        assert page.context.cookies() == []
    assert "Traceback" not in member.log_file.read_text()
