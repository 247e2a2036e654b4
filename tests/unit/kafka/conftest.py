from __future__ import annotations

import pytest
from tests.unit.kafka.memory_log import MemoryLog

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.keyring import Keyring
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.coordinator import GroupCoordinator
from woodpecker.kafka.server import KafkaServer, Listener
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access.grants import Rules


@pytest.fixture
def log():
    return MemoryLog()


@pytest.fixture
def rules():
    """Who may do what: by default everybody may do everything."""
    return Rules()


@pytest.fixture
def authorizer(rules):
    return Authorizer(Keyring(), SystemRuntime(), rules)


@pytest.fixture
async def address(log, authorizer):
    """Of a Kafka server on a log in memory."""
    runtime = SystemRuntime()
    server = KafkaServer(runtime)
    (bound,) = await server.listen([Listener(host="127.0.0.1", port=0)])
    log.address = (bound.host, bound.port)
    coordinator = GroupCoordinator(runtime, log, BrokerSettings(first_wait_ms=0))
    coordinator.start()
    await server.serve(
        RequestContext(
            session=KafkaConnectionState(listener="", host=""),
            runtime=runtime,
            topics=log,
            partitions=log,
            groups=log,
            coordinator=coordinator,
            brokers=log,
            authorizer=authorizer,
        )
    )
    yield f"{bound.host}:{bound.port}"
    await server.close()
    await coordinator.close()


@pytest.fixture
async def broker(address):
    """Somebody well-behaved."""
    host, port = address.rsplit(":", 1)
    async with KafkaClient(host, int(port)) as client:
        yield client
