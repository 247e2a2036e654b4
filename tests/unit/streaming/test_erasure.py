"""After an erasure has returned, no byte of the store has the channel's messages or attributes [C1660]."""

import asyncio
import base64
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
from tests.kit.sim.stores import run_on_stores
from tests.tiers import first_in_ci, in_ci
from tests.unit.streaming.erasure_kit import Chats, contents_of, holding
from tests.unit.streaming.split_kit import run_cluster

import woodpecker as wp
from woodpecker.log.rules.ids import Kind
from woodpecker.log.upkeep import holds
from woodpecker.server.findings import attention
from woodpecker.streaming import Standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.records import ERASURE
from woodpecker.streaming.core import erasure
from woodpecker.streaming.core.records import ErasureRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import Refuse
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node import unary_requests
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.requests import DeleteChannel, DescribeCluster

pytestmark = pytest.mark.deep

NAMES = [f"chat{number}" for number in range(12)]
run_members = partial(run_cluster, timeout_s=7_200)


class Scene(Chats):
    def __init__(self, client, contents, store=None):
        super().__init__(client)
        self.contents, self.store = contents, store

    def stored_traces_of(self, name):
        traces = self.traces_of(name)
        assert all(holding(self.contents(), [trace]) for trace in traces)
        return traces

    async def erase(self, name, traces=None, **options):
        traces = traces or self.stored_traces_of(name)
        await self.client.delete_channel(name, erase=True, **options)
        assert holding(self.contents(), traces) == []

    async def fill(self, *names, **options):
        """Leave messages in the archive, in a closed segment and in the open one."""
        await self.create(*names, **options)
        for pause_s in (200, 70, 1):
            await self.send(*names, count=2)
            await asyncio.sleep(pause_s)


@asynccontextmanager
async def scene_on(stores):
    async with stores.connect() as store, Standalone(store) as service, service.connect() as client:
        yield Scene(client, partial(contents_of, stores.fleet.world, stores), store)


def on_stores(mode, scenario):
    async def main(stores):
        async with scene_on(stores) as scene:
            await scenario(scene, stores)
            await scene.check_whole()

    run_on_stores(mode, main)


def scene_of(cluster):
    return Scene(cluster.client, partial(contents_of, cluster.town))


@pytest.mark.parametrize("was_interrupted", [False, True])
def test_the_channels_with_a_prefix_are_erased(was_interrupted):
    async def scenario(scene, _):
        await scene.fill("acme.1", "acme.2", "other")
        traces = [*scene.traces_of("acme.1"), *scene.traces_of("acme.2")]
        if was_interrupted:
            await scene.client.delete_channels(prefix="acme.")
        assert holding(scene.contents(), traces)
        await scene.client.delete_channels(prefix="acme.", erase=True)
        assert holding(scene.contents(), traces) == []

    on_stores(Kind.OBJECT, scenario)


@pytest.mark.parametrize("mode", in_ci([Kind.OBJECT, Kind.QUORUM], Kind))
def test_one_of_many_idle_channels_is_erased(mode):
    async def scenario(scene, _):
        await scene.fill(*NAMES)
        await scene.erase("chat0")
        await scene.erase("chat1")

    on_stores(mode, scenario)


@pytest.mark.parametrize("mode", in_ci([Kind.FILE], Kind))
def test_the_only_channel_of_a_log_is_erased(mode):
    async def scenario(scene, _):
        await scene.fill("only")
        await scene.erase("only")

    on_stores(mode, scenario)


@pytest.mark.parametrize("mode", in_ci([Kind.OBJECT], Kind))
def test_partitions_are_erased_beside_a_busy_and_a_compacted_channel(mode):
    async def scenario(scene, _):
        await scene.create("busy")
        await scene.create("wide", partitions=3)
        await scene.client.create_channel("table", compact=True)
        async with (await scene.client.open_channel("table")).producer() as producer:
            await producer.send(bytes(range(256)) * 200, key="kept")
        await scene.send(count=6)
        await asyncio.sleep(200)
        await scene.send(count=6)
        erasing = asyncio.ensure_future(scene.erase("wide"))
        while not erasing.done():
            await scene.send("busy")
            await asyncio.sleep(1)
        await erasing

    on_stores(mode, scenario)


