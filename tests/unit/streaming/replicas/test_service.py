"""The coordinator grants leases, lists snapshots, and releases what they replace."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.tiers import in_ci
from tests.unit.streaming.replicas.service_kit import TRIMS, full_name, on_cluster

from woodpecker.errors import InvalidRequest, NotFound, OutOfRange, Overloaded, Unavailable
from woodpecker.log.formats import keys
from woodpecker.log.upkeep.holds import holding
from woodpecker.streaming.coordinator.replicas import service as handlers
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLog
from woodpecker.streaming.coordinator.replicas.keeper import Keeper
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.replicas import garbage, names, nodes
from woodpecker.streaming.core.replicas.records import KeepOptions, SnapshotObject
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import replicas
from woodpecker.streaming.requests.replicas import BUSY, GRANTED, LATE, LISTED, NEWER
from woodpecker.testing.sim.objects import SimObjectStore
from woodpecker.testing.sim.records import SimMetadata


def backup_of(service, log=None):
    env, name = service.store.environment, log or names.hidden_log(service.vcid)

    async def hold():
        return holding(env, name, (await env.catalog.read(name)).log_id)

    return hold()


# --- saving ---


@on_cluster
async def test_the_channel_is_trimmed_to_the_oldest_snapshot_of_a_full_list(service):
    node = service.node()
    await node.save()
    assert await service.rounds_left() == [1]
    await node.save(2)
    assert await service.listed() == [3, 2]
    assert await service.stored() == [2, 3]
    assert await service.rounds_left() == [3]
    assert (await service.described()).stored_bytes == 2_000


@on_cluster
async def test_a_registered_replica_holds_the_channel_against_another_s_trims(service):
    await service.node(name="new").register()
    await service.node().save(3)
    assert await service.rounds_left() == [1, 2, 3]
    await service.rows.delete_replica("new")
    await service.node().save()
    assert await service.rounds_left() == [4]


@on_cluster
async def test_four_nodes_make_five_saves_for_five_snapshots(service):
    crowd = [service.node(session) for session in "abcd"]
    for number in range(1, 6):
        await service.write()
        begun = await asyncio.gather(*(node.begin() for node in crowd[:3]))
        assert sorted(one.outcome for one in begun) == [BUSY, BUSY, GRANTED]
        at = [one.outcome for one in begun].index(GRANTED)
        await crowd[at].finish(await crowd[at].upload(begun[at]))
        for node in crowd[:at] + crowd[at + 1 :]:
            reply = await node.begin()
            assert (reply.outcome, reply.newest.number) == (NEWER, number)
    assert await service.listed() == [5, 4]


@on_cluster
async def test_each_snapshot_builds_on_the_one_before_the_last(service):
    await service.node().save(5, is_incremental=True)
    newest = (await service.node().load()).head
    older = (await service.node().load(skip=[5])).head
    assert [int(obj.name[:20]) for obj in newest.objects] == [5, 3, 1]
    assert [int(obj.name[:20]) for obj in older.objects] == [4, 2]
    assert await service.stored() == [1, 2, 3, 4, 5]
    await service.node().follow()
    await service.node().save(2)
    assert await service.stored() == [6, 7]


@on_cluster
async def test_a_snapshot_that_lacks_an_object_is_no_base_and_is_replaced_first(service):
    node = service.node()
    await node.save(2)
    head = (await node.load()).head
    await node.follow()
    await (await service.objects()).delete(full_name(head.folder, head.objects[0]))
    begun = await node.begin(applied=node.positions())
    assert (begun.newest.number, begun.needs_repair) == (1, True)
    await node.save()
    assert await service.listed() == [3, 1]


@pytest.mark.parametrize("whose", ["the newest snapshot's", "a head", "a path"])
@on_cluster
async def test_a_save_may_name_only_its_own_objects_and_its_base_s(service, whose):
    node = service.node()
    await node.save(2)
    (newest,) = (await node.load()).head.objects
    begun = await node.begin()
    own = names.save_prefix(begun.number, begun.token)
    name = {"a head": f"{own}head", "a path": f"{own}000000/../x"}.get(whose, newest.name)
    request = replace(await node.upload(begun), objects=(replace(newest, name=name),))
    with pytest.raises(InvalidRequest, match="neither its own nor its base's"):
        await node.finish(request)
    await asyncio.sleep(2)
    assert await service.stored() == [1, 2]


@on_cluster
async def test_a_snapshot_is_not_listed_without_its_objects_or_behind_the_newest(service):
    node = service.node()
    await node.save()
    behind = node.positions()[:1]
    await node.save()
    request = await node.upload(await node.begin())
    reply = await node.finish(replace(request, positions=(*behind, request.positions[1])))
    assert (reply.outcome, reply.problem) == (LATE, "it is behind snapshot 2 in some partition")
    request = await node.upload(await node.begin())
    missing = SnapshotObject(name=names.part_name(request.number, request.token, 1), size=1)
    with pytest.raises(InvalidRequest, match="is missing"):
        await node.finish(replace(request, objects=(*request.objects, missing)))
    assert await service.listed() == [2, 1]


@on_cluster
async def test_a_snapshot_that_the_channel_cannot_continue_is_refused_or_evicted(service):
    node = service.node(keep=KeepOptions())
    await node.save()
    request = await node.upload(await node.begin())
    await service.write()
    await service.rows.trim("latest", force=True)
    with pytest.raises(OutOfRange):
        await node.finish(request)
    found = await node.load()
    assert (found.head, [(one.number, one.is_damage) for one in found.faults]) == (
        None,
        [(1, False)],
    )
    await node.save()
    assert await service.listed() == [3]


@on_cluster
async def test_finishing_and_aborting_may_be_repeated(service):
    node = service.node()
    await service.write()
    begun = await node.begin()
    request = await node.upload(begun)
    replies = [await node.finish(request), await node.finish(request), await node.abort(begun)]
    assert [reply.outcome for reply in replies] == [LISTED] * 3
    begun = await node.begin()
    request = await node.upload(begun)
    replies = [await node.abort(begun), await node.abort(begun), await node.finish(request)]
    assert [reply.outcome for reply in replies] == [LATE] * 3
    assert await service.stored() == [1]


@on_cluster
async def test_a_killed_saver_leaves_nothing_although_no_save_follows(service):
    node = service.node()
    await service.write()
    begun = await node.begin()
    request = await node.upload(begun)
    await node.keep_reporting(60, saving_number=1)
    assert await service.stored() == [1]
    await asyncio.sleep(35)
    assert await service.stored() == []
    assert (await node.report(saving_number=1)).lost_saves == ["a"]
    await node.upload(begun)  # it was still in flight
    await asyncio.sleep(125)
    assert await service.stored() == []
    assert (await node.finish(request)).outcome == LATE


@on_cluster
async def test_a_saver_that_closes_gives_way_at_once(service):
    await service.node().begin()
    await service.node().report(state=replicas.CLOSED)
    assert (await service.node("b").begin()).outcome == GRANTED


@on_cluster
async def test_a_snapshot_that_is_not_needed_still_applies_what_to_keep(service):
    await service.node(keep=KeepOptions(snapshots=3)).save(3)
    node = service.node(keep=replace(TRIMS, snapshots=2))
    assert (await node.begin(applied=node.positions())).outcome == NEWER
    assert (await service.listed(), await service.rounds_left()) == ([3, 2], [3])


@on_cluster
async def test_replicas_of_single_partitions_have_their_own_lists(service):
    await service.node(partition=1).save(3)
    await service.node(partition=0, keep=KeepOptions()).save()
    found = await service.rows.replicas()
    assert [(one.partition, len(one.snapshots)) for one in found] == [(0, 1), (1, 2)]
    assert await service.rows.partition(1).replicas() == found[1:]
    assert [(await service.rows.partition(at).count()).messages for at in (0, 1)] == [4, 2]
    with pytest.raises(NotFound, match="has no replica 'state'"):
        await service.rows.delete_replica("state")
    await service.rows.partition(0).delete_replica("state")
    assert await service.client.replicas() == found[1:]


# --- loading ---


@on_cluster
async def test_a_loader_keeps_its_snapshot_and_the_later_messages_until_it_follows(service):
    saver, loader = service.node(), service.node("b")
    await saver.save()
    assert (await loader.load()).head.number == 1
    await saver.save(4)
    assert (await service.stored(), await service.rounds_left()) == ([1, 4, 5], [2, 3, 4, 5])
    assert [one.is_retired for one in (await service.described()).snapshots] == [False, False, True]
    await loader.follow()
    assert (await service.stored(), await service.rounds_left()) == ([4, 5], [5])


@on_cluster
async def test_a_node_that_found_no_snapshot_keeps_the_start(service):
    saver, loader = service.node(), service.node("b")
    await saver.register()
    assert (await loader.load()).head is None
    await saver.save(3)
    assert await service.rounds_left() == [1, 2, 3]
    await loader.report(state=replicas.CLOSED)
    await asyncio.sleep(2)
    assert await service.rounds_left() == [3]


@on_cluster
async def test_neither_a_killed_nor_a_stuck_loader_holds_for_ever(service, monkeypatch):
    monkeypatch.setattr(nodes, "LONGEST_MS", 100_000)
    saver, stuck, killed = service.node(), service.node("b"), service.node("c")
    held = {"state": replicas.CATCHING_UP, "loading": "state"}
    for loader in (stuck, killed):
        await saver.save()
        await loader.report(loading_number=(await loader.load()).head.number, **held)
    await saver.save(2)
    await stuck.keep_reporting(40, loading_number=1, **held)
    assert await service.stored() == [1, 3, 4]
    assert [node.loading for node in (await service.described()).nodes] == [1, None]
    await stuck.keep_reporting(65, loading_number=1, **held)
    assert await service.stored() == [3, 4]


@on_cluster
async def test_a_load_that_blocks_its_reports_keeps_its_lease(service):
    await service.node().save()
    await service.node("b").load()
    await service.node().save(2)
    await asyncio.sleep(90)
    assert await service.stored() == [1, 2, 3]


@on_cluster
async def test_a_seeded_node_renews_its_lease_under_the_other_name(service):
    await service.node().save()
    assert (await service.node("b", "v2").load()).listed == 0
    await service.node("b").load()
    await service.node().save(2)
    held = {"state": replicas.CATCHING_UP, "loading": "state", "loading_number": 1}
    await service.node("b", "v2").keep_reporting(60, **held)
    assert await service.stored() == [1, 2, 3]
    await asyncio.sleep(35)
    assert await service.stored() == [2, 3]


@on_cluster
async def test_a_damaged_snapshot_comes_last_and_one_that_was_only_skipped_stays(service):
    node = service.node()
    await node.save(2)
    newest = (await node.load()).head
    assert (await node.load(skip=[2])).head.number == 1
    assert (await service.node("b").load()).head.number == 2
    await service.ask(
        replicas.ReportDamage(replica=node.ref, number=2, token=newest.token, problem="bad part")
    )
    found = await node.load()
    assert (found.head.number, [one.problem for one in found.faults]) == (1, ["bad part"])
    assert (await node.load(skip=[1])).head.number == 2
    await node.save()
    assert await service.listed() == [3, 1]


@on_cluster
async def test_whichever_object_is_lost_a_snapshot_loads(service):
    node = service.node()
    await node.save(4, is_incremental=True)
    objects = await service.objects()
    for lost in await objects.list():
        data = bytes(await objects.get(lost.name))
        await objects.delete(lost.name)
        left = {obj.name for obj in await objects.list()}
        heads = filter(None, [(await node.load(skip=[other])).head for other in (3, 4)])
        whole = [all(full_name(x.folder, obj) in left for obj in x.objects) for x in heads]
        assert whole.count(True) == 1
        await objects.put(lost.name, data)


@on_cluster
async def test_history_keeps_a_snapshot_from_before_its_span(service):
    node, times = service.node(keep=replace(TRIMS, history_s=25)), []
    for _ in range(6):
        await asyncio.sleep(10)
        times.append((service.store.environment.runtime.now_us(), node.positions()))
        await node.save()
    assert (await service.listed(), await service.rounds_left()) == ([6, 5, 4, 3], [4, 5, 6])
    until_us, until = times[4]
    assert (await node.load(until_us=until_us)).head.number == 4
    assert (await node.load(until=until)).head.number == 4
    assert (await node.load(until_us=times[1][0])).head is None


# --- backups, and other logs ---


@on_cluster
async def test_nothing_is_released_while_a_backup_runs(service):
    node = service.node()
    await node.save(2)
    async with await backup_of(service):
        await node.save(2)
        await asyncio.sleep(15)
        assert (await service.stored(), await service.rounds_left()) == ([1, 2, 3, 4], [2, 3, 4])
    await asyncio.sleep(15)
    assert (await service.stored(), await service.rounds_left()) == ([3, 4], [4])


@on_cluster
async def test_the_service_cleans_a_log_of_its_own_store(service):
    node = service.node(log=await service.store.create_log("saved"))
    await node.log.objects.put("mine", b"x")
    assert (await node.save(3)).sweeps == []
    assert await service.stored("saved") == [2, 3]
    async with await backup_of(service, "saved"):
        await service.client.delete_channel("rows")
        assert await service.stored("saved") == [2, 3]
    await asyncio.sleep(15)
    assert [obj.name for obj in await node.log.objects.list()] == ["mine"]
    assert await service.store.list_logs(names.LOG_PREFIX) == []


@on_cluster
async def test_a_client_is_told_what_to_delete_in_another_store(service):
    node = service.node(log=await service.store.create_log("saved"))
    for _ in range(3):
        await service.write()
        begun = await node.begin(log_id="0" * 32, store="s3://other")
        reply = await node.finish(await node.upload(begun))
    stored = [obj.name for obj in await node.log.objects.list()]
    assert garbage.garbage(reply.sweeps[0], stored) == stored[:1]
    assert (await service.described()).stored_bytes == 0
    left = (await service.ask(replicas.DeleteReplica(replica=node.ref, force=True))).left
    assert [(folder.log, folder.store) for folder in left] == [("saved", "s3://other")]
    assert await service.stored("saved") == [1, 2, 3]


# --- deleting ---


@on_cluster
async def test_a_deletion_needs_force_for_a_running_node_or_the_only_state(service):
    node = service.node()
    await node.save()
    await node.report()
    with pytest.raises(InvalidRequest, match="it runs on node a"):
        await service.rows.delete_replica("state")
    await node.report(state=replicas.CLOSED)
    await node.save(2)
    with pytest.raises(InvalidRequest, match="lost its first messages"):
        await service.rows.delete_replica("state")
    await service.node(name="v2").save()
    await service.rows.delete_replica("state")
    await service.rows.delete_replica("v2", force=True)
    await service.rows.delete_replica("v2", missing_ok=True)
    assert (await service.rows.replicas(), await service.stored()) == ([], [])
    assert (await service.rows.trim("latest")).held_by is None


@on_cluster
async def test_a_name_that_was_deleted_during_a_save_begins_anew(service):
    late, new = service.node(), service.node("b")
    await service.write()
    begun = await late.begin()
    await service.rows.delete_replica("state", force=True)
    await new.save()
    assert (await late.finish(await late.upload(begun))).outcome == LATE
    await asyncio.sleep(125)
    assert len(await (await service.objects()).list()) == 2
    assert (await new.load()).head.node == "node b"


@on_cluster
async def test_deleting_a_channel_deletes_its_hidden_log(service):
    node = service.node()
    await node.save()
    objects = await service.objects()
    await service.client.delete_channel("rows")
    with pytest.raises(NotFound):
        await objects.list()
    with pytest.raises(NotFound):
        await node.begin()
    assert await (await service.client.create_channel("rows")).replicas() == []


@on_cluster
async def test_a_user_s_log_with_the_hidden_log_s_name_is_left_alone(service):
    name = names.hidden_log(service.vcid)
    await service.store.create_log(name)
    with pytest.raises(InvalidRequest, match="needs the name of log"):
        await service.node().register()
    await service.client.delete_channel("rows")
    assert name in await service.store.list_logs()


# --- a new coordinator ---


@on_cluster(members=2)
async def test_leases_outlive_their_coordinator(service):
    saver, loader = service.node(), service.node("b")
    await saver.save()
    await loader.load()
    await saver.save()
    await service.write()
    request = await saver.upload(await saver.begin())
    await service.replace_coordinator()
    assert (await service.node("c").begin()).outcome == BUSY
    assert (await saver.finish(request)).outcome == LISTED
    assert (await service.stored(), await service.rounds_left()) == ([1, 2, 3], [2, 3])


@pytest.mark.parametrize("step", ["put_head", "change", "is_held"])
@on_cluster(members=2)
async def test_a_successor_finishes_a_listing_without_the_saver(service, monkeypatch, step):
    node, real, reached = service.node(), getattr(HiddenLog, step), asyncio.Event()
    await node.save(2)
    await service.write()
    request = await node.upload(await node.begin())

    async def and_hang(*arguments):
        await real(*arguments)
        reached.set()
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(HiddenLog, step, and_hang)
        finishing = asyncio.ensure_future(node.finish(request))
        await reached.wait()
    killing = asyncio.ensure_future(service.replace_coordinator())
    await asyncio.sleep(0)
    finishing.cancel()
    await killing
    await asyncio.sleep(45)
    assert (await service.stored(), await service.rounds_left()) == ([2, 3], [3])


@pytest.mark.parametrize("is_current", [False, True])
@on_cluster
async def test_a_deposed_coordinator_does_not_act_on_what_it_remembers(service, is_current):
    late, node = service.node(), service.node("b")
    await late.save(2)
    (term,) = service.terms()
    keeper = await term.replicas.keeper(late.ref)
    request = await late.upload(await late.begin())
    # A second keeper with the same memory stands for a process that was paused.
    paused = Keeper(
        keeper.log, keeper.partitions, keeper.name, nodes.Nodes(), lambda: None, lambda _: False
    )
    await paused.refresh()
    await asyncio.sleep(35)
    await node.save(2)
    if is_current:
        request = replace(request, objects=(), positions=node.positions())
    assert (await paused.finish_save(request)).outcome == LATE
    await paused.tend()
    assert (await service.listed(), await service.stored()) == ([5, 4], [4, 5])
    assert await service.rounds_left() == [4]


@pytest.mark.deep
@pytest.mark.parametrize("seed", in_ci([0], range(12)))
@on_cluster(members=3)
async def test_savers_and_a_loader_go_on_while_members_are_killed(service, seed):
    chance, stops = random.Random(seed), asyncio.Event()

    async def save(node):
        while not stops.is_set():
            await asyncio.sleep(chance.random() * 3)
            async with turn:
                await service.write()
            if (begun := await node.begin()).outcome == GRANTED:
                request = await node.upload(begun)
                shared = begun.base.objects[:3] if begun.base else ()
                if chance.random() < 0.9:  # otherwise this node is killed
                    await node.finish(replace(request, objects=(*request.objects, *shared)))

    async def load(node):
        while not stops.is_set():
            head = (await node.load()).head
            await asyncio.sleep(chance.random() * 10)
            if head is not None:
                stored = {obj.name for obj in await (await service.objects()).list()}
                assert {full_name(head.folder, obj) for obj in head.objects} <= stored
                # This raises OutOfRange if a trim has passed the snapshot.
                start = Position(head.positions[1].seq, head.positions[1].index)
                async for _ in service.rows.partition(1).consume(start, end="tail"):
                    pass
            await node.follow()

    turn = asyncio.Lock()
    async with asyncio.TaskGroup() as group:
        for work in (save(service.node("a")), save(service.node("b")), load(service.node("c"))):
            group.create_task(work)
        for _ in range(4):
            await asyncio.sleep(chance.random() * 15)
            await service.replace_coordinator()
        stops.set()
    await service.node("c").report(state=replicas.CLOSED)
    await asyncio.sleep(replicas.LOAD_LEASE_MS / 1000 + 5)
    listed = await service.listed()
    heads = [(await service.node().load(skip=[other])).head for other in listed]
    needed = {full_name(head.folder, obj) for head in heads for obj in head.objects}
    needed |= {names.head_name(head.replica_id, head.number, head.token) for head in heads}
    assert len(heads) == 2
    assert {obj.name for obj in await (await service.objects()).list()} == needed


# --- costs ---


@on_cluster
async def test_small_replicas_take_few_requests_and_idle_ones_none(service, monkeypatch):
    asked = []
    for kind, methods in (
        (SimMetadata, ("get", "put", "list", "remove")),
        (SimObjectStore, ("get", "create", "list", "delete", "head")),
    ):
        for method in methods:
            monkeypatch.setattr(kind, method, _noting(getattr(kind, method), asked))

    def taken():
        log_id, name = objects._log_id, names.hidden_log(service.vcid)
        count = sum(log_id in key or name in key for key in asked)
        asked.clear()
        return count

    async def save_tiny():
        await service.write()
        begun = await node.begin()
        fields = {"number": begun.number, "token": begun.token, "positions": node.positions()}
        await node.finish(replicas.FinishSave(replica=node.ref, size=1, root=b"x", **fields))

    node = service.node()
    await save_tiny()
    await save_tiny()
    objects = await service.objects()
    taken()
    await save_tiny()
    assert taken() <= 12
    await node.register()
    assert (await node.load()).head.root == b"x"
    await node.follow()
    assert taken() <= 4
    await node.keep_reporting(300)
    assert (await service.described()).nodes[0].lag_messages == 0
    assert taken() == 0


def _noting(real, asked):
    def noted(self, key, *arguments, **keywords):
        asked.append(str(key))
        return real(self, key, *arguments, **keywords)

    return noted


# --- operators ---


@on_cluster
async def test_all_channels_are_described_in_pages_despite_a_damaged_one(service, monkeypatch):
    monkeypatch.setattr(handlers, "DESCRIBED_AT_ONCE", 1)
    await service.node().save()
    for name in ("a", "z"):
        await service.client.create_channel(name)
        ref = replicas.ReplicaRef(channel=name, name="state")
        await service.ask(replicas.RegisterReplica(replica=ref))
    store, log_id = service.store.environment.catalog.store, (await service.objects())._log_id
    (record,) = await store.list(keys.cursors(log_id))
    await store.put(record.key, record.value[:-9], expect=record.version)
    await service.replace_coordinator()
    found = [(one.channel, one.name, bool(one.problem)) for one in await service.client.replicas()]
    assert found == [("a", "state", False), ("rows", "", True), ("z", "state", False)]
    await service.client.delete_channel("rows")


@on_cluster
async def test_reports_beyond_the_bound_are_not_shown_but_renew_their_leases(service, monkeypatch):
    monkeypatch.setattr(handlers, "REPORTS_BYTES", 1_500)
    await service.write()
    await service.node("shown").report()
    await service.node().begin()
    for _ in range(8):
        await service.node().keep_reporting(5, saving_number=1)
        await service.node("shown").report()
    assert [node.name for node in (await service.described()).nodes] == ["node shown"]
    assert (await service.node("b").begin()).outcome == BUSY


@on_cluster
async def test_each_node_has_its_own_lag(service):
    stuck, current = service.node("stuck"), service.node("current")
    await service.write()
    await stuck.report(error="disk full", failed_saves=2)
    for _ in range(3):
        await service.write()
    await asyncio.sleep(20)
    await current.report()
    await service.node("new").report(state=replicas.LOADING, bookmark="")
    found = await service.described()
    lags = [(one.name, one.lag_messages, one.lag_s and round(one.lag_s)) for one in found.nodes]
    assert lags == [("node current", 0, 0), ("node new", None, None), ("node stuck", 6, 20)]
    assert (found.nodes[2].error, round(found.nodes[2].silent_s)) == ("disk full", 20)
    assert not found.holds_messages
    await asyncio.sleep(62)
    assert [node.name for node in (await service.described()).nodes] == ["node new"]


@on_cluster
async def test_snapshots_count_in_a_quota_which_never_refuses_a_replacement(service):
    member = next(iter(service.cluster.town.sides.values())).member
    await service.node().save(2)
    await service.write()
    await member.access.change(lambda x: users.with_quota(x, "rows", Quota(bytes_kept=1_500)))
    await asyncio.sleep(10)
    with pytest.raises((Overloaded, Unavailable), match="1500 bytes kept"):
        await service.write()
    with pytest.raises(Overloaded, match="1500 bytes kept"):
        await service.node(name="other").begin()
    node = service.node()
    await node.begin()
    assert (await node.finish(await node.upload(await node.begin()))).outcome == LISTED
    await service.rows.delete_replica("state", force=True)
    await asyncio.sleep(10)
    await service.write()


@pytest.mark.parametrize(
    "fields",
    [{"session": ""}, {"session": "x" * 65}, {"name": "a/b"}, {"keep": KeepOptions(snapshots=0)}],
)
@on_cluster
async def test_invalid_values_create_nothing(service, fields):
    with pytest.raises(InvalidRequest):
        await service.node(**fields).begin()
    assert await service.store.list_logs(names.LOG_PREFIX) == []
