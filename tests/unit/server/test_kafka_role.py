"""A process reports that it serves Kafka's clients only once it does."""

import asyncio
import logging

import pytest

from woodpecker.base.security.credentials import Access
from woodpecker.errors import Unavailable
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.kafka.server import KafkaServer, Listener
from woodpecker.server.roles.streaming_process import StreamingProcess
from woodpecker.server.roles.streaming_settings import KafkaSettings, ProcessSettings
from woodpecker.streaming.member import Roles


@pytest.fixture
async def process(tmp_path):
    settings = ProcessSettings(
        roles=Roles(coordinator=True, node="one"),
        listen="127.0.0.1:0",
        advertise=None,
        http=None,
        store=str(tmp_path / "store"),
        metadata=None,
        buffer=None,
        stream=None,
        access=Access(),
        kafka=KafkaSettings(listeners=(Listener(host="127.0.0.1", port=0),), access=Access()),
    )
    process = StreamingProcess(settings)
    yield process
    await process.close()


async def test_it_is_ready_once_the_other_brokers_name_it(process, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "woodpecker.kafka")
    listed = asyncio.Event()
    monkeypatch.setattr(BrokerList, "wait_until_listed", lambda *_: listed.wait())
    await process.start()
    assert "Kafka" in process.waits_for
    assert "clients are served" not in caplog.text
    listed.set()
    while process.waits_for:
        await asyncio.sleep(0.01)
    assert "clients are served" in caplog.text


async def test_it_ends_if_it_cannot_accept_clients(process, monkeypatch):
    started = asyncio.Event()

    async def fail(*_):
        await started.wait()
        raise OSError("no buffer space")

    monkeypatch.setattr(KafkaServer, "serve", fail)
    await process.start()
    started.set()
    with pytest.raises(Unavailable, match="no buffer space"):
        await process.run(asyncio.Event())
