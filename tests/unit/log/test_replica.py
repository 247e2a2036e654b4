"""``Log.replica``: following, waiting, and snapshots through crashes, races, damage and copies."""

import asyncio
import io
import json
import threading

import pytest
from tests.kit.faulty import Fault
from tests.seeds import seeds
from tests.unit.cli.kit import Cli
from tests.unit.log.writing_kit import NAME, BucketWorld
from typer.testing import CliRunner

import woodpecker as wp
from woodpecker.cli.main import app
from woodpecker.log.export import export
from woodpecker.log.formats import keys
from woodpecker.log.replicas import snapshots
from woodpecker.log.upkeep.deletion import delete_log
from woodpecker.log.upkeep.holds import holding
from woodpecker.testing.sim.user import simulate
from woodpecker.testing.virtual import on_virtual_time


class Numbers:
    """A state that shows every lost, repeated or reordered entry."""

    def __init__(self):
        self.seen, self.loads, self.saves = [], 0, 0

    def apply(self, entry):
        self.seen.append(int(entry.payload))

    def save(self, file):
        self.saves += 1
        with io.TextIOWrapper(file, encoding="utf-8") as text:
            json.dump(self.seen, text)

    def load(self, file):
        self.loads += 1
        self.seen = json.load(file)

    def of(self, log, **options):
        uses = {"name": "state", "save": self.save, "load": self.load} | options
        return log.replica(self.apply, **{"trim": uses["save"] is not None} | uses)


async def write(log, count, *replicas):
    async with log.open_writer() as writer:
        for _ in range(count):
            seq = await writer.append(b"%d" % writer.next_seq)
    for replica in replicas:
        await replica.wait_for(seq)


async def recovered(log):
    state = Numbers()
    async with state.of(log) as replica:
        assert state.seen == list(range(replica.next_seq))
    return len(state.seen)


async def with_snapshots(log, count):
    """Save ``count`` snapshots, ten entries apart."""
    async with Numbers().of(log) as replica:
        for _ in range(count):
            await write(log, 10, replica)
            assert await replica.snapshot() == replica.next_seq


async def stored_seqs(log):
    return sorted({int(one.name.rpartition("/")[2][:20]) for one in await log.objects.list()})


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch):
    monkeypatch.setattr(snapshots, "PART_BYTES", 16)


@on_virtual_time
async def test_a_replica_removes_no_entry_unless_it_is_asked_to():
    log, state = (await BucketWorld().create()).log(), Numbers()
    async with log.replica(state.apply, name="state", save=state.save, load=state.load) as replica:
        for _ in range(3):
            await write(log, 10, replica)
            await replica.snapshot()
    assert [entry.seq async for entry in log.read()] == [*range(30)]
    assert await stored_seqs(log) == [20, 30]
    with pytest.raises(wp.InvalidRequest, match="save="):
        await log.replica(state.apply, name="state", load=state.load, trim=True)
    with pytest.raises(wp.InvalidRequest, match="trim='no'"):
        await state.of(log, trim="no")


@on_virtual_time
async def test_the_log_is_trimmed_to_the_older_of_two_snapshots():
    world = await BucketWorld().create()
    log = world.log()
    for earliest, kept in (0, [10]), (10, [10, 20]), (20, [20, 30]):
        await with_snapshots(log, 1)
        assert (await log.earliest(), await stored_seqs(log)) == (earliest, kept)
    await write(log, 3)
    assert await recovered(world.log(1)) == 33
    async with Numbers().of(log, keep_snapshots=1) as replica:
        assert await replica.snapshot() == await replica.snapshot() == 33
    assert (await log.earliest(), await stored_seqs(log)) == (33, [33])
    assert await recovered(world.log(1)) == 33
    assert world.running() == []


class Choosy(Numbers):
    """Fails in the middle of loading a snapshot with more than ``most`` numbers."""

    def __init__(self, most):
        super().__init__()
        self.most = most

    def load(self, file):
        super().load(file)
        if len(self.seen) > self.most:
            raise ValueError(f"unknown format {len(self.seen)}")


