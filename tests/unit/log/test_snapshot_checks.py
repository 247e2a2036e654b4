"""Trimming, verifying and describing a log take its snapshots into account."""

import asyncio
import json
import logging
import os
import subprocess
from itertools import product

import pytest
from tests.kit.faulty import Fault
from tests.processes import COMMAND, clean_env
from tests.unit.cli.kit import Cli
from tests.unit.log.test_replica import Numbers, recovered, with_snapshots, write
from tests.unit.log.writing_kit import BucketWorld

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.testing.virtual import on_virtual_time


def seqs(snapshots):
    return [one.seq for one in snapshots]


async def can_start(log):
    try:
        return bool(await recovered(log))
    except wp.Corrupt, wp.OutOfRange:
        return False


@pytest.mark.parametrize(
    ("count", "damaged", "before"),
    [
        (0, (), 1),
        *product([1], [(), (10,)], [0, 10, 11]),
        *product([2], [(), (10,), (20,), (10, 20)], [11, 20, 21]),
    ],
)
@on_virtual_time
async def test_a_trim_and_verify_tell_whether_a_replica_can_start(count, damaged, before, caplog):
    world = await BucketWorld().create()
    await with_snapshots(log := world.log(), count)
    await write(log, 2)
    for one in await log.objects.list():
        if int(one.name.rpartition("/")[2][:20]) in damaged:
            await log.objects.delete(one.name)
            world.bucket.put(keys.caller_object(log.log_id, one.name), b"[]", 0)
    saved = range(10 * count, 0, -10)
    held = await log.trim(before)
    assert (held.useless_snapshots, held.stranded_replicas) == ((), ())

    reports = [await log.trim(before, dry_run=dry_run, force=True) for dry_run in (True, False)]
    starts = await can_start(log)
    assert caplog.text.count("cannot start") == (not starts)
    assert set(seqs(reports[0].damaged_snapshots)) == {seq for seq in damaged if seq >= before > 0}
    for report in reports:
        assert seqs(report.useless_snapshots) == [seq for seq in saved if seq < before]
        assert report.stranded_replicas == (() if starts else ("state",))
    if starts:
        found, left = await log.verify(), {seq for seq in saved if seq >= before}
        assert set(seqs(found.damaged_snapshots)) == left & set(damaged)
        assert set(seqs(found.snapshots)) == left - set(damaged)
    else:
        with pytest.raises(wp.Corrupt, match="replica 'state' cannot start"):
            await log.verify()
        assert (await log.verify(start=before)).snapshots == ()


@on_virtual_time
async def test_a_trim_keeps_the_entries_of_a_replica_whose_snapshots_are_all_damaged():
    await write(log := (await BucketWorld().create()).log(), 1)
    reader = await log.cursor("reader")
    await with_snapshots(log, 2)
    await reader.delete()
    await log.objects.delete(*(one.name for one in await log.objects.list()))
    report = await log.trim(await log.tail())
    assert (report.trim_point, report.held_by) == (0, "woodpecker.snapshots.state")
    assert (report.entries, report.stranded_replicas, await recovered(log)) == (0, (), 21)


@on_virtual_time
async def test_a_running_replica_makes_up_for_a_trim():
    await with_snapshots(log := (await BucketWorld().create()).log(), 2)
    async with Numbers().of(log, name="state") as replica:
        await write(log, 2, replica)
        await log.trim(21, force=True)
        await replica.snapshot()
    assert (seqs((await log.verify()).snapshots), await recovered(log)) == ([22], 22)
    assert [one.state for one in (await log.describe()).snapshots] == ["stored", "useless"]


@on_virtual_time
async def test_snapshots_that_are_replaced_meanwhile_are_not_called_damaged():
    world = await BucketWorld().create()
    await with_snapshots(world.log(), 2)
    for site in (1, 2):
        world.site(site).on_objects.script("get", Fault.HELD, key="woodpecker.snapshots/")
    both = asyncio.gather(world.log(1).verify(), world.log(2).trim(20, dry_run=True, force=True))
    await asyncio.sleep(1)
    await with_snapshots(world.log(), 2)
    world.calm()
    verified, trimmed = await both
    assert (seqs(verified.snapshots), verified.damaged_snapshots) == ([40, 30], ())
    assert trimmed.stranded_replicas == ()