def test_a_channel_that_was_deleted_before_is_erased_even_if_its_name_is_unknown_or_reused():
    async def scenario(scene, _):
        await scene.fill(*NAMES)
        for name in NAMES[:3]:
            traces, vcid = (
                scene.stored_traces_of(name),
                (await scene.client.open_channel(name)).vcid,
            )
            await scene.client.delete_channel(name)
            await asyncio.sleep(600)
            assert holding(scene.contents(), traces)
            if name == "chat0":
                await scene.erase(name, traces)
                continue
            await scene.create(name)
            options = {"name": name, "if_vcid": vcid} if name == "chat1" else {"name": "forgotten"}
            with pytest.raises(wp.NotFound):
                await scene.client.delete_channel(erase=True, **options)
            assert holding(scene.contents(), traces) == []

    on_stores(Kind.OBJECT, scenario)


def test_attributes_leave_both_slots_of_the_catalog():
    async def scenario(scene, _):
        for first in (0, 100):
            await scene.create(*(f"chat{number}" for number in range(first, first + 100)))
            await asyncio.sleep(5)
        traces = scene.traces_of("chat0")
        assert sum("meta/channels/0." in key for key in holding(scene.contents(), traces)) == 2
        await scene.erase("chat0", traces)

    on_stores(Kind.OBJECT, scenario)


@pytest.mark.slow
def test_concurrent_erasures_share_their_rewrites_and_an_idle_log_then_falls_silent():
    async def scenario(scene, stores):
        await scene.fill(*NAMES)
        await asyncio.sleep(600)
        seen = {key for key in stores.bucket.objects if "/archive/" in key}
        stored_bytes = sum(len(stores.bucket.objects[key].data) for key in seen)
        erasing, written_bytes = asyncio.gather(*map(scene.erase, NAMES[:6])), 0
        while not erasing.done():
            await asyncio.sleep(0.5)
            for key in {key for key in stores.bucket.objects if "/archive/" in key} - seen:
                seen.add(key)
                written_bytes += len(stores.bucket.objects[key].data)
        await erasing
        assert 0 < written_bytes <= 2 * stored_bytes
        await asyncio.sleep(1_200)
        keys = set(stores.bucket.objects)
        await asyncio.sleep(1_200)
        assert set(stores.bucket.objects) == keys

    on_stores(Kind.OBJECT, scenario)


@pytest.mark.parametrize("step", ["write", "read_many"])
def test_a_slow_round_or_move_does_not_bring_an_erased_channel_back(step, monkeypatch):
    usual, has_begun = getattr(ArchiveStore, step), asyncio.Event()

    async def slowly(*args):
        monkeypatch.setattr(ArchiveStore, step, usual)
        found = await usual(*args) if step == "read_many" else None
        has_begun.set()
        await asyncio.sleep(200)
        return found or await usual(*args)

    async def scenario(scene, _):
        await scene.create(*NAMES)
        await scene.send()
        if step == "read_many":
            await asyncio.sleep(200)
            for name in NAMES[3:]:
                scene.traces_of(name)
                await scene.client.delete_channel(name)
        monkeypatch.setattr(ArchiveStore, step, slowly)
        await has_begun.wait()
        traces = scene.stored_traces_of("chat0")
        # Without neighbours in its objects, the erasure needs no move that would wait anyway.
        for name in list(scene.sent):
            scene.traces_of(name)
            await scene.client.delete_channel(name)
        await scene.erase("chat0", traces)
        for _ in range(300):
            await asyncio.sleep(1)
            assert holding(scene.contents(), traces) == []

    on_stores(Kind.OBJECT, scenario)


async def check_held_up(scene, name, reason):
    """Return the channel's traces, once the call and the cluster's state have named the reason."""
    traces = scene.stored_traces_of(name)
    with pytest.raises(wp.OutcomeUnknown, match=f"deleted, but not erased yet: .*{reason}"):
        await scene.client.delete_channel(name, erase=True)
    assert holding(scene.contents(), traces)
    await asyncio.sleep(5)
    state = await ask_coordinator(scene.client.environment, DescribeCluster(), "describe")
    (finding,) = [need for need in attention.needs_of(state, ()) if "erasure" in need.text]
    assert reason in finding.text
    return traces