@on_virtual_time
async def test_an_older_snapshot_is_loaded_if_load_raises(caplog):
    log = (await BucketWorld().create()).log()
    await with_snapshots(log, 3)
    state = Choosy(20)
    async with state.of(log) as replica:
        assert (state.seen, state.loads, replica.ended_by) == (list(range(30)), 2, None)
        await write(log, 5, replica)
        assert await replica.snapshot() == 35
    assert "at seq 30 cannot be loaded (ValueError('unknown format 30'))" in caplog.text


@pytest.mark.parametrize("seqs", [[10], [30, 20]], ids=["whole log", "trimmed"])
@on_virtual_time
async def test_no_replay_follows_a_failed_load_and_the_error_names_each_snapshot(seqs):
    log = (await BucketWorld().create()).log()
    await with_snapshots(log, seqs[0] // 10)
    state = Choosy(0)
    with pytest.raises(ValueError, match=f"unknown format {seqs[0]}") as raised:
        await state.of(log)
    assert len(state.seen) == seqs[-1]
    for seq, note in zip(seqs, raised.value.__notes__[:-1], strict=True):
        assert f"at seq {seq} cannot be loaded: ValueError('unknown format {seq}')" in note


@on_virtual_time
async def test_a_trim_spares_other_cursors_and_the_snapshots_of_other_states():
    log = (await BucketWorld().create()).log()
    await (await Numbers().of(log, name="other")).close()
    await with_snapshots(log, 3)
    await log.cursor("mailer", start=12)
    assert await log.earliest() == 0
    async with Numbers().of(log, name="other", keep_snapshots=1) as other:
        await other.snapshot()
    assert await log.earliest() == 12


@on_virtual_time
async def test_a_replica_that_a_trim_overtakes_starts_again():
    world = await BucketWorld().create()
    await write(world.log(), 3)
    state = Numbers()
    async with state.of(world.log(1)) as replica:
        world.site(1).on_objects.is_away = True
        await with_snapshots(world.log(), 3)
        await asyncio.sleep(300)
        world.calm()
        await replica.wait_for(32)
    assert (state.seen, state.loads) == (list(range(33)), 1)


@on_virtual_time
async def test_waiting_for_a_seq_cuts_the_pause_short():
    world = await BucketWorld().create()
    async with (
        await world.writer() as writer,
        Numbers().of(world.log(1), max_pause_ms=60_000) as replica,
    ):
        for seq in range(3):
            await asyncio.sleep(600)
            await writer.append(b"%d" % seq)
            await replica.wait_for(seq, timeout_s=0.1)
        assert await world.dollars_a_month(1) <= [0.03]
        with pytest.raises(TimeoutError):
            await replica.wait_for(3, timeout_s=5)
        waiting = asyncio.ensure_future(replica.wait_for(3))
        await writer.end_log()
        with pytest.raises(wp.LogEnded):
            await waiting
        assert await replica.snapshot() == 3
    with pytest.raises(wp.Closed):
        await replica.wait_for(0)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("op", "key"),
    [("create", "-000002"), ("replace", "cursors"), ("replace", "meta/logs"), ("list", "objects")],
)
@on_virtual_time
async def test_a_saver_that_stalls_at_any_step_harms_nobody(op, key):
    world = await BucketWorld().create()
    await with_snapshots(world.log(), 2)
    await write(world.log(), 5)
    async with Numbers().of(world.log(1)) as slow:
        world.site(1).on_objects.script(op, Fault.HELD, key=key)
        saving = asyncio.ensure_future(slow.snapshot())
        await asyncio.sleep(1)
        assert not saving.done()
        assert await recovered(world.log(2)) == 25
        await with_snapshots(world.log(), 2)
        world.calm()
        await saving
    assert await recovered(world.log(2)) == 45
    assert await stored_seqs(world.log()) == [35, 45]


@on_virtual_time
async def test_a_snapshot_that_is_replaced_during_its_download_is_no_damage(caplog):
    world = await BucketWorld().create()
    await with_snapshots(world.log(), 2)
    world.site(1).on_objects.script("get", Fault.HELD, key="-000002")
    opening = asyncio.ensure_future(recovered(world.log(1)))
    await asyncio.sleep(1)
    await with_snapshots(world.log(), 2)
    world.calm()
    assert await opening == 40
    assert not caplog.records