@on_virtual_time
async def test_describe_shows_missing_parts_and_outlasts_a_silent_bucket():
    world = await BucketWorld().create()
    await with_snapshots(log := world.log(), 2)
    await log.objects.delete((await log.objects.list())[0].name)
    found = [(one.seq, one.state, one.bytes) for one in (await log.describe()).snapshots]
    assert found == [(20, "stored", len(json.dumps([*range(20)]))), (10, "incomplete", None)]
    world.site().on_objects.script("list", Fault.HELD, key="woodpecker.snapshots/")
    assert [one.state for one in (await log.describe()).snapshots] == ["unknown"] * 2
    world.calm()


@pytest.mark.parametrize("dry_run", [False, True])
@on_virtual_time
async def test_a_trim_waits_once_for_a_silent_bucket_and_says_so(dry_run, caplog):
    world = await BucketWorld().create()
    await with_snapshots(log := world.log(), 2)
    world.site().on_objects.script("get", Fault.HELD, key="woodpecker.snapshots/", times=100)
    async with asyncio.timeout(6):
        report = await log.trim(15, dry_run=dry_run, force=True)
    world.calm()
    assert (report.trim_point, seqs(report.useless_snapshots)) == (15, [10])
    assert (report.stranded_replicas, report.damaged_snapshots) == ((), ())
    assert caplog.text.count("cannot check its snapshots: the bucket has not answered") == 1


@on_virtual_time
async def test_a_trim_checks_a_snapshot_that_takes_long_to_read(caplog):
    world = await BucketWorld().create()
    await with_snapshots(log := world.log(), 2)
    world.bucket.put(keys.caller_object(log.log_id, (await log.objects.list())[-1].name), b"[]", 0)
    world.site().on_objects.script("get", Fault.HELD, key="woodpecker.snapshots/")
    trim = asyncio.create_task(log.trim(15, dry_run=True, force=True))
    await asyncio.sleep(100)
    world.calm()
    assert (await trim).stranded_replicas == ("state",)
    assert "cannot check" not in caplog.text


@pytest.mark.integration
async def test_snapshots_are_found_after_a_move_and_in_an_imported_log(tmp_path):
    async with wp.connect(tmp_path / "store") as client:
        await with_snapshots(log := await client.create_log("db"), 1)
        await log.alter(storage=(tmp_path / "other").as_uri())
        await with_snapshots(log, 1)
        await log.export(path := str(tmp_path / "db.wal"))
        await client.import_log("copy", path)
    async with wp.connect(tmp_path / "store", read_only=True) as client:
        for name in ("db", "copy"):
            log = await client.open_log(name)
            assert seqs((await log.verify()).snapshots) == [20, 10]
            assert [one.state for one in (await log.describe()).snapshots] == ["stored"] * 2


@pytest.fixture
def cli(tmp_path):
    """The log "db" has 22 entries, and snapshots at 10 and 20."""

    async def fill():
        async with wp.connect(tmp_path) as client:
            await with_snapshots(log := await client.create_log("db"), 2)
            await write(log, 2)

    asyncio.run(fill())
    return Cli(str(tmp_path))


@pytest.mark.integration
def test_a_script_trims_past_snapshots_only_by_force_and_is_warned(cli):
    held = cli.json("log", "trim", "db", "--before", "21", "--yes")
    assert (held["trim_point"], held["held_by"]) == (10, "woodpecker.snapshots.state")
    assert b"snapshot of" in cli.ok("log", "describe", "db")
    assert all(one["stored_at_ms"] for one in cli.json("log", "describe", "db")["snapshots"])
    assert "snapshots need" in cli.fails(3, "cursor", "commit", "db", held["held_by"], "11")
    assert cli.json("cursor", "show", "db", held["held_by"])["position"] == 10
    for flags in (["--dry-run", "--force"], ["--force"]):
        done = cli("--output", "json", "log", "trim", "db", "--before", "21", *flags, "--yes")
        report = json.loads(done.stdout)
        assert (done.exit_code, report["trim_point"], report["stranded_replicas"]) == (
            0,
            21,
            ["state"],
        )
        assert report["useless_snapshots"] == [{"replica": "state", "seq": n} for n in (20, 10)]
        assert done.stderr.count("useless") == 2
    advice = cli("log", "verify", "db").stderr.split("`")[1]
    cli.ok(*advice.split()[1:])
    assert b"is intact" in cli.ok("log", "verify", "db")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("words", "answer", "asks", "start"),
    [
        ("21", "n", True, 10),
        pytest.param("21", "y", True, 21, marks=pytest.mark.slow),
        pytest.param("21 --yes", "n", False, 21, marks=pytest.mark.slow),
        ("20", "y", True, 20),
    ],
)
def test_a_terminal_asks_before_a_replica_is_stranded(cli, words, answer, asks, start):
    argv = [
        *COMMAND,
        "--store",
        cli.store,
        "log",
        "trim",
        "db",
        "--force",
        "--before",
        *words.split(),
    ]
    ours, theirs = os.openpty()
    with open(ours, "r+b", 0) as terminal, open(theirs, "r+b", 0) as end:
        terminal.write(f"{answer}\n".encode())
        done = subprocess.run(
            argv, stdin=end, stdout=end, stderr=end, env=clean_env(), timeout=60, check=False
        )
        end.write(b"\0")
        shown = b"".join(iter(lambda: terminal.read(1), b"\0"))
    assert (b"from log db?" in shown, done.returncode == 0) == (asks, start > 10)
    assert shown.count(b"cannot start") == (start == 21)
    assert cli.json("log", "describe", "db")["trim_point"] == start