def test_a_backup_holds_an_erasure_up_which_then_ends_without_its_caller():
    async def scenario(scene, _):
        await scene.fill(*NAMES)
        log, env = await scene.store.open_log("stream.p0"), scene.store.environment
        async with holds.holding(env, log.name, log.log_id):
            traces = await check_held_up(scene, "chat0", "a backup")
        await asyncio.sleep(600)
        assert holding(scene.contents(), traces) == []
        record = (await StreamRecords(env.catalog.store, env.runtime).load(ERASURE)).record
        assert record.done == record.asked == 1

    on_stores(Kind.OBJECT, scenario)


def test_snapshots_are_erased_once_no_backup_copies_them():
    async def scenario(scene, _):
        await scene.fill("chat0", "chat1")
        secret, channel = scene.sent["chat0"][0], await scene.client.open_channel("chat0")
        uses = {"save": lambda file: file.write(secret), "load": lambda _: None}
        async with channel.replica(lambda _: None, name="state", **uses) as replica:
            await replica.catch_up()
            await replica.snapshot()
        log = await scene.store.open_log(f"stream.s{channel.vcid}")
        async with holds.holding(scene.store.environment, log.name, log.log_id):
            traces = await check_held_up(scene, "chat0", f"copying log {log.name!r}")
            assert any(log.log_id in key for key in holding(scene.contents(), traces))
        await scene.erase("chat0", traces)

    on_stores(Kind.OBJECT, scenario)


def test_a_journal_that_is_down_holds_an_erasure_up():
    async def scenario(scene, stores):
        await scene.fill(*NAMES)
        stores.fleet.kill(stores.fleet.nodes[0], power=True, down_s=1_000)
        await scene.erase("chat0", await check_held_up(scene, "chat0", "the journal of n1"))

    on_stores(Kind.QUORUM, scenario)


def test_an_open_transaction_of_a_neighbour_delays_an_erasure_and_stays_whole():
    async def scenario(scene, _):
        await scene.fill(*NAMES)
        neighbour = await scene.client.open_channel("chat1")
        async with neighbour.producer() as producer, producer.transaction() as transaction:
            await transaction.send(b"in a transaction")
            await asyncio.sleep(1)
            await scene.send("chat0")
            erasing = asyncio.ensure_future(scene.erase("chat0"))
            await asyncio.sleep(300)
            assert not erasing.done()
        scene.sent["chat1"].append(b"in a transaction")
        await erasing

    on_stores(Kind.OBJECT, scenario)


@pytest.mark.parametrize("after_ms", first_in_ci(2, [0, 1, 2, 4]))
def test_a_journal_that_loses_power_while_it_replaces_its_files_keeps_nothing(after_ms):
    async def scenario(scene, stores):
        await scene.fill(*NAMES[:4])
        erasing = asyncio.ensure_future(scene.erase("chat0"))
        node = stores.fleet.nodes[0]
        while not node.serving.upkeep._replaced_below:
            await asyncio.sleep(0.001)
        await asyncio.sleep(after_ms / 1000)
        stores.fleet.kill(node, power=True, down_s=5)
        await erasing

    on_stores(Kind.QUORUM, scenario)


@pytest.mark.parametrize("after_s", in_ci([0.01, 4], [0.01, 1.5, 4, 7, 11]))
def test_an_erasure_goes_on_after_its_leader_and_coordinator_are_killed(after_s):
    async def scenario(cluster):
        scene = scene_of(cluster)
        await scene.fill(*NAMES)
        await cluster.grow()
        erasing = asyncio.ensure_future(scene.erase("chat0"))
        await asyncio.sleep(after_s)
        assert not erasing.done()
        cluster.kill("n0")
        await erasing
        await scene.check_whole()

    run_members(scenario, members=2)


