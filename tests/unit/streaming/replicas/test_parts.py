"""The parts of snapshots on their way through members: names, failures, quotas and full disks."""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest
from tests.unit.streaming.replicas.service_kit import on_cluster

import woodpecker as wp
from woodpecker.log.replicas.part_store import Need
from woodpecker.log.rules.disk_space import DiskSpace
from woodpecker.log.rules.snapshot_parts import OBJECT_BYTES
from woodpecker.streaming.client.replicas.member_part_store import MemberPartStore
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.records import MOST_OBJECTS, KeepOptions
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.node.parts import LEASE_AGE_MS, Parts

DATA = bytes(range(250)) * 40
NEED = Need(0, 0)


class Save:
    """A save that has been granted, and its place."""

    @classmethod
    async def begin(cls, service, **options):
        await service.write()
        self = cls()
        self.service, self.node = service, service.node(**options)
        self.begun = await self.node.begin()
        self.place = self.place_of(self.node.ref)
        return self

    def place_of(self, ref):
        return MemberPartStore(
            self.service.client.environment, channel=ref.channel, vcid=ref.vcid, replica=ref.name,
            is_whole=ref.is_whole, prefix=self.begun.folder.prefix, log=self.begun.folder.log,
        )  # fmt: skip

    def name(self, counter=0):
        return names.part_name(self.begun.number, self.begun.token, counter)

    async def put_all(self, count):
        await asyncio.gather(*(self.place.put(self.name(at), DATA, NEED) for at in range(count)))

    async def get_all(self, count):
        found = await asyncio.gather(
            *(self.place.get(self.name(at), 0, len(DATA)) for at in range(count))
        )
        assert found == [DATA] * count


async def seconds_of(work):
    began = asyncio.get_running_loop().time()
    await work
    return asyncio.get_running_loop().time() - began


async def set_quota(service, **limits):
    access = AccessRecords(service.cluster.records, service.cluster.town.runtime)
    await access.change(lambda old: users.with_quota(old, "rows", Quota(**limits)))
    await access.wait_until_known()


@pytest.mark.parametrize("partition", [None, 0, 1])
@on_cluster
async def test_a_part_is_stored_once_and_read_by_ranges(service, partition):
    save = await Save.begin(service, partition=partition)
    for _ in range(2):
        await save.put_all(1)
    with pytest.raises(wp.AlreadyExists):
        await save.place.put(save.name(), b"other", NEED)
    assert await save.place.get(save.name(), 10, 5) == DATA[10:15]
    assert await save.place.get(save.name(), len(DATA) - 1, 5) == DATA[-1:]
    assert await save.place.get(save.name(), len(DATA) + 1, 5) == b""
    assert await save.place.get(save.name(1), 0, 5) is None
    for start, length in (-1, 1), (0, 0), (0, OBJECT_BYTES + 1):
        with pytest.raises(wp.InvalidRequest, match="a read must have"):
            await save.place.get(save.name(), start, length)
    for data in b"", bytes(OBJECT_BYTES + 1):
        with pytest.raises(wp.InvalidRequest, match="a part must have"):
            await save.place.put(save.name(1), data, NEED)


@on_cluster
async def test_only_the_names_of_the_running_save_can_be_written(service):
    save = await Save.begin(service)
    number, token = save.begun.number, save.begun.token
    for name in (
        names.part_name(number + 1, token, 0), names.part_name(number, "0" * 32, 0),
        names.save_prefix(number, token) + names.HEAD, save.name(MOST_OBJECTS), save.name() + "0",
        f"../{save.name()}", "",
    ):  # fmt: skip
        with pytest.raises(wp.Conflict, match="not one of its own"):
            await save.place.put(name, DATA, NEED)
    assert await service.stored() == []
    await save.put_all(1)
    await save.node.abort(save.begun)
    await asyncio.sleep(LEASE_AGE_MS / 1000 + 1)
    with pytest.raises(wp.Conflict, match="this save has ended"):
        await save.put_all(1)
    assert await service.stored() == []


