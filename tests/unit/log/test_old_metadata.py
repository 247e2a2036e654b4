"""Old metadata put beside newer data: it is noticed, nothing is deleted, and a repair helps."""

from dataclasses import replace

import pytest
from tests.unit.log.test_replica import with_snapshots

import woodpecker as wp
from woodpecker.app.client import connect_through
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.formats import keys, notes
from woodpecker.log.formats.records import encode_manifest
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.objects import ObjectMetadata
from woodpecker.log.replicas import snapshot_checks
from woodpecker.log.replicas.snapshots import SnapshotStore
from woodpecker.log.rules.commands import TrimLog
from woodpecker.log.rules.manifest import Anchor, Manifest
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.log.upkeep.collect import collect_log
from woodpecker.log.upkeep.deletion import finish_deletions
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.observability.base import SILENT
from woodpecker.observability.names import Event
from woodpecker.tools.backup.problems import advice_for
from woodpecker.tools.repair.store import apply_repair, plan_repair


async def test_a_sweep_with_old_metadata_deletes_nothing() -> None:
    async with wp.connect("memory://", background=False) as client:
        env = client.environment
        log = await client.create_log("a")
        async with await log.open_writer() as writer:
            await writer.append(b"one")
        old = await env.catalog.store.get(keys.manifest("a"))
        assert old is not None
        async with await log.open_writer() as writer:
            await writer.append(b"two")
        await client.run_background("a")
        now = await env.catalog.store.get(keys.manifest("a"))
        assert now is not None
        await env.catalog.store.put(now.key, old.value, expect=now.version)
        objects = env.adapters.objects("")
        before = [info.key async for page in objects.list(log.log_id) for info in page]
        with pytest.raises(wp.Corrupt, match="old copy of the metadata"):
            await collect_log(env, "a")
        assert [info.key async for page in objects.list(log.log_id) for info in page] == before


@pytest.fixture
async def client():
    async with wp.connect("memory://", background=False) as opened:
        yield opened


async def write(log, *payloads):
    async with log.open_writer() as writer:
        return await writer.append_many(payloads)


async def put_back(client, old):
    store = client.environment.catalog.store
    for record in await store.list("meta/"):
        await store.remove(record.key, expect=record.version)
    for record in old:
        await store.put(record.key, record.value, expect=None)


async def repair(client):
    findings = await apply_repair(client.environment, await plan_repair(client.environment))
    assert findings.changes and not findings.problems


async def test_a_running_client_notices_at_once_and_goes_on_after_the_repair(client):
    log = await client.create_log("a")
    old = await client.environment.catalog.store.list("meta/")
    await write(log, b"one")
    await put_back(client, old)
    for call in (log.tail, log.describe, log.verify):
        with pytest.raises(StaleMetadata):
            await call()
    await repair(client)
    assert await write(log, b"two") == range(1, 2)


async def test_old_metadata_is_not_reported_as_damage():
    events = []

    class Events(type(SILENT)):
        def event(self, name, **fields):
            events.append(name)

    async with wp.connect("memory://", background=False, observer=Events()) as client:
        log = await client.create_log("a")
        old = await client.environment.catalog.store.list("meta/")
        await write(log, b"one")
        await put_back(client, old)
        for call in (log.verify, log.read().__anext__):
            with pytest.raises(StaleMetadata) as raised:
                await call()
    assert Event.CORRUPT not in events
    # A backup would advise to delete the log, which a repair brings back whole.
    assert advice_for([raised.value]) == ""


@pytest.mark.parametrize(
    ("job", "has_sealed"), [(drop_trimmed, False), (drop_trimmed, True), (seal_log, True)]
)
async def test_a_manifest_that_lacks_only_a_seal_or_a_drop_is_called_old(client, job, has_sealed):
    log, env = await client.create_log("a"), client.environment
    for payload in (b"one", b"two"):
        async with log.open_writer(producer="p") as writer:
            await writer.append_many([payload], sequence=writer.next_sequence)
    if has_sealed:
        await seal_log(env, "a", once=True)
    await write(log, b"three")
    await env.catalog.change("a", TrimLog(log_id=log.log_id, before=2, visible=3))
    old = await env.catalog.store.list("meta/")
    await seal_log(env, "a")
    await drop_trimmed(env, "a")
    await put_back(client, old)
    with pytest.raises(StaleMetadata):
        await job(env, "a")
    await repair(client)
    assert [entry.payload async for entry in log.read()] == [b"three"]


async def test_an_intact_snapshot_is_not_called_damaged_because_the_metadata_is_old(client):
    log, env = await client.create_log("a"), client.environment
    old = await env.catalog.store.list("meta/")
    await with_snapshots(log, 1)
    manifest, snapshots = await env.catalog.read("a"), SnapshotStore(env, "a", log.log_id, "state")
    (snapshot,) = await snapshots.kept()
    await put_back(client, old)
    with pytest.raises(StaleMetadata):
        await snapshots.is_damaged(snapshot)
    with pytest.raises(StaleMetadata):
        await snapshot_checks._is_intact(env, manifest, "state", snapshot)


