"""Idle consumers, new connections and producers' sessions count as the load of their logs."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import request

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.cluster.client_load import LogClients, client_load, with_clients
from woodpecker.streaming.core.cluster.traffic import LogTraffic, report
from woodpecker.streaming.requests.splits import Rebalance
from woodpecker.testing.virtual import on_virtual_time


def reported(reports=(), *, empty_us=0, connection_us=0, **logs):
    clients = {
        name: LogClients(**{"consumers": {}, "sessions": {}, "free_sessions": 1_000} | given)
        for name, given in logs.items()
    }
    load = client_load(clients, empty_us=empty_us, connection_us=connection_us)
    return {one.pchannel: one for one in with_clients(reports, load)}


def times_us(traffic):
    return dict(zip(traffic.vcids, traffic.request_us, strict=True))


def test_empty_answers_belong_to_the_partitions_for_which_consumers_wait():
    busy = report("a", {1: 700}, {1: 2})
    found = reported([busy], empty_us=4_000, a={"consumers": {1: 1}}, b={"consumers": {2: 9}}, c={})
    assert {name: times_us(one) for name, one in found.items()} == {
        "a": {1: 1_100},
        "b": {2: 9_000},
    }
    assert (found["a"].bytes_s, found["b"].bytes_s) == ((700,), (0,))


def test_only_the_sessions_that_must_be_recent_count():
    found = reported(a={"sessions": {1: 600, 2: 400}}, b={"sessions": {3: 4_500, 4: 500}})
    assert {name: times_us(one) for name, one in found.items()} == {"b": {3: 3_600, 4: 400}}


def test_new_connections_are_divided_like_the_other_requests():
    reports = [report("a", {1: 700}, {1: 6}), LogTraffic(pchannel="b", coordination_us=100)]
    found = reported(reports, connection_us=4_000)
    assert (times_us(found["a"]), found["b"].coordination_us) == ({1: 3_300}, 1_100)
    assert not reported(connection_us=4_000)


@pytest.mark.deep
@pytest.mark.parametrize("protocol", ["kafka", "native"])
@on_virtual_time
async def test_a_process_with_idle_consumers_looks_loaded_until_they_leave(protocol):
    async def cores():
        await asyncio.sleep(12)
        plan = await ask_coordinator(service.native._env, Rebalance(dry_run=True), "plan")
        return plan.processes[0].before_request_us / 1e6

    async def with_kafka():
        consumer = service.connect()
        while True:
            await consumer.ask(request([1], wait_ms=1_000))

    async def with_native():
        async with service.standalone.connect() as client:
            await anext((await client.open_channel("t")).consume("latest"))

    async with a_service() as service:
        await (client := service.connect()).create("t")
        await client.produce("t", batch(b"first"))
        assert await cores() == 0
        consume = with_kafka if protocol == "kafka" else with_native
        crowd = [asyncio.ensure_future(consume()) for _ in range(200)]
        assert 0.005 < await cores() < 0.05
        await cancel_and_wait(*crowd)
        await asyncio.sleep(10)
        assert await cores() == 0