@pytest.mark.parametrize("is_missing", [False, True])
@on_virtual_time
async def test_an_older_snapshot_stands_in_for_a_damaged_one(is_missing, caplog):
    world = await BucketWorld().create()
    log = world.log()
    await with_snapshots(log, 2)

    async def damage(index):
        name = (await log.objects.list())[index].name
        await log.objects.delete(name)
        if not is_missing:
            world.bucket.put(keys.caller_object(log.log_id, name), b"[]", 0)

    await damage(-1)
    assert await recovered(log) == 20
    assert "at seq 20" in caplog.text
    await damage(0)
    state = Numbers()
    with pytest.raises(wp.Corrupt, match="restore a backup"):
        await state.of(log)
    assert state.loads == 0


@pytest.mark.parametrize("more", [0, 10])
@pytest.mark.parametrize("is_missing", [False, True])
@on_virtual_time
async def test_a_running_replica_replaces_a_damaged_snapshot(is_missing, more):
    world = await BucketWorld().create()
    log = world.log()
    await with_snapshots(log, 3)

    async def damage_the_newest():
        for one in await log.objects.list():
            if int(one.name.rpartition("/")[2][:20]) == replica.next_seq:
                await log.objects.delete(one.name)
                if not is_missing:
                    world.bucket.put(keys.caller_object(log.log_id, one.name), b"[]", 0)

    async with Numbers().of(log) as replica:
        await damage_the_newest()
        if more:
            await write(log, more, replica)
        assert await replica.snapshot() == 30 + more
        assert await log.earliest() == 20
        file = snapshots.SnapshotFile()
        assert await replica._snapshots.fetch(file, 0) == 30 + more
        file.discard()
        # The intact one from before the damage still stands in.
        await damage_the_newest()
    assert await recovered(log) == 30 + more


@pytest.mark.parametrize("method", ["snapshot", "catch_up", "close"])
@on_virtual_time
async def test_apply_cannot_wait_for_its_own_replica(method):
    log, state = (await BucketWorld().create()).log(), Numbers()
    replica = await log.replica(
        lambda _: getattr(replica, method)(), name="state", save=state.save, load=state.load
    )
    with pytest.raises(wp.InvalidRequest, match="own function"):
        await write(log, 1, replica)
    await replica.close()


def test_apply_in_a_thread_cannot_wait_for_its_own_replica():
    with wp.blocking.connect("memory://") as client:
        log = client.create_log("orders")
        with (
            log.replica(lambda _: replica.catch_up()) as replica,
            log.open_writer() as writer,
            pytest.raises(wp.InvalidRequest, match="own function"),
        ):
            replica.wait_for(writer.append(b"0"), timeout_s=30)


def test_the_command_deletes_a_replicas_cursor_only_by_force_and_with_its_snapshots(tmp_path):
    async def stored(count):
        async with wp.connect(tmp_path / "store") as client:
            log = await client.create_log("orders", exist_ok=True)
            if count:
                await with_snapshots(log, count)
            return await stored_seqs(log), len(await log.cursors())

    def delete(*flags):
        words = ["cursor", "delete", "orders", "woodpecker.snapshots.state", *flags]
        return CliRunner().invoke(app, ["--store", str(tmp_path / "store"), *words])

    assert asyncio.run(stored(2)) == ([10, 20], 1)
    assert "--force" in delete().output
    assert asyncio.run(stored(0)) == ([10, 20], 1)
    assert delete("--force").exit_code == 0
    assert asyncio.run(stored(0)) == ([], 0)


@on_virtual_time
async def test_trimmed_entries_without_a_snapshot_are_never_skipped():
    log = (await BucketWorld().create()).log()
    await with_snapshots(log, 2)
    with pytest.raises(wp.OutOfRange, match="needs load="):
        await log.replica(print)
    with pytest.raises(wp.OutOfRange, match="check the replica's name"):
        await Numbers().of(log, name="other")
    await write(log, 5)
    await log.trim(21, force=True)
    with pytest.raises(wp.OutOfRange):
        await Numbers().of(log)


