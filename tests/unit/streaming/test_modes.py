"""A channel keeps the mode that it was created with [C291]."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import wraps

import pytest
from tests.kit.sim.stores import Stores
from tests.kit.sim.world import World
from tests.unit.kafka.service_kit import TOPIC, a_service, batch, service_on
from tests.unit.tools.backup.kit import back_up, read, send
from tests.unit.tools.mirror.kit import ALL, Pair

import woodpecker as wp
from woodpecker.kafka.topics.topic_settings import caveats_of, inactive_settings
from woodpecker.kafka.wire import topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.ids import Kind
from woodpecker.server.memory import pchannels_to_fit
from woodpecker.streaming import standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.core.channels.modes import MODE
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.metadata.homes import find_homes
from woodpecker.streaming.requests import CreateChannel
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.mirror.copier import Copier
from woodpecker.tools.mirror.plan import plan_topics


def simulated(test):
    """Run a test on the simulator's loop, which journals need."""

    async def without_a_thread(_executor, work, *args):
        return work(*args)

    @wraps(test)
    def run(*args, **kwargs):
        with simulated_loop() as loop:
            loop.run_in_executor = without_a_thread
            loop.run_until_complete(test(*args, **kwargs))

    return run


@asynccontextmanager
async def store_with_journals(count=3, seed=0):
    """The cluster's own mode is object."""
    stores = Stores(World(asyncio.get_running_loop(), seed), Kind.OBJECT)
    stores.fleet.start(count)
    await stores.fleet.wait_up()
    async with stores.connect(background=False) as store:
        yield store, stores.fleet
    await stores.fleet.end()


async def modes_of(store, channel):
    """The modes in which the logs of the channel's partitions write."""
    logs = {f"stream.{channel.partition(at).pchannel}" for at in range(channel.partitions)}
    return {(await store.environment.catalog.read(log)).open_segment.kind for log in logs}


def on_journals(fleet, payload):
    """The number of journals that have these bytes."""
    return sum(any(payload in data for data in one.disk.journal.values()) for one in fleet.nodes)


@simulated
async def test_only_the_topic_in_mode_quorum_reaches_the_journals():
    async with store_with_journals() as (store, fleet), service_on(store) as service:
        kafka = service.connect()
        for name, settings in (("q", {MODE: "quorum"}), ("o", {MODE: "object"}), ("plain", {})):
            assert not (await kafka.create(name, settings, partitions=2)).error_code
            await service.native.alter_channel(name, partitions=3)
            for index in range(3):
                payload = f"<{name} {index}>".encode()
                assert not (await kafka.produce(name, batch(payload), index)).error_code
                await asyncio.sleep(1)
                assert on_journals(fleet, payload) == (3 if name == "q" else 0)
                assert await service.values(name, index) == [payload]


@pytest.mark.deep
@pytest.mark.parametrize("own_log", [False, True])
@simulated
async def test_logs_are_shared_and_reused_only_within_a_mode(own_log):
    async with store_with_journals() as (store, _), service_on(store) as service:
        client, used = service.native, {}
        for mode in ("quorum", None, "object", "file", "quorum", None):
            await client.create_channel("t", mode=mode, partitions=2, own_log=own_log)
            channel = await client.alter_channel("t", partitions=3)
            assert (channel.mode, (await client.open_channel("t:2")).mode) == (mode, mode)
            assert await modes_of(store, channel) == {mode or "object"}
            logs = {channel.partition(at).pchannel for at in range(3)}
            assert used.setdefault(mode, logs) == logs
            assert len(logs) == (3 if own_log else 1)
            await client.delete_channel("t")
        records = await service.records.all(PCHANNELS)
        assert sum(map(len, used.values())) == len(set().union(*used.values()))
        homes = [records[f"p{at}"].record for at in range(await find_homes(service.records))]
        assert {record.mode for record in homes} == {""}