async def test_an_old_version_of_the_manifests_object_is_refused_and_repaired():
    bucket, runtime, key = MemoryBucket(), SystemRuntime(), keys.manifest("a")

    def connect():
        options = {"runtime": runtime, "background": False, "observer": SILENT}
        return connect_through(MemoryObjectStore(bucket, runtime), "s3://bucket/wal", **options)

    objects = MemoryObjectStore(bucket, runtime)
    async with connect() as client:
        assert isinstance(client.environment.catalog.store, ObjectMetadata)
        log = await client.create_log("a")
        await write(log, b"one")
        old, _ = await objects.get(key)
        await write(log, b"two")
        await client.run_background("a")
        await write(log, b"three")
    await objects.replace(key, bytes(old), etag=(await objects.head(key)).etag)
    before = [info async for page in objects.list(log.log_id) for info in page]
    async with connect() as client:
        with pytest.raises(StaleMetadata):
            await write(await client.open_log("a"), b"lost")
        with pytest.raises(StaleMetadata):
            await collect_log(client.environment, "a")
        assert [info async for page in objects.list(log.log_id) for info in page] == before
        await repair(client)
        log = await client.open_log("a")
        assert await write(log, b"four") == range(3, 4)
        assert [one.payload async for one in log.read()] == [b"one", b"two", b"three", b"four"]


async def test_a_takeover_lists_twice_and_appends_and_rolls_never(client, monkeypatch):
    await write(await client.create_log("a", segment_max_blocks=2), b"one")
    objects, listed = client.environment.adapters.objects(""), []
    real = objects.list
    monkeypatch.setattr(objects, "list", lambda at, **more: listed.append(at) or real(at, **more))
    async with (await client.open_log("a")).open_writer() as writer:
        for _ in range(9):
            await writer.append(b"more")
        assert len(listed) == 2


async def test_an_import_that_has_finished_is_not_cleared_away(client, tmp_path):
    log, env = await client.create_log("a"), client.environment
    await write(log, b"one")
    await log.export(str(tmp_path / "a"))
    await client.import_log("b", str(tmp_path / "a"))
    full, version = await env.catalog.look("b")
    reserved = Manifest(name="b", log_id=full.log_id, created_at_ms=0, deleting=True)
    await env.catalog.store.put(keys.manifest("b"), encode_manifest(reserved), expect=version)
    restarted = replace(env, catalog=Catalog(env.catalog.store, env.runtime))
    with pytest.raises(StaleMetadata):
        await finish_deletions(restarted, "b")
    await repair(client)
    assert [one.payload async for one in (await client.open_log("b")).read()] == [b"one"]


async def test_a_replica_gets_back_the_snapshot_that_its_log_was_trimmed_to(client):
    log, loaded = await client.create_log("a"), []
    old = await client.environment.catalog.store.list("meta/")
    await write(log, b"one")
    uses = {"save": lambda file: file.write(b"state"), "load": lambda f: loaded.append(f.read())}
    async with log.replica(
        lambda _: None, name="state", keep_snapshots=1, trim=True, **uses
    ) as replica:
        await replica.snapshot()
    await client.run_background()
    await put_back(client, old)
    await repair(client)
    async with log.replica(lambda _: None, name="state", **uses):
        assert loaded == [b"state"]


async def test_a_store_that_takes_no_note_is_freed_up_to_the_last_segment(client, monkeypatch):
    log, env = await client.create_log("a"), client.environment
    for _ in range(3):
        await write(log, b"one")
    await log.trim(3)

    async def refuse(*_):
        raise wp.NotWritten("the bucket is full")

    monkeypatch.setattr(env.adapters.objects(""), "create", refuse)
    assert await drop_trimmed(env, "a") == 2
    monkeypatch.undo()
    assert await drop_trimmed(env, "a") == 1


async def test_a_deletion_ends_although_it_has_already_removed_the_register(client):
    log, env = await client.create_log("a"), client.environment
    gone = keys.register(log.log_id, 0, log.log_id)
    begun = replace(await env.catalog.read("a"), epoch=1, deleting=True, register_key=gone)
    await client.delete_log("a")
    version = (await env.catalog.load("a")).version
    await env.catalog.store.put(keys.manifest("a"), encode_manifest(begun), expect=version)
    await finish_deletions(env, "a")
    assert (await env.catalog.load("a")).manifest.is_tombstone


def test_the_keys_of_notes_stay_as_commit_d63d61fd_wrote_them():
    anchor = Anchor(first_segment=3, seq=12)
    log = Manifest(name="orders", log_id="ab" * 16, created_at_ms=0, anchor=anchor)
    under = "ab" * 16 + "/sealed/note-"
    assert notes.anchor(log) == under + "anchor-000000000003-00000000000000000012"
    assert notes.moved(log) == under + "moved-object-99aa06d3014798d86001c324468d497f"
    assert notes.name_prefix("orders") == "names/b4/b47e5f278b024151d3047ab9cc789b9d-"


def test_the_keys_of_options_and_journals_stay_readable():
    note = notes.parse(f"{'ab' * 16}/sealed/note-options-000000000007-{'cd' * 16}")
    assert (note.kind, note.number, note.digest) == (notes.OPTIONS, 7, "cd" * 16)
    assert notes.journal(notes.noted_journal("journals/n1/ef")) == "journals/n1/ef"


@pytest.mark.parametrize(
    "kind", [notes.NAMES, "anchor", "moved-file", "moved-object", "options-000000000002"]
)
async def test_verify_names_a_damaged_note_and_rewrites_it(tmp_path, kind):
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("a", mode="object")
        for mode in ("file", "object"):
            await write(log, b"one")
            await log.alter(mode=mode)
        await log.trim(1)
        await client.run_background("a")
        objects = client.environment.adapters.objects("")
        (key,) = [one.key async for page in objects.list("") for one in page if kind in one.key]
        await objects.delete([key])
        await log.verify()
        await objects.create(key, b"damaged")
        with pytest.raises(wp.Corrupt, match="--repair") as caught:
            await log.verify()
        assert key in caught.value.where
        assert (await log.verify(repair=True)).repaired == (key,)
        assert await objects.head(key) is not None
        await log.verify()