@on_cluster
async def test_another_replica_partition_or_channel_gives_no_access(service):
    save = await Save.begin(service)
    await save.put_all(1)
    await service.client.create_channel("other")
    ref = save.node.ref
    for other in (
        replace(ref, name="second"), replace(ref, channel="other"),
        replace(ref, channel="rows:1", is_whole=False), replace(ref, is_whole=False),
    ):  # fmt: skip
        (node := service.node()).ref = other
        await node.begin()
        with pytest.raises(wp.NotFound):
            await save.place_of(other).get(save.name(), 0, 1)
        with pytest.raises(wp.Conflict):
            await save.place_of(other).put(save.name(1), DATA, NEED)
    with pytest.raises(wp.InvalidRequest, match="only a partition"):
        await save.place_of(replace(ref, channel="rows:1")).get(save.name(), 0, 1)
    with pytest.raises(wp.InvalidRequest):
        await save.place.get(f"../{save.name()}", 0, 1)


@on_cluster
async def test_only_the_replicas_own_folder_of_a_users_log_can_be_read(service):
    log = await service.store.create_log("saved")
    save = await Save.begin(service, log=log)
    folder = save.begun.folder
    for name in folder.prefix + save.name(), "private/key":
        await log.objects.put(name, DATA)
    await save.get_all(1)
    with pytest.raises(wp.Conflict):
        await save.put_all(1)
    save.begun = replace(save.begun, folder=replace(folder, prefix="private/"))
    with pytest.raises(wp.NotFound):
        await save.place_of(save.node.ref).get("key", 0, 1)


@pytest.mark.parametrize("deleted", ["replica", "channel"])
@on_cluster
async def test_a_deletion_is_not_taken_for_damage(service, deleted):
    save = await Save.begin(service)
    await save.put_all(1)
    if deleted == "replica":
        await service.rows.delete_replica("state", force=True)
    else:
        await service.client.delete_channel("rows")
    await asyncio.sleep(60)
    with pytest.raises(wp.NotFound):
        await save.get_all(1)


@on_cluster(members=3)
async def test_parts_are_spread_over_the_members_and_survive_the_death_of_one(service, monkeypatch):
    cluster, served, answer = service.cluster, Counter(), Parts.answer
    for number in range(3):
        await service.client.create_channel(f"own{number}", own_log=True)
    await cluster.settle()

    async def counted(parts, request):
        served[parts._context.node] += 1
        if served.total() == 90:
            asyncio.get_running_loop().call_soon(cluster.kill, parts._context.node)
        return await answer(parts, request)

    save = await Save.begin(service)
    # Each member first reads the replica's record, and the quickest would take all parts meanwhile.
    await save.put_all(9)
    monkeypatch.setattr(Parts, "answer", counted)
    await save.put_all(60)
    # A member that answers sooner gets more.
    assert len(served) == 3 and max(served.values()) < served.total() * 2 / 3
    await save.get_all(60)
    assert len(cluster.nodes) == 2


@on_cluster
async def test_a_request_ends_when_no_member_answers(service):
    save = await Save.begin(service)
    service.cluster.kill("n0")
    with pytest.raises(wp.Unavailable, match=r"saving a snapshot of replica 'state'.*no progress"):
        await save.put_all(1)


@on_cluster
async def test_a_quota_slows_loads_and_saves_but_saves_take_nothing_from_producers(service):
    await set_quota(service, bytes_s=10 * len(DATA), read_bytes_s=len(DATA))
    save = await Save.begin(service)
    lease = asyncio.ensure_future(save.node.keep_reporting(200, saving_number=save.begun.number))
    saving = asyncio.ensure_future(seconds_of(save.put_all(100)))
    await asyncio.sleep(3)
    async with service.rows.producer() as producer:
        assert await seconds_of(producer.send(DATA)) < 0.5
    assert 8 < await saving < 15
    # This takes longer than the client's timeout.
    assert 90 < await seconds_of(save.get_all(100)) < 130
    await lease


@on_cluster
async def test_a_save_leaves_the_server_its_room(service, monkeypatch):
    save = await Save.begin(service, keep=KeepOptions())

    async def measure(_):
        return DiskSpace(total_bytes=10 << 30, free_bytes=1 << 30, headroom_bytes=128 << 20)

    disks = service.cluster.nodes["n0"]._context.client.environment.disks
    monkeypatch.setattr(disks, "measure", measure)
    with pytest.raises(wp.NotWritten, match="too little room"):
        await save.place.put(save.name(), DATA, Need(900 << 20, 900 << 20))
    assert await service.stored() == []
    await save.place.put(save.name(), DATA, Need(100 << 20, 900 << 20))