def test_a_new_coordinator_finishes_an_erasure_whose_caller_is_gone():
    async def scenario(cluster):
        scene = scene_of(cluster)
        await scene.fill(*NAMES)
        traces = scene.stored_traces_of("chat0")
        erasing = asyncio.ensure_future(cluster.client.delete_channel("chat0", erase=True))
        await asyncio.sleep(1)
        erasing.cancel()
        cluster.kill("n0")
        await cluster.grow()
        await asyncio.sleep(erasure.PROMISED_MS / 1000)
        assert holding(scene.contents(), traces) == []
        await scene.check_whole()

    run_members(scenario, members=1)


async def split(cluster, pchannel, *names):
    channels = cluster.leaders[pchannel].sequencer.fold.vchannels
    await cluster.split(pchannel, n0=[vcid for vcid, one in channels.items() if one.name in names])


@pytest.mark.parametrize("name", first_in_ci(1, ["chat0", "chat4", "chat8"]))
def test_a_channel_is_erased_from_the_objects_and_segments_that_splits_share(name):
    async def scenario(cluster):
        scene = scene_of(cluster)
        await scene.fill(*NAMES)
        await split(cluster, "p0", *NAMES[4:])
        await scene.send()
        await split(cluster, "p5000", *NAMES[8:])
        await scene.erase(name)
        await scene.check_whole()

    run_members(scenario, members=1)


@pytest.mark.parametrize("after_s", first_in_ci(1, [0.1, 3, 7]))
def test_a_split_in_the_middle_hides_nothing(after_s):
    async def scenario(cluster):
        scene = scene_of(cluster)
        await scene.fill(*NAMES)
        erasing = asyncio.ensure_future(scene.erase("chat0"))
        await asyncio.sleep(after_s)
        await split(cluster, "p0", *NAMES[6:])
        await erasing
        await scene.check_whole()

    run_members(scenario, members=1)


def test_calls_beyond_the_bound_or_without_an_id_delete_nothing(monkeypatch):
    monkeypatch.setattr(erasure, "MOST_WAITING", 1)

    async def scenario(scene, _):
        await scene.fill(*NAMES[:2])
        env = scene.client.environment
        with pytest.raises(wp.InvalidRequest, match="request id"):
            await ask_coordinator(env, DeleteChannel(name="chat1", request="", erase=True), "erase")
        log = await scene.store.open_log("stream.p0")
        async with holds.holding(scene.store.environment, log.name, log.log_id):
            erasing = asyncio.ensure_future(scene.erase("chat0"))
            await asyncio.sleep(1)
            with pytest.raises(wp.Unavailable, match="nothing was deleted"):
                await scene.client.delete_channel("chat1", erase=True)
            await scene.check_whole()
        await erasing
        await scene.erase("chat1")

    on_stores(Kind.OBJECT, scenario)


def test_a_pass_finishes_only_the_calls_from_before_it():
    record = erasure.with_call(erasure.with_call(None, 1_000_000), 5_000_000)
    assert erasure.waited_ms(record, 9_000_000) == 8_000
    record = erasure.with_pass(record, 1, 2_000_000)
    assert record == ErasureRecord(asked=2, done=1, since_us=2_000_000)
    record = erasure.with_pass(record, 2, 6_000_000)
    assert erasure.with_pass(record, 1, 2_000_000) == record
    assert erasure.waited_ms(record, 9_000_000) == 0


@pytest.mark.parametrize("is_parked", [False, True])
def test_a_broadcast_is_erased_with_the_last_of_its_channels(is_parked, monkeypatch):
    payload = bytes(range(100, 160))
    traces = [payload, base64.b64encode(payload)]

    async def scenario(scene, _):
        await scene.create("a", "b", "other")
        with monkeypatch.context() as patch, suppress(wp.OutcomeUnknown):
            if is_parked:
                refusal = Refuse(refusal=Refusal(kind=ErrorCode.INVALID, message="no"))
                patch.setattr(unary_requests, "judge_broadcast", lambda *_: refusal)
            await scene.client.broadcast(["a", "b"], payload, key="news")
        await scene.erase("a")
        assert holding(scene.contents(), traces)
        await scene.erase("b", scene.traces_of("b") + traces)

    on_stores(Kind.OBJECT, scenario)