@pytest.mark.integration
def test_the_command_names_each_damaged_snapshot(cli, tmp_path):
    older, newer = sorted(tmp_path.rglob("woodpecker.snapshots/state/*"))
    newer.write_bytes(b"[]")
    done = cli("log", "verify", "db")
    assert done.exit_code == 0 and "seq 20 is damaged" in done.stderr
    assert "is intact" not in done.stdout
    older.unlink()
    done = cli("log", "verify", "db", "--repair")
    assert done.exit_code and all(f"seq {seq} is damaged" in done.stderr for seq in (10, 20))


@pytest.mark.integration
@pytest.mark.parametrize("has_logging", [False, True])
def test_mistakes_in_the_functions_are_shown_once(cli, has_logging, capsys, caplog, monkeypatch):
    functions = {
        "save": lambda file: json.dump({}, file),
        "load": lambda _: None,
        "snapshot_every": 1,
    }
    with monkeypatch.context() as patch, wp.blocking.connect(cli.store) as client:
        patch.setattr(logging.getLogger("woodpecker"), "handlers", [logging.NullHandler()])
        patch.setattr(logging.root, "handlers", [caplog.handler] if has_logging else [])
        log = client.open_log("db")
        with (
            log.replica(lambda entry: int(entry.payload), name="state", **functions) as replica,
            log.open_writer() as writer,
        ):
            while replica.snapshot_error is None or replica.next_seq < 30:
                replica.wait_for(writer.append(b"1"))
            assert isinstance(replica.snapshot_error, TypeError)
            with pytest.raises(ValueError, match="invalid literal"):
                replica.wait_for(writer.append(b"x"))
    printed = capsys.readouterr().err
    assert bool(printed) != has_logging
    for text in ("\nTypeError", "\nValueError"):
        assert (printed + caplog.text).count(text) == 1


@on_virtual_time
async def test_async_functions_are_watched_too_and_a_success_clears_the_error():
    await with_snapshots(log := (await BucketWorld().create()).log(), 1)
    failures = [OSError("no space")]

    async def load(file):
        await asyncio.sleep(0)

    async def save(file):
        if failures:
            raise failures.pop()
        file.write(b"{}")

    async with Numbers().of(log, load=load, save=save, snapshot_every=1) as replica:
        for error in (failures[0], None):
            await write(log, 1, replica)
            await asyncio.sleep(5)
            assert replica.snapshot_error is error


@pytest.mark.parametrize("mode", ["file", "object"])
async def test_a_fenced_writer_is_told_what_to_do(mode, tmp_path):
    async with wp.connect(tmp_path) as first, wp.connect(tmp_path) as second:
        writer = await (await first.create_log("db", mode=mode)).open_writer()
        await writer.append(b"0")
        await write(await second.open_log("db"), 1)
        with pytest.raises(wp.Fenced, match="open a new writer, with standby=True"):
            await writer.append(b"2")


@pytest.mark.deep
async def test_an_export_without_an_intact_snapshot_fails_and_spares_the_earlier_one(tmp_path):
    async with wp.connect(tmp_path / "store") as client:
        await with_snapshots(log := await client.create_log("db"), 2)
        await log.export(str(path := tmp_path / "db.wal"))
        earlier = path.read_bytes()
        await log.objects.delete(*[one.name for one in await log.objects.list()])
        with pytest.raises(wp.Corrupt, match="lacks an intact snapshot of replica 'state'"):
            await log.export(str(path))
        assert path.read_bytes() == earlier