@pytest.mark.parametrize(
    "error", [ValueError("bad"), TimeoutError(), wp.OutOfRange("", earliest=1)]
)
@on_virtual_time
async def test_a_failing_apply_ends_the_replica_and_its_state_is_never_saved(error):
    log = (await BucketWorld().create()).log()
    state = Numbers()

    async def apply(entry):
        state.apply(entry)
        await asyncio.sleep(0.001)
        if entry.seq == 1:
            raise error

    replica = await log.replica(apply, name="state", save=state.save, load=state.load)
    unasked = await log.replica(apply)
    await write(log, 1, replica)
    await write(log, 1)
    for call in (lambda: replica.wait_for(1), replica.snapshot, replica.catch_up):
        with pytest.raises(type(error)):
            await call()
    assert (replica.ended_by, replica.next_seq, state.saves) == (error, 1, 0)
    await replica.close()
    await asyncio.sleep(1)
    with pytest.raises(type(error)):
        await unasked.close()


@on_virtual_time
async def test_a_close_directly_after_apply_has_failed_raises_that_error():
    async def apply(entry):
        await is_written.wait()
        if entry.seq == 5:
            is_done.set()
            raise KeyError("x")

    log = (await BucketWorld().create()).log()
    is_written, is_done = asyncio.Event(), asyncio.Event()
    replica = await log.replica(apply)
    # With a backlog, the replica has reads to cancel before it ends.
    await write(log, 20)
    is_written.set()
    await is_done.wait()
    with pytest.raises(KeyError):
        await replica.close()


@on_virtual_time
async def test_a_snapshot_that_waits_for_a_failing_apply_saves_nothing():
    log = (await BucketWorld().create()).log()
    state = Numbers()

    async def apply(entry):
        await asyncio.sleep(entry.seq)
        assert entry.seq == 0

    replica = await log.replica(apply, name="state", save=state.save, load=state.load)
    await write(log, 2)
    await asyncio.sleep(0.5)
    with pytest.raises(wp.Closed):
        await replica.snapshot()
    assert state.saves == 0


@on_virtual_time
async def test_automatic_snapshots_are_shared_and_outlast_a_failing_save(caplog):
    world = await BucketWorld().create()
    log, first, second = world.log(), Numbers(), Numbers()
    async with Numbers().of(log, snapshot_every=10, save=lambda _: 1 / 0) as replica:
        await write(log, 12, replica)
    assert ("ZeroDivisionError" in caplog.text, await log.objects.list()) == (True, [])
    async with first.of(log, snapshot_every=10), second.of(world.log(1), snapshot_every=10):
        await asyncio.sleep(60)
        before = first.saves + second.saves
        for _ in range(3):
            await write(log, 10)
            await asyncio.sleep(60)
    assert first.saves + second.saves == before + 3
    assert await recovered(log) == 42


@on_virtual_time
async def test_a_deleted_log_ends_its_replica_and_takes_its_snapshots_along():
    world = await BucketWorld().create()
    await with_snapshots(world.log(), 2)
    async with Numbers().of(world.log(1)) as replica:
        await delete_log(world.site().env, NAME)
        with pytest.raises(wp.NotFound):
            await replica.wait_for(20)
    prefix = keys.objects_prefix(world.log_id)
    assert [one async for page in world.site().objects("").list(prefix) for one in page] == []


@on_virtual_time
async def test_nothing_is_removed_during_a_hold():
    world = await BucketWorld().create()
    log = world.log()
    await with_snapshots(log, 2)
    async with holding(world.site(1).env, NAME, log.log_id):
        await with_snapshots(log, 2)
        assert (await log.earliest(), await stored_seqs(log)) == (10, [10, 20, 30, 40])
    await with_snapshots(log, 1)
    assert await stored_seqs(log) == [40, 50]