@on_virtual_time
async def test_no_request_changes_it():
    async with a_service() as service:
        kafka, client = service.connect(), service.native
        await kafka.create("t", {MODE: "Object"})
        await client.create_channel("plain")
        for name, value in (("t", "quorum"), ("t", None), ("plain", "object")):
            refused = await kafka.alter(name, {MODE: value})
            assert refused.error_code == Error.INVALID_CONFIG
            assert MODE in refused.error_message
            assert "when the topic is created" in refused.error_message
        for name, key in (("t", "kafka."), ("t", "kafka-active."), ("plain", "kafka.")):
            with pytest.raises(wp.InvalidRequest, match=MODE):
                await client.alter_channel(name, attributes={key + MODE: "quorum"})
        assert not (await kafka.alter("t", {MODE: "Object", "retention.ms": "5000"})).error_code
        replaced = topics_api.AlteredResource(resource_type=TOPIC, resource_name="t", configs=[])
        await kafka.ask(topics_api.AlterConfigsRequest(resources=[replaced]))
        assert await kafka.settings("t") == {MODE: "Object"}
        again = await client.create_channel("t", exist_ok=True, mode="quorum")
        assert again.mode == "object"
        stray = CreateChannel(name="stray", request="r", pchannel=again.pchannel)
        with pytest.raises(wp.InvalidRequest, match="only for channels in mode object"):
            await ask_coordinator(client.environment, stray, "create")


@on_virtual_time
async def test_a_mode_that_cannot_be_served_is_refused_and_leaves_nothing():
    async with a_service() as service:
        kafka = service.connect()
        for mode, advice in (("quorum", "--dir"), ("file", "--buffer"), ("fast", "object")):
            with pytest.raises(wp.InvalidRequest, match=advice):
                await service.native.create_channel("t", mode=mode)
            for validate_only in (True, False):
                refused = await kafka.create("t", {MODE: mode}, validate_only=validate_only)
                assert refused.error_code
                assert advice in refused.error_message
        assert await service.native.list_channels() == []
        assert list(await service.records.all(PCHANNELS)) == ["p0"]


@pytest.mark.deep
@simulated
async def test_drained_journals_do_not_count():
    async with store_with_journals() as (store, _), service_on(store) as service:
        await service.native.create_channel("old", mode="quorum")
        await NodeRecords(store.environment.catalog.store, service.runtime).drain("n1")
        await asyncio.sleep(5)
        with pytest.raises(wp.InvalidRequest, match="needs 3 journals, and this cluster has 2"):
            await service.native.create_channel("new", mode="quorum")
        await service.native.create_channel("old", mode="quorum", exist_ok=True)
        channel = await service.native.alter_channel("old", partitions=2)
        assert await modes_of(store, channel) == {"quorum"}


@on_virtual_time
async def test_a_value_that_an_older_version_stored_stays_without_effect():
    async with a_service() as service:
        await service.native.create_channel("t")
        await service.store_attributes("t", {MODE: "quorum"})
        channel = await service.native.alter_channel("t", partitions=2)
        assert (channel.mode, channel.partition(1).pchannel) == (None, "p0")
        (record,) = await service.catalog.find(["t"])
        assert (list(caveats_of(record)), inactive_settings(record)) == ([MODE], {})
        assert not (await service.connect().alter("t", {MODE: None})).error_code


@pytest.mark.deep
@simulated
async def test_the_linger_of_a_member_spares_a_channel_in_mode_quorum(monkeypatch):
    settings = replace(standalone.SETTINGS, linger_ms=500)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    async with store_with_journals() as (store, _), service_on(store) as service:
        loop, virtual_s = asyncio.get_running_loop(), {}
        for mode in ("object", "quorum"):
            channel = await service.native.create_channel(mode, mode=mode)
            await asyncio.sleep(2)
            began_s = loop.time()
            await send(channel, range(10))
            virtual_s[mode] = loop.time() - began_s
        assert virtual_s["quorum"] < 0.5
        assert virtual_s["object"] > 3


