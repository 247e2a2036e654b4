"""A service on real time and a real socket. Other tests use virtual time (``service_kit.py``)."""

from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import Service

from woodpecker.app import client
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.keyring import Keyring
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.server import Listener
from woodpecker.streaming import Standalone
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access.grants import Rules


@pytest.fixture
def rules():
    """Who may do what: by default everybody may do everything."""
    return Rules()


@pytest.fixture
def authorizer(rules):
    return Authorizer(Keyring(), SystemRuntime(), rules)


@pytest.fixture
async def listening(authorizer):
    """A service in memory whose Kafka server listens on loopback."""
    async with (
        client.connect("memory://", background=False) as store,
        Standalone(store) as inner,
        inner.connect() as native,
        AsyncExitStack() as parts,
    ):
        service = Service(store, inner, native, parts, BrokerSettings(first_wait_ms=0))
        (bound,) = await service.server.listen([Listener(host="127.0.0.1", port=0)])
        service.address = (bound.host, bound.port)
        service.context = replace(service.context, authorizer=authorizer)
        await service.server.serve(service.context)
        await service.until_served()
        yield service


@pytest.fixture
def address(listening):
    return "{}:{}".format(*listening.address)


@pytest.fixture
async def broker(listening):
    """Somebody well-behaved."""
    async with KafkaClient(*listening.address) as found:
        yield found
