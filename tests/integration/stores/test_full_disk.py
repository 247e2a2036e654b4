"""A store on a disk that others have filled: it is read, room is made with our own commands, and work goes on."""

import asyncio
from contextlib import suppress

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming.standalone import Standalone

BIG = 8 << 20


def fill(disk) -> None:
    """Until not one byte fits, as another program would."""
    with (disk / "of-others").open("ab", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))


def test_trim_and_delete_make_room(small_disk, tmp_path):
    cli = Cli(str(small_disk / "store"))
    for name in ("trimmed", "deleted"):
        cli.ok("log", "create", name)
        cli.append(name, bytes(BIG), tmp_path, "--format", "raw")
    fill(small_disk)
    assert cli.ok("read", "deleted", "--format", "raw") == bytes(BIG)
    for _ in range(3):  # what is refused leaves nothing in the way
        cli.fails(9, "append", "trimmed", __file__)
        assert cli.ok("read", "deleted", "--format", "raw") == bytes(BIG)
    cli.ok("log", "trim", "trimmed", "--before", "latest", "--yes")
    cli.append("trimmed", b"again", tmp_path)
    fill(small_disk)
    cli.ok("log", "delete", "deleted", "--yes")
    cli.append("trimmed", b"and again", tmp_path)
    assert cli.ok("read", "trimmed") == b"againand again"


def test_pruning_makes_room_in_a_full_place(small_disk, tmp_path):
    cli, place = Cli(str(tmp_path / "store")), (small_disk / "place").as_uri()
    cli.ok("log", "create", "log")
    cli.append("log", bytes(BIG // 2), tmp_path, "--format", "raw")
    names = [cli.json("backup", place, "--full")["backup"]["name"] for _ in range(3)]
    fill(small_disk)
    assert Cli(None).json("backups", "delete", "--yes", place, names[0])["bytes"] > BIG // 2
    fill(small_disk)
    assert (
        Cli(None).json("backups", "prune", "--yes", place, "--keep", "1")["removed"] == names[1:2]
    )
    assert cli.json("backup", place)["backup"]["verdict"] == "good"


async def test_writers_and_services_that_run_go_on_by_themselves(small_disk):
    cli = Cli(str(small_disk / "store"))
    async with (
        asyncio.timeout(100),
        wp.connect(small_disk / "store") as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        async with await (await store.create_log("old")).open_writer() as writer:
            await writer.append(bytes(BIG))
        writer = await (await store.create_log("orders", append_timeout_ms=3000)).open_writer()
        await writer.append(b"first")
        producer = await (await client.create_channel("paid")).producer().__aenter__()
        await producer.send(b"first")
        fill(small_disk)
        with pytest.raises(wp.WoodpeckerError):
            await writer.append(bytes(BIG))
        # Its stderr may hold a warning of this process's own background work on the full disk.
        assert (await asyncio.to_thread(cli, "log", "delete", "old", "--yes")).exit_code == 0
        # The deleted log keeps its space for a moment if this process is still sealing it.
        while True:
            with suppress(wp.NotWritten):
                await writer.append(b"second")
                break
            await asyncio.sleep(0.1)
        # Producers of a service need more than that, because they leave the headroom free.
        (small_disk / "of-others").unlink()
        await producer.send(b"second")
        log = await store.open_log("orders")
        assert [entry.payload async for entry in log.read()] == [b"first", b"second"]
        await producer.close()
        await writer.close()