@pytest.mark.deep
@pytest.mark.parametrize("journals", [3, 0])
@simulated
async def test_a_restore_keeps_the_pin_and_does_without_missing_journals(
    journals, tmp_path, caplog
):
    async with store_with_journals() as (store, _), service_on(store) as service:
        await send(await service.native.create_channel("t", mode="quorum"), [1])
        await back_up(store, tmp_path)
    async with store_with_journals(journals, seed=1) as (store, fleet):
        await backup.restore(store, tmp_path, lambda *_: None)
        assert ("`woodpecker cluster mode pinned`" in caplog.text) == (not journals)
        async with service_on(store) as service:
            channel = await service.native.alter_channel("t", partitions=2)
            assert (channel.mode, await read(channel.partition(0))) == ("quorum", [1])
            assert await modes_of(store, channel) == {"quorum" if journals else "object"}
            if not journals:
                fleet.start(3)
                await fleet.wait_up()
                with pytest.raises(wp.InvalidRequest, match="cluster mode pinned"):
                    await service.native.create_channel("new", mode="quorum")


@pytest.mark.deep
@simulated
async def test_dedicated_logs_are_still_added_while_the_mode_is_suspended(tmp_path):
    """Otherwise a creation that the backup caught halfway could be neither finished nor deleted."""
    async with store_with_journals() as (store, _), service_on(store) as service:
        await service.native.create_channel("t", mode="quorum", partitions=2, own_log=True)
        await service.catalog.change("t", lambda found: replace(found, state=Life.CREATING))
        await back_up(store, tmp_path)
    async with store_with_journals(0, seed=1) as (store, _):
        await backup.restore(store, tmp_path, lambda *_: None)
        async with service_on(store) as service:
            await service.native.create_channel("t", exist_ok=True)
            channel = await service.native.alter_channel("t", partitions=4)
            assert (channel.mode, await modes_of(store, channel)) == ("quorum", {"object"})
            await service.native.delete_channel("t")


@on_virtual_time
async def test_the_memory_of_a_process_is_planned_for_pinned_logs_too():
    async with a_service() as service:
        await service.native.create_channel("t", mode="object", partitions=4, own_log=True)
        assert await pchannels_to_fit(service.records, standalone.SETTINGS) == 5


@pytest.mark.deep
@pytest.mark.parametrize("journals", [3, 0])
@simulated
async def test_a_mirror_keeps_it_or_says_how_to_do_without(journals):
    async with (
        store_with_journals() as (there, _),
        store_with_journals(journals, seed=1) as (here, _),
        service_on(there) as source,
        service_on(here) as target,
    ):
        await send(await source.native.create_channel("t", mode="quorum"), [1])
        pair = Pair({"localhost": source}, target)
        (planned,) = await plan_topics(pair.link, ALL)
        assert planned.action == ("create" if journals else "refuse")
        assert ("--no-modes" in planned.problem) == (not journals)
        link = replace(pair.link, keeps_modes=bool(journals))
        await Copier(link, ALL, pair.warnings.append).run(once=True)
        await source.native.alter_channel("t", partitions=2)
        # An existing copy needs no flag.
        await pair.copy()
        await pair.promote()
        channel = await target.native.open_channel("t")
        assert (channel.partitions, channel.mode) == (2, "quorum" if journals else None)
        assert await modes_of(here, channel) == {"quorum" if journals else "object"}
        assert await pair.messages("t") == {0: b"1"}


@simulated
async def test_a_quota_limits_the_modes_of_new_channels_for_every_client():
    async with store_with_journals() as (store, _), service_on(store) as service:
        client = service.native
        await client.create_channel("t.old", mode="quorum")
        await service.set_quota("t.*", modes=("object",))
        with pytest.raises(wp.Overloaded, match="only mode object"):
            await client.create_channel("t.new", mode="quorum")
        refused = await service.connect().create("t.new", {MODE: " Quorum"})
        assert refused.error_code == Error.POLICY_VIOLATION
        await client.create_channel("t.old", mode="quorum", exist_ok=True)
        for name, mode in ("t.plain", None), ("t.cheap", "object"), ("other", "quorum"):
            await client.create_channel(name, mode=mode)
