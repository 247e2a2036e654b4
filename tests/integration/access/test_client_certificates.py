"""With ``--tls-ca``, each port says or enforces whether clients need a certificate."""

import asyncio
import json
from dataclasses import replace

import pytest
from tests.integration.streaming_kit import up
from tests.kit.servers.certificates import make_certificates
from tests.unit.cli.kit import Cli

from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import client_context, why_refused
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.topics_api import MetadataRequest

SETTING = "--kafka-client-certificates"


@pytest.fixture
def lee(tmp_path, monkeypatch):
    """The certificate of a client called lee, which commands use too."""
    files = make_certificates(tmp_path, client="lee")
    monkeypatch.setenv("WOODPECKER_TLS_CA", str(files.ca_file))
    monkeypatch.setenv("WOODPECKER_TLS_CERT", str(files.client_certificate_file))
    monkeypatch.setenv("WOODPECKER_TLS_KEY", str(files.client_key_file))
    return Access(
        tls_ca=files.ca_file, tls_cert=files.client_certificate_file, tls_key=files.client_key_file
    )


@pytest.fixture
def service(tmp_path, lee):
    found = up(tmp_path)
    found.argv += ["--kafka", "127.0.0.1:0", "--tls-ca", str(lee.tls_ca)]
    found.argv += ["--tls-cert", str(tmp_path / "server.pem")]
    found.argv += ["--tls-key", str(tmp_path / "server.key")]
    yield found
    found.cleanup()


@pytest.fixture
def cli(tmp_path):
    async def run(*words):
        done = await asyncio.to_thread(Cli(str(tmp_path / "store")), *words)
        assert done.exit_code == 0, done.output
        return done.stdout

    return run


async def topics(address, access):
    host, port = address.split(":")
    async with KafkaClient(host, int(port), tls=client_context(access)) as broker:
        return [topic.name for topic in (await broker.ask(MetadataRequest())).topics]


async def test_a_kafka_port_that_asks_for_nothing_keeps_working_with_warnings(service, lee, cli):
    address = (await service.start())["kafka"]
    stranger = replace(lee, tls_cert=None, tls_key=None)
    assert await topics(address, stranger) == []
    assert SETTING in service.log
    # Right after the start, status may also report channels that are still opening.
    needs = json.loads(await cli("status", "--output", "json"))["needs"]
    (need,) = [one for one in needs if address in one["text"]]
    assert SETTING in need["command"]
    assert need in json.loads(await service.page("/api/v1/overview"))["needs"]
    assert f"{need['text']}  {need['command']}" in await cli("doctor")
    host, port = service.address.split(":")
    assert "--client-certificates off" in await why_refused(host, int(port), stranger)


async def test_with_the_setting_a_certificate_is_needed_and_names_the_user(service, lee, cli):
    service.argv += [SETTING, "on"]
    address = (await service.start())["kafka"]
    await cli("channel", "create", "orders", "salaries")
    with pytest.raises(Unavailable):
        await topics(address, replace(lee, tls_cert=None, tls_key=None))
    assert await topics(address, lee) == ["orders", "salaries"]
    assert SETTING not in service.log + await cli("status")
    await cli("user", "add", "lee", "--certificate", "lee", "--read", "orders")
    async with asyncio.timeout(30):
        while True:
            # Connections without a login are closed when the first user takes effect.
            found = await asyncio.gather(topics(address, lee), return_exceptions=True)
            if found == [["orders"]]:
                break
            await asyncio.sleep(0.1)


def test_the_setting_needs_an_authority(tmp_path):
    assert "give --tls-ca" in Cli(str(tmp_path / "store")).fails(3, "up", SETTING, "on")