@pytest.mark.deep
@pytest.mark.parametrize("read_only", [False, True])
async def test_an_export_beside_a_saver_can_be_restored_or_fails(read_only, tmp_path, monkeypatch):
    write_objects, path = export._Export._write_objects, tmp_path / "orders.wal"

    async def overtaken(self, output):
        await with_snapshots(log, 2)
        return await write_objects(self, output)

    async with wp.connect(tmp_path / "store") as client:
        log = await client.create_log("orders")
        await with_snapshots(log, 2)
        monkeypatch.setattr(export._Export, "_write_objects", overtaken)
        async with wp.connect(tmp_path / "store", read_only=read_only) as other:
            exporting = (await other.open_log("orders")).export(str(path))
            if read_only:
                with pytest.raises(wp.Unavailable, match="replaced faster"):
                    await exporting
                assert not path.exists()
                return
            await exporting
        await client.import_log("copy", str(path))
        copy = await client.open_log("copy")
        assert await recovered(copy) == 20
        await with_snapshots(copy, 3)
        assert (await recovered(copy), await stored_seqs(copy)) == (50, [40, 50])


@pytest.mark.deep
def test_a_backup_brings_the_snapshots_back(tmp_path):
    async def on_log(store, work):
        async with wp.connect(tmp_path / store) as client:
            return await work(await client.create_log("orders", exist_ok=True))

    place = (tmp_path / "place").as_uri()
    for _ in range(2):
        asyncio.run(on_log("store", lambda log: with_snapshots(log, 2)))
        assert Cli(str(tmp_path / "store"))("backup", place).exit_code == 0
    assert Cli(str(tmp_path / "restored"))("restore", place).exit_code == 0
    assert asyncio.run(on_log("restored", wp.Log.earliest)) == 30
    assert asyncio.run(on_log("restored", recovered)) == 40


async def test_a_snapshot_of_entries_that_the_log_has_lost_is_not_loaded(tmp_path):
    async with wp.connect(tmp_path) as client:
        log = await client.create_log("orders", mode="file")
        await with_snapshots(log, 1)
        await client.run_background()
        async with log.open_writer() as writer, Numbers().of(log) as replica:
            for _ in range(10):
                await replica.wait_for(await writer.append(b"-1"))
            assert await replica.snapshot() == 20
            await replica.close()
            for path in tmp_path.rglob("*.seg"):
                path.unlink()
            await log.recover(accept_loss=True)
        assert await recovered(log) == 10
        await write(log, 2)
        async with Numbers().of(log) as replica:
            assert await replica.snapshot() == 12
        await write(log, 20)
        assert (await recovered(log), await stored_seqs(log)) == (32, [10, 12, 20])


async def test_snapshots_move_with_the_log(tmp_path):
    async with wp.connect(tmp_path / "store") as client:
        log = await client.create_log("orders")
        await with_snapshots(log, 1)
        await log.alter(storage=(tmp_path / "other").as_uri())
        await with_snapshots(log, 1)
        assert {one.storage for one in await log.objects.list()} == {0, 1}
        assert await recovered(log) == 20


@pytest.mark.parametrize(
    "options",
    [
        {"snapshot_every": 0},
        {"snapshot_every": "100"},
        {"snapshot_every": 5, "save": None},
        {"keep_snapshots": 0},
        {"name": "a/b"},
        {"name": None},
        {"name": None, "save": None},
        {"max_pause_ms": 0},
        {"load": None},
        {"save": b"state"},
        {"save": lambda _: (yield)},
    ],
    ids="-".join,
)
async def test_bad_arguments_are_refused(options):
    async with wp.connect("memory://") as client:
        with pytest.raises(wp.InvalidRequest):
            await Numbers().of(await client.create_log("orders"), **options)


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_load_that_returns_its_state_ends_the_replica_before_it_saves(is_async):
    async def load(file):
        return json.load(file)

    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        async with Numbers().of(log, keep_snapshots=1) as replica:
            await write(log, 3, replica)
            await replica.snapshot()
        await write(log, 2)
        with pytest.raises(wp.InvalidRequest, match="returned a value of type list"):
            await Numbers().of(log, load=load if is_async else json.load, snapshot_every=1)
        assert await recovered(log) == 5


