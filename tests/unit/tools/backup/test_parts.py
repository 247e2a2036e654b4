"""Single channels and logs come back from a backup into a running service [C245] to [C248]."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest
from tests.kit.faulty import Faults
from tests.tiers import first_in_ci
from tests.unit.kafka import share_kit
from tests.unit.kafka.service_kit import batch, service_on
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, said
from tests.unit.tools.backup.kit import read, send, take
from tests.unit.tools.backup.place_kit import entries_of, ignore, site

import woodpecker as wp
from woodpecker.kafka.wire.share_fetch_api import ACCEPT
from woodpecker.streaming.codec.records import FEATURES, PCHANNELS, RESTORED_LOGS
from woodpecker.streaming.coordinator.restoring import Restores
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.records import Features
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import DirectorySource, open_backup

pytestmark = pytest.mark.usefixtures("no_threads")

ARCHIVED_S = 300


@asynccontextmanager
async def serving():
    async with site(background=True) as here, service_on(here.store) as service:
        yield here, service


async def bring_back(here, service, *names, logs=(), source=None, place=None, **choices):
    """Restore channels and logs, each given as NAME or NAME=NEW, and return the results."""
    place, results = place or here.place(), {}
    source = source or await open_backup(place, await place.find((await here.names())[-1]))
    parts = Parts(channels=_by_new_name(names), logs=_by_new_name(logs))
    await restore_parts(
        here.store,
        service and service.native.environment,
        source,
        parts,
        lambda _, name, result: results.update({name: result}),
        Choices(**choices),
    )
    return results


def _by_new_name(names):
    return {name.rpartition("=")[2]: name.partition("=")[0] for name in names}


async def everything(client, name):
    return sorted(
        [
            (
                m.partition_number,
                m.offset,
                m.position,
                m.position.tick,
                m.key,
                m.type,
                dict(m.properties),
                bytes(m.payload),
            )
            async for m in (await client.open_channel(name)).consume(end="tail")
        ]
    )


async def fill(service, channel, first):
    """Write every kind of message."""
    async with channel.producer() as producer:
        for number in range(first, first + 6):
            await producer.send(b"%d" % number, key=str(number), type="t", properties={"a": "b"})
    async with channel.partition(1).producer() as producer:
        async with producer.transaction() as transaction:
            await transaction.send(b"%d" % (first + 6), key="k")
            await transaction.send(b"%d" % (first + 7), key="k")
        with suppress(KeyError):
            async with producer.transaction() as transaction:
                await transaction.send(b"-1", key="k")
                raise KeyError
    await service.native.broadcast([channel.name], b"%d" % (first + 8), key=f"b{first}")
    await service.connect().produce(channel.name, batch(b"%d" % (first + 9), b"%d" % (first + 10)))


@pytest.mark.parametrize("kind", first_in_ci(1, ["place", "directory"]))
@pytest.mark.deep
@on_virtual_time
async def test_a_channel_comes_back_with_every_message_as_it_was(kind, tmp_path):
    async with serving() as (here, service):
        client = service.native
        orders = await client.create_channel(
            "orders", partitions=3, retention_age_s=86_400, attributes={"team": "shop"}
        )
        other = await client.create_channel("other", partitions=4)
        await fill(service, orders, 0)
        await send(other, range(8))
        await asyncio.sleep(ARCHIVED_S)
        await orders.partition(0).trim((await take(orders.partition(0).consume(), 2))[1].position)
        await fill(service, orders, 100)
        before = await everything(client, "orders")
        await here.back_up()
        await backup.back_up(here.store, tmp_path, ignore)
        await fill(service, orders, 200)
        await client.delete_channel("orders")
        source = DirectorySource(tmp_path) if kind == "directory" else None
        found = await bring_back(here, service, "orders", "orders=copy", source=source)
        assert found["orders"].partitions == 3
        for name in ("orders", "copy"):
            assert await everything(client, name) == before
            channel = await client.open_channel(name)
            assert (channel.retention_age_s, channel.attributes["team"]) == (86_400, "shop")
        await client.alter_channel("orders", partitions=4)
        await fill(service, await client.open_channel("orders"), 300)
        await asyncio.sleep(ARCHIVED_S)
        after = await everything(client, "orders")
        assert [one for one in after if int(one[-1]) < 300] == before
        assert {int(one[-1]) for one in after} >= set(range(300, 311))
        await here.back_up()
        async with here.restored() as copy, service_on(copy) as restored:
            assert await everything(restored.native, "orders") == after


@pytest.mark.deep
@on_virtual_time
async def test_a_channel_with_a_log_of_its_own_keeps_its_start_and_a_large_message():
    async with serving() as (here, service):
        client = service.native
        scans = await client.create_channel("scans", own_log=True)
        for payload in (b"gone", b"before", here.payloads(1, 20 << 20)[0], b"after"):
            async with scans.producer() as producer:
                await producer.send(payload)
        await scans.trim((await take(scans.consume(), 2))[1].position)
        await asyncio.sleep(ARCHIVED_S)
        before = await everything(client, "scans")
        await here.back_up()
        await client.delete_channel("scans")
        await bring_back(here, service, "scans")
        assert await everything(client, "scans") == before
        assert len(before) == 3


@on_virtual_time
async def test_groups_subscriptions_and_queues_continue_where_they_were():
    async with serving() as (here, service):
        client = service.native
        orders, kept = await client.create_channels(["orders", "kept"])
        await send(orders, range(10))
        async with orders.subscribe("mine") as subscription:
            for message in await take(subscription, 4):
                await subscription.ack(message)
        async with orders.subscribe("jobs", shared=True) as jobs:
            for job in await take(jobs, 10):
                if int(job.payload) % 2:
                    await jobs.ack(job)
        group = service.context.groups.log_of("billing")
        await group.commit(
            "billing",
            {
                orders.vcid: Committed(offset=7, metadata="m", leader_epoch=-1),
                kept.vcid: Committed(offset=0, leader_epoch=-1, metadata=""),
            },
        )
        await here.back_up()
        await client.delete_channel("orders")
        await group.commit(
            "billing", {kept.vcid: Committed(offset=3, leader_epoch=-1, metadata="")}
        )
        found = (await bring_back(here, service, "orders"))["orders"]
        assert (found.messages, found.groups, found.subscriptions) == (
            10,
            ("billing",),
            ("jobs", "mine"),
        )
        orders = await client.open_channel("orders")
        committed = await service.context.groups.committed("billing")
        assert committed[orders.vcid] == Committed(offset=7, metadata="m", leader_epoch=-1)
        assert committed[kept.vcid].offset == 3
        await send(orders, [10])
        async with orders.subscribe("mine") as subscription:
            assert [int(one.payload) for one in await take(subscription, 7)] == [*range(4, 11)]
        async with orders.subscribe("jobs", shared=True) as jobs:
            assert sorted(int(one.payload) for one in await take(jobs, 6)) == [0, 2, 4, 6, 8, 10]


@pytest.mark.deep
@pytest.mark.parametrize("new_name", ["t", "copy"])
@on_virtual_time
async def test_a_share_group_continues_where_it_was(new_name):
    async with serving() as (here, service):
        client = service.connect()
        await client.create("t")
        await client.produce("t", batch(b"done", b"open"))
        await configure(client, EARLIEST)
        first = await Sharer(client).heartbeat()
        assert len(await first.take()) == 2
        await first.acknowledge(said(0, 0, ACCEPT))
        await first.leave()
        await here.back_up()
        await service.native.delete_channel("t")
        await share_kit.delete(client)
        assert (await bring_back(here, service, f"t={new_name}"))[new_name].groups == ("g",)
        second = await Sharer(service.connect(), "b", topics=(new_name,)).heartbeat()
        assert [value for value, _ in await second.take(max_wait_ms=5_000)] == [b"open"]


@on_virtual_time
async def test_a_position_from_after_the_backup_skips_no_new_message():
    async with serving() as (here, service):
        client = service.native
        orders = await client.create_channel("orders")
        await send(orders, range(3))
        await here.back_up()
        await send(orders, range(3, 9))
        positions = [one.position for one in await take(orders.consume(), 9)]
        await client.delete_channel("orders")
        await bring_back(here, service, "orders")
        orders = await client.open_channel("orders")
        await send(orders, range(20, 40))
        assert await read(orders, start=positions[1]) == [1, 2, *range(20, 40)]
        with pytest.raises(wp.OutOfRange, match="restored from a backup"):
            await read(orders, start=positions[-1])


@on_virtual_time
async def test_names_are_checked_and_a_repeat_changes_nothing():
    async with serving() as (here, service):
        client = service.native
        await send(await client.create_channel("orders", partitions=2), range(4))
        await here.append("ledger", 2)
        await here.back_up()
        for names, logs, error, text in (
            (["order"], [], wp.NotFound, "no channel 'order': it has orders"),
            (["orders:1"], [], wp.InvalidRequest, "restore its channel 'orders'"),
            (["orders=a b"], [], wp.InvalidRequest, "a b"),
            ([], ["stream.p0=mine"], wp.InvalidRequest, "one of the service's"),
            ([], ["ledge"], wp.NotFound, "no log 'ledge': it has ledger"),
            ([], ["orders"], wp.NotFound, "use --channel"),
            (["ledger"], [], wp.NotFound, "use --log"),
            (["orders"], [], wp.AlreadyExists, "--channel orders=NAME"),
        ):
            with pytest.raises(error, match=text):
                await bring_back(here, service, *names, logs=logs)
        await client.create_channel("taken:1")
        with pytest.raises(wp.AlreadyExists, match="taken:1"):
            await bring_back(here, service, "orders=taken", "orders=copy", logs=["ledger=copy"])
        assert await bring_back(here, service, "orders=copy", logs=["ledger=copy"]) == {
            "copy": None
        }
        await send(await client.open_channel("copy"), [4])
        await here.append("copy", 1)
        with pytest.raises(wp.AlreadyExists, match=r"--log ledger=NAME.*written to or"):
            await bring_back(here, service, "orders=copy", logs=["ledger=copy"])
        await bring_back(here, service, "orders=emptied")
        emptied = await client.open_channel("emptied")
        await emptied.trim("latest")
        with pytest.raises(wp.AlreadyExists, match="trimmed since"):
            await bring_back(here, service, "orders=emptied")


@on_virtual_time
async def test_a_quota_and_a_low_feature_level_refuse_a_channel():
    async with serving() as (here, service):
        await service.native.create_channel("orders", partitions=3)
        await here.back_up()
        await service.set_quota("team.*", channels=2)
        with pytest.raises(wp.WoodpeckerError, match="quota"):
            await bring_back(here, service, "orders=team.orders")
        await service.records.change(FEATURES, lambda _: Features(level=9))
        with pytest.raises(wp.InvalidRequest, match=r"feature level 9.*stop all members"):
            await bring_back(here, service, "orders=copy")
        assert await service.native.list_channels() == ["orders"]


@pytest.mark.slow
@on_virtual_time
async def test_a_restore_that_is_killed_at_any_request_leaves_all_or_nothing_and_can_be_repeated(
    monkeypatch,
):
    async def nothing(*_):
        pass

    async with serving() as (here, service):
        client = service.native
        orders = await client.create_channel("orders", partitions=3)
        await fill(service, orders, 0)
        await here.append("ledger", 3)
        await service.context.groups.log_of("g").commit(
            "g", {orders.vcid: Committed(offset=1, leader_epoch=-1, metadata="")}
        )
        before, entries = (
            await everything(client, "orders"),
            (await entries_of(here.store, "ledger"))["ledger"],
        )
        await here.back_up()
        here.source.faults.max_delay_ms, outcomes = 10, set()
        for tenths in range(1, 200):
            await client.delete_channel("orders")
            await here.store.delete_log("ledger")
            with monkeypatch.context() as patch:
                # A killed process cleans nothing up.
                task = asyncio.create_task(bring_back(here, service, "orders", logs=["ledger"]))
                if (await asyncio.wait([task], timeout=tenths / 100))[0]:
                    break
                patch.setattr("woodpecker.tools.backup.new_log._abandon", nothing)
                patch.setattr(
                    "woodpecker.log.export.import_file.delete_log", lambda *_, **__: nothing()
                )
                task.cancel()
                await asyncio.wait([task])
            await asyncio.sleep(tenths % 2 * 10)
            outcomes.add(is_there := await client.list_channels() == ["orders"])
            if is_there:
                assert await everything(client, "orders") == before
            await bring_back(here, service, "orders", logs=["ledger"])
            assert await everything(client, "orders") == before
            vcid = (await client.open_channel("orders")).vcid
            assert (await service.context.groups.committed("g"))[vcid].offset == 1
            assert (await entries_of(here.store, "ledger"))["ledger"] == entries
        await task
        assert outcomes == {False, True}
        used = {one.record.log for one in (await service.records.all(PCHANNELS)).values()}
        assert set(await here.store.list_logs("stream.")) == used


@pytest.mark.parametrize("step", ["adopt", "add_partitions"])
@on_virtual_time
async def test_the_next_coordinator_finishes_a_topic_unless_the_restore_has_given_up(
    step, monkeypatch
):
    reached = asyncio.Event()

    async def stop_here(*_):
        reached.set()
        await asyncio.Event().wait()

    async with site(background=True) as here:
        async with service_on(here.store) as service:
            await send(await service.native.create_channel("orders", partitions=3), range(9))
            before = await everything(service.native, "orders")
            await here.back_up()
            with monkeypatch.context() as patch:
                patch.setattr(Restores, step, stop_here)
                task = asyncio.create_task(bring_back(here, service, "orders=copy"))
                await reached.wait()
                await here.back_up()
                task.cancel()
                await asyncio.wait([task])
        async with (
            service_on(here.store) as service,
            here.restored() as copy,
            service_on(copy) as other,
        ):
            await asyncio.sleep(30)
            assert await other.native.list_channels() == ["orders"]
            assert await service.native.list_channels() == ["copy", "orders"][step == "adopt" :]
            await bring_back(
                here,
                service,
                "orders=copy",
                source=await open_backup(
                    here.place(), await here.place().find((await here.names())[0])
                ),
            )
            assert await everything(service.native, "copy") == before
            assert len(await service.records.all(RESTORED_LOGS)) == 1


@pytest.mark.deep
@on_virtual_time
async def test_one_channel_in_a_hundred_costs_little_and_damage_to_the_others_does_not_matter():
    async with serving() as (here, service):
        client = service.native
        small, large = (
            await client.create_channel("small", partitions=4),
            await client.create_channel("large", partitions=4),
        )
        async with small.producer() as few, large.producer() as many:
            for _ in range(20):
                await few.send(here.payloads(1, 10_000)[0])
                for payload in here.payloads(10, 100_000):
                    await many.send(payload)
        await asyncio.sleep(ARCHIVED_S)
        made, place = await here.back_up(), here.place(Faults(here.runtime))
        here.damage(max(here.chunks(), key=lambda key: len(here.bucket.objects[key].data)))
        await bring_back(here, service, "small=copy", place=place)
        assert place.objects.read_bytes < made.bytes / 10
        assert await everything(client, "copy") == await everything(client, "small")
        with pytest.raises(wp.Corrupt, match="fails its checksum"):
            await bring_back(here, service, "large=broken")
        assert await client.list_channels() == ["copy", "large", "small"]


@pytest.mark.parametrize(("keeps_expired", "kept"), first_in_ci(1, [(None, True), (False, False)]))
@pytest.mark.deep
@on_virtual_time
async def test_retention_does_not_empty_an_old_backup(keeps_expired, kept, caplog):
    async with serving() as (here, service):
        client = service.native
        await send(
            await client.create_channel("orders", partitions=2, retention_age_s=1_000), range(4)
        )
        await here.store.create_log("audit", retention_age_s=1_000)
        await here.append("audit", 2)
        await here.back_up()
        await asyncio.sleep(1_200)
        await bring_back(
            here, service, "orders=copy", logs=["audit=copy"], keeps_expired=keeps_expired
        )
        await asyncio.sleep(ARCHIVED_S)
        assert len(await read(await client.open_channel("copy"))) == 4 * kept
        assert len((await entries_of(here.store, "copy"))["copy"]) == 2 * kept
        assert ("channel alter copy --retention-age-s 1000" in caplog.text) == kept
        assert ("--keep-expired" in caplog.text) != kept
        async with here.restored() as copy, service_on(copy) as restored:
            await asyncio.sleep(ARCHIVED_S)
            await copy.run_background()
            assert len(await read(await restored.native.open_channel("orders"))) == 4
            assert len((await entries_of(copy))["audit"]) == 2
