"""A single topic comes back from any state of its logs: old, split, or amid transactions [C248]."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest
from tests.unit.kafka.service_kit import service_on
from tests.unit.kafka.share_kit import Sharer
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer, name_at
from tests.unit.streaming import test_shared_space as splits
from tests.unit.streaming.node.kit import leading_at_old_levels
from tests.unit.streaming.replicas.test_key_order import KEYS, by_key, put
from tests.unit.streaming.test_growth_order import texts_of
from tests.unit.tools.backup.kit import back_up, older_index, read, send, take
from tests.unit.tools.backup.place_kit import site
from tests.unit.tools.backup.test_live_backup import during
from tests.unit.tools.backup.test_parts import ARCHIVED_S, bring_back, everything, serving

import woodpecker as wp
from woodpecker.log.export import export
from woodpecker.streaming.codec.cursors import encode_cursor
from woodpecker.streaming.codec.records import FEATURES, TOPIC_DEFAULTS, VCHANNELS
from woodpecker.streaming.core.backup import extracting
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.source import FORMER_TOPIC_ID
from woodpecker.streaming.core.records import Features, Life, TopicDefaults
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.txn import participant
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.channel_logs import ChannelRestores
from woodpecker.tools.backup.records import encoded
from woodpecker.tools.backup.sources import DirectorySource, open_backup

pytestmark = [pytest.mark.deep, pytest.mark.usefixtures("no_threads")]


@asynccontextmanager
async def serving_at(level):
    """Yield a service that stands in for an older release, to store messages in its formats."""
    async with site(background=True) as here:
        records = StreamRecords(here.store.environment.catalog.store, here.runtime)
        await records.change(FEATURES, lambda _: Features(level=level))
        with (
            leading_at_old_levels(),
            patch("woodpecker.streaming.member.raise_older_store", AsyncMock()),
            patch("woodpecker.streaming.member.require_served_level", AsyncMock()),
            patch("woodpecker.streaming.coordinator.service.level_problem", return_value=""),
        ):
            async with service_on(here.store) as service:
                yield here, service


async def store_cursor(here, channel, name, count):
    """Store a subscription that has finished so many messages, as it was below feature level 5."""
    state = CursorRecord(done=(await take(channel.consume(), count))[-1].position.after())
    log = await here.store.open_log(f"stream.{channel.pchannel}")
    cursor = await log.cursor(f"{channel.vcid}.{name}")
    await cursor.commit(state.low, data=encode_cursor(state))


async def record_of(service, name):
    return (await service.records.load(VCHANNELS.key(name))).record


async def commit(service, group, offsets):
    committed = {vcid: Committed(offset, -1, f"at {offset}") for vcid, offset in offsets.items()}
    await service.context.groups.log_of(group).commit(group, committed)


def with_records(source, **changes):
    """Change records of channels in a backup."""
    records = dict(source.index.backup.records)
    for name, record in changes.items():
        records[VCHANNELS.key(name).path] = encoded(record)
    source.index = replace(source.index, backup=replace(source.index.backup, records=records))
    return source


@on_virtual_time
async def test_each_partition_keeps_its_own_positions_and_offsets_through_two_restores():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", partitions=3)
        sent = [await send(orders.partition(at), range(10 * at, 11 * at + 2)) for at in range(3)]
        vcids = [orders.partition(number).vcid for number in range(3)]
        # The last offset is beyond the end, as in a backup without a cut.
        await commit(service, "g", dict(zip(vcids, (1, 2, 9), strict=True)))
        await commit(service, "h", {vcids[1]: 3})
        for names in ("orders=copy", "copy=again"):
            await here.back_up()
            (found,) = (await bring_back(here, service, names)).values()
            assert (found.messages, found.groups) == (9, ("g", "h"))
            assert await bring_back(here, service, names) == {names.partition("=")[2]: None}
        again = await service.native.open_channel("again")
        for number in range(3):
            rest = await read(again.partition(number), start=sent[number][0].after())
            assert rest == [*range(10 * number + 1, 11 * number + 2)]
        committed = await service.context.groups.committed("g")
        assert [committed[again.partition(number).vcid] for number in range(3)] == [
            Committed(1, -1, "at 1"),
            Committed(2, -1, "at 2"),
            Committed(4, -1, "at 9"),
        ]


@pytest.mark.parametrize("is_torn", [False, True])
@on_virtual_time
async def test_a_restored_channel_keeps_the_order_of_the_keys_that_a_growth_has_moved(is_torn):
    async with serving() as (here, service):
        await service.native.create_channel("orders", partitions=2)
        for value, count in enumerate((2, 2, 2, 3)):
            orders = await service.native.alter_channel("orders", partitions=count)
            for key in KEYS:
                await put(orders, key, f"{key.decode()}={value}")
        await here.back_up()
        with pytest.MonkeyPatch.context() as patch:
            if is_torn:
                patch.setattr(extracting, "add_partition", _without_the_last_cut)
            await bring_back(here, service, "orders=copy")
        copy = await service.native.open_channel("copy")
        found = by_key(await texts_of(copy.consume()))
        assert {key: sorted(one) for key, one in found.items()} == {
            key.decode(): [0, 1, 2, 3] for key in KEYS
        }
        assert is_torn or all(one == sorted(one) for one in found.values())


def _without_the_last_cut(fold, topic, vcid, index, *more, add=extracting.add_partition, **options):
    """Play a backup that has copied the log of partition 0 before its cut."""
    add(fold, topic, vcid, index, *more, **options)
    if not index:
        del fold.growths[vcid]


@on_virtual_time
async def test_each_partition_refuses_the_positions_that_its_original_got_after_the_backup():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", partitions=3)
        await here.back_up()
        later = [(await send(orders.partition(at), [at]))[0] for at in range(3)]
        await bring_back(here, service, "orders=copy")
        copy = await service.native.open_channel("copy")
        for number, position in enumerate(later):
            with pytest.raises(wp.OutOfRange, match="discard what you have read since the backup"):
                await read(copy.partition(number), start=position.after())


@pytest.mark.parametrize("pause_s", [0, ARCHIVED_S])
@on_virtual_time
async def test_interleaved_native_transactions_come_back_whole_or_not_at_all(pause_s):
    async with serving() as (here, service), AsyncExitStack() as stack:
        channel = await service.native.create_channel("t")
        other = await service.native.create_channel("other")
        await send(other, [-1])
        transactions = []
        for name in ("first", "second", "fenced", "open"):
            producer = await stack.enter_async_context(channel.producer(name=name))
            transactions.append(producer.transaction())
        begun = [await one.__aenter__() for one in transactions]
        for step in range(2):
            for number, transaction in enumerate(begun):
                await transaction.send(b"%d" % (10 * number + 10 + step))
                await asyncio.sleep(0.1)
            await send(channel, [step])
            if not step:
                await asyncio.sleep(pause_s)
        await stack.enter_async_context(channel.producer(name="fenced"))
        for number in (1, 0):
            await transactions[number].__aexit__(None, None, None)
        await here.back_up()
        await bring_back(here, service, "t=copy")
        assert await read(await service.native.open_channel("copy")) == [0, 1, 20, 21, 10, 11]
        assert await everything(service.native, "copy") == await everything(service.native, "t")


@on_virtual_time
async def test_kafkas_transactions_come_back_if_they_were_decided_to_commit(tmp_path, monkeypatch):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        for offset, value in enumerate((b"committed", b"aborted")):
            await producer.write(value, offset)
            assert not await producer.end(commit=not offset)
        await (await a_producer(cluster, name_at(0, "open"))).write(b"open", 1)
        await producer.write(b"decided", 2)
        during(monkeypatch, participant, "_write_own_markers", before=asyncio.Event().wait)
        assert not await producer.end()
        await back_up(cluster.head.site.client, tmp_path)
        assert await cluster.committed("a") == [b"committed"]
    async with serving() as (here, service):
        await bring_back(here, service, "a", source=DirectorySource(tmp_path))
        channel = await service.native.open_channel("a")
        await send(channel, [7])
        found = [(one.offset, one.payload) async for one in channel.consume(end="tail")]
        assert found == [(0, b"committed"), (5, b"decided"), (6, b"7")]
        assert (await service.context.groups.committed(GROUP))[channel.vcid].offset == 2


@pytest.mark.parametrize("levels", [(1, 1), (1, 2), (4, 4)], ids=str)
@on_virtual_time
async def test_a_topic_of_a_lower_feature_level_keeps_its_messages_and_subscriptions(levels):
    async with serving_at(levels[0]) as (old, service):
        other = await service.native.create_channel("other")
        channel = await service.native.create_channel("t")
        for number in range(3):
            await send(channel, [number])
            await send(other, [-1])
        for one, name, count in ((other, "theirs", 1), (channel, "a", 1), (channel, "b", 2)):
            await store_cursor(old, one, name, count)
        await service.records.change(FEATURES, lambda _: Features(level=levels[1]))
        await asyncio.sleep(1)
        leader = service.node.leader_of(channel.pchannel)
        assert (
            await leader.has_level(levels[1]) and not leader.sequencer.fold.subscriptions.is_valid
        )
        await send(channel, [3])
        before = [(one.position, one.payload) async for one in channel.consume(end="tail")]
        last_offset = (await take(channel.consume(), 4))[-1].offset
        source = await open_backup(old.place(), await old.back_up())
    async with serving() as (here, service):
        found = (await bring_back(here, service, "t", source=source))["t"]
        assert (found.messages, found.subscriptions) == (4, ("a", "b"))
        await send(channel := await service.native.open_channel("t"), [4])
        *after, last = await everything(service.native, "t")
        assert [(one[2], one[-1]) for one in after] == before
        first = 0 if last_offset is None else last_offset - 3
        assert [one[1] for one in (*after, last)] == [*range(first, first + 5)]
        for name, done in (("a", 1), ("b", 2)):
            async with channel.subscribe(name) as subscription:
                assert [int(one.payload) for one in await take(subscription, 5 - done)] == [
                    *range(done, 5)
                ]


@on_virtual_time
async def test_a_subscription_that_is_ahead_of_an_old_backup_skips_no_new_message(
    tmp_path, monkeypatch
):
    async def consume_more():
        if not consumed:
            consumed.append(True)
            await send(channel, range(1, 20))
            await store_cursor(old, channel, "mine", 20)

    async def read_them_last(self, output, _):
        return await write(self, output, await export.ordinary_cursors(self._env, self._log_id))

    consumed, write = [], export._Export._write_cursors
    async with serving_at(4) as (old, service):
        await send(channel := await service.native.create_channel("t"), [0])
        during(monkeypatch, export._Export, "_write_segments", after=consume_more)
        monkeypatch.setattr(export._Export, "_write_cursors", read_them_last)
        await back_up(old.store, tmp_path)
    async with serving() as (here, service):
        await bring_back(here, service, "t", source=DirectorySource(tmp_path))
        await send(channel := await service.native.open_channel("t"), range(100, 130))
        async with channel.subscribe("mine") as subscription:
            assert (await take(subscription, 1))[0].payload == b"100"


@pytest.mark.parametrize("settings", [{}, splits.NEVER_ARCHIVED], ids=["archive", "log"])
def test_a_topic_of_a_split_log_gets_what_the_logs_ancestors_hold(settings, tmp_path):
    async def scenario(cluster):
        await splits.three_generations(cluster)
        async with cluster.store() as store:
            await back_up(store, tmp_path)
        return {name: await everything(cluster.client, name) for name in splits.NAMES}

    @on_virtual_time
    async def restore():
        async with serving() as (here, service):
            await bring_back(here, service, *splits.NAMES, source=DirectorySource(tmp_path))
            assert {name: await everything(service.native, name) for name in before} == before
            (tmp_path / "logs" / "stream.p0.wal").unlink()
            with pytest.raises(wp.Corrupt, match=r"stream\.p0"):
                await bring_back(
                    here, service, "child=x", source=DirectorySource(tmp_path), accepts_loss=True
                )

    before = splits.run(scenario, **settings)
    restore()


@on_virtual_time
async def test_a_topic_keeps_its_settings_but_follows_the_default_of_its_new_cluster():
    async with serving() as (here, service):
        client = service.native
        await service.records.change(TOPIC_DEFAULTS, lambda _: TopicDefaults(retention_ms=50_000))
        await service.connect().create("follows")
        channel = await client.create_channel("t", own_log=True, compact=True)
        async with channel.subscribe("mine"):
            pass
        old = await record_of(service, "t")
        old = replace(old, attributes=(*old.attributes, (FORMER_TOPIC_ID, "id")), covered=1)
        old = replace(old, single_subscriptions=("mine",))
        source = with_records(await open_backup(here.place(), await here.back_up()), t=old)
        await client.delete_channel("t")
        await bring_back(here, service, "t", "t=copy", source=source)
        for name, attributes in (("t", old.attributes), ("copy", old.attributes[:-1])):
            new = await record_of(service, name)
            assert (new.attributes, new.own_log, new.covered) == (attributes, True, 1)
            assert new.single_subscriptions == ("mine",)
            assert service.node.leader_of(new.pchannel).sequencer.fold.policies.of(new.vcid).compact
        for default_ms, age_s in ((90_000, 90), (None, None)):
            defaults = TopicDefaults(retention_ms=default_ms)
            await service.records.change(TOPIC_DEFAULTS, lambda _, new=defaults: new)
            await bring_back(here, service, f"follows=for-{age_s}", source=source)
            assert (await record_of(service, f"for-{age_s}")).retention_age_s == age_s


@on_virtual_time
async def test_a_topic_that_was_changing_during_the_backup_is_refused():
    async with serving() as (here, service):
        await service.native.create_channel("t", partitions=2)
        made, second = await here.back_up(), await record_of(service, "t:1")
        for record, text in (
            (replace(second, state=Life.CREATING), "was being changed"),
            (replace(second, vcid=999), "was deleted during the backup"),
        ):
            source = with_records(await open_backup(here.place(), made), **{"t:1": record})
            with pytest.raises(wp.NotFound, match=text):
                await bring_back(here, service, "t=copy", source=source)
        assert await service.native.list_channels() == ["t"]


@pytest.mark.parametrize("loss", ["home", "short", "group"])
@on_virtual_time
async def test_a_topic_that_would_lack_something_needs_the_loss_to_be_accepted(loss, tmp_path):
    async with serving() as (here, service):
        await send(channel := await service.native.create_channel("t", own_log=True), [1, 2])
        await commit(service, "g", {channel.vcid: 1})
        log = f"stream.{(await record_of(service, 't')).pchannel}"
        await back_up(here.store, tmp_path)
    with older_index(tmp_path) as index:
        if loss == "home":
            index["logs"] = [log]
        elif loss == "short":
            index.update(short_logs=[log], lacks=["its newest entries"])
    async with serving() as (here, service):
        if loss == "group":
            await service.native.create_channel("other")
            await Sharer(service.connect(), topics=("other",)).heartbeat()
        with pytest.raises(wp.WoodpeckerError, match="--accept-loss"):
            await bring_back(here, service, "t", source=DirectorySource(tmp_path))
        assert "t" not in await service.native.list_channels()
        await bring_back(here, service, "t", source=DirectorySource(tmp_path), accepts_loss=True)
        assert await read(await service.native.open_channel("t")) == [1, 2]


@on_virtual_time
async def test_a_repeat_looks_at_every_partition_of_what_it_finds(caplog):
    async def repeat(name):
        caplog.clear()
        assert await bring_back(here, service, f"t={name}") == {name: None}
        return caplog.text.partition("differs from the backup in its ")[2].partition(".")[0]

    async with serving() as (here, service):
        client = service.native
        channel = await client.create_channel("t", partitions=2)
        await send(channel.partition(1), range(3))
        await commit(service, "g", {channel.partition(1).vcid: 9})
        async with channel.subscribe("jobs", shared=True):
            pass
        await here.back_up()
        names = "grown", "written", "trimmed", "altered", "worked", "subscribed", "same"
        await bring_back(here, service, *(f"t={name}" for name in names))
        copies = {name: await client.open_channel(name) for name in names}
        await client.alter_channel("grown", partitions=3)
        await send(copies["written"].partition(1), [3])
        await copies["trimmed"].partition(1).trim("latest", force=True)
        await client.alter_channel("altered", attributes={"team": "shop"})
        async with copies["worked"].subscribe("jobs", shared=True) as jobs:
            await jobs.ack((await take(jobs, 2))[1])
        async with copies["subscribed"].subscribe("new"):
            pass
        for name in names[:3]:
            with pytest.raises(wp.AlreadyExists, match=r"more partitions|written to or trimmed"):
                await repeat(name)
        changes = [await repeat(name) for name in names[3:]]
        assert changes == ["settings", "subscriptions", "subscriptions", ""]


@pytest.mark.parametrize("is_own", [True, False])
@on_virtual_time
async def test_a_topic_that_appears_during_the_restore_counts_only_if_it_is_the_same(
    is_own, monkeypatch
):
    async def appear():
        monkeypatch.setattr(ChannelRestores, "_restore", plain)
        await bring_back(here, service, "t=copy" if is_own else "twin=copy")

    async with serving() as (here, service):
        for name in ("t", "twin"):
            await send(await service.native.create_channel(name), [1])
        await here.back_up()
        plain = ChannelRestores._restore
        during(monkeypatch, ChannelRestores, "_restore", before=appear)
        if is_own:
            assert await bring_back(here, service, "t=copy") == {"copy": None}
        else:
            with pytest.raises(wp.AlreadyExists):
                await bring_back(here, service, "t=copy")