async def test_a_save_that_returns_its_state_instead_of_writing_it_is_refused():
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        await write(log, 3)
        async with Numbers().of(log, save=lambda _: b"[0, 1, 2]", keep_snapshots=1) as replica:
            with pytest.raises(wp.InvalidRequest, match="wrote nothing"):
                await replica.snapshot()
        assert await log.earliest() == 0


@pytest.mark.integration
def test_a_snapshot_may_be_larger_than_an_entry(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "PART_BYTES", 8 << 20)
    pieces, loaded = [bytes([number]) * (1 << 20) for number in range(70)], []

    def load(file):
        loaded.append(all(file.read(1 << 20) == piece for piece in [*pieces, b""]))

    with wp.blocking.connect(tmp_path) as client:
        log = client.create_log("orders")
        with log.open_writer() as writer:
            writer.append(b"0")
        for _ in range(2):
            with log.replica(
                id, name="state", save=lambda file: file.writelines(pieces), load=load
            ) as replica:
                replica.snapshot()
    assert loaded == [True]


def test_blocking_functions_hold_up_neither_the_client_nor_its_calls():
    is_saving, may_finish, tails = threading.Event(), threading.Event(), []

    def save(file):
        is_saving.set()
        assert may_finish.wait(60)
        file.write(b"state")

    with wp.blocking.connect("memory://") as client:
        log = client.create_log("orders")
        replica = log.replica(
            lambda _: tails.append(log.tail()), name="state", save=save, load=id, snapshot_every=1
        )
        with log.open_writer(standby=True) as writer, replica:
            writer.append(b"0")
            assert is_saving.wait(60)
            seq = writer.append(b"1")
            may_finish.set()
            replica.wait_for(seq)
            assert (tails, replica.next_seq, replica.ended_by) == ([1, 2], 2, None)
        with pytest.raises(wp.InvalidRequest, match="cannot await"):
            log.replica(id, name="state", load=asyncio.sleep)
        with pytest.raises(wp.InvalidRequest, match="returned a value of type int"):
            log.replica(id, name="state", load=id)
        with pytest.raises(wp.InvalidRequest, match="needs name="):
            log.replica(id, load=print)
        with pytest.raises(RuntimeError, match="StopIteration"):
            log.replica(id, name="state", load=lambda _: next(iter(())))


@pytest.mark.parametrize("seed", seeds(2, fast=1))
def test_standbys_with_replicas_lose_nothing_among_kills_pauses_and_failing_requests(seed):
    acknowledged = []

    async def serve(process):
        async with process.client() as client:
            log, state = await client.open_log("orders"), Numbers()
            async with (
                state.of(log, snapshot_every=5) as replica,
                log.open_writer(standby=True) as writer,
            ):
                await replica.catch_up()
                while True:
                    acknowledged.append(await writer.append(b"%d" % len(state.seen)))
                    await replica.wait_for(acknowledged[-1])
                    await asyncio.sleep(0.3)

    async def keep_serving(process):
        while True:
            try:
                await serve(process)
            except wp.Fenced, wp.OutcomeUnknown, wp.Unavailable, wp.NotWritten:
                await asyncio.sleep(1)

    async def scenario(sim):
        def start():
            process = sim.process("server")
            process.start(keep_serving(process))
            return process

        async with sim.client() as client:
            log = await client.create_log("orders")
            running = [start() for _ in range(3)]
            for _ in range(5):
                await sim.sleep(5 * sim.random.random())
                victim = sim.random.choice(running)
                victim.stop()
                await sim.sleep(12 * sim.random.random())
                victim.wake()
                victim = running.pop(0)
                victim.kill()
                running.append(start())
            before = len(acknowledged)
            await sim.sleep(20)
            # A slow request can hold up the writer's replica for half a minute.
            async with asyncio.timeout(120):
                while len(acknowledged) == before:
                    await sim.sleep(1)
            for process in running:
                process.kill()
            assert len(set(acknowledged)) == len(acknowledged) > before
            assert await recovered(log) > max(acknowledged)
            assert await log.earliest() > 0

    simulate(scenario, seed)
