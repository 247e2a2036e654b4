"""One process copies the topics that a pattern selects, each into a table of its own."""

import asyncio
import json
import random
import sys
from contextlib import asynccontextmanager

import pytest
from tests.integration.iceberg.sink_kit import catalog_in, name_the_catalog
from tests.processes import clean_env, running_async
from tests.tiers import size
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.base.host.machine import peak_rss_mb
from woodpecker.bench import kafka
from woodpecker.bench.processes import HOST, free_port
from woodpecker.cli.channel import iceberg_many
from woodpecker.tables.iceberg import room
from woodpecker.tools.mirror.core.rules import Selection

RUN = "iceberg", "run", "--catalog=lake", "--payload=json"
TABLES = "--table=shop.{channel}"


@asynccontextmanager
async def a_server(directory):
    port = free_port()
    async with (
        kafka.woodpecker_server(directory, native_port=port),
        wp.streaming.connect(f"{HOST}:{port}") as client,
    ):
        yield client


async def fill(client, name, payloads, **settings):
    channel = await client.create_channel(name, exist_ok=True, **settings)
    for number in range(channel.partitions):
        async with channel.partition(number).producer() as producer:
            await producer.send_many(payloads[number :: channel.partitions])
    return channel


def count(catalog, table):
    snapshot = catalog.table_exists(table) and catalog.load_table(table).current_snapshot()
    return int(snapshot.summary["total-records"] or 0) if snapshot else 0


@pytest.mark.slow
async def test_the_command_copies_the_other_topics_beside_a_broken_one(tmp_path, monkeypatch):
    name_the_catalog(monkeypatch, tmp_path)
    cli = Cli(str(tmp_path / "store"))

    async def run(*words):
        usual = [one for one in RUN if "--catalog=pond" not in words or "catalog" not in one]
        return await asyncio.to_thread(cli, "--output=json", *usual, "--once", *words)

    async with a_server(tmp_path) as client:
        for name in ("eu.orders", "eu.users", "eu.secret", "us.orders"):
            await fill(client, name, [b"{}"])
        words = "eu.*", TABLES, "--exclude=*secret"
        done = await run(*words)
        printed = sorted(
            (one["table"], one["rows"]) for one in map(json.loads, done.stdout.splitlines())
        )
        assert (done.exit_code, printed) == (0, [("shop.eu_orders", 1), ("shop.eu_users", 1)])

        for more, code in (["--exclude=*secret"], 0), ([], 6):
            checked = await asyncio.to_thread(cli, "iceberg", "status", "eu.*", "--check", *more)
            assert (checked.exit_code, "'eu.secret'" in checked.stderr) == (code, bool(code))

        await (await fill(client, "eu.orders", [b"{}"])).trim("latest", force=True)
        await fill(client, "eu.users", [b"{}"])
        for allow in ([], ["--allow=trim:eu.users", "--allow=restore"]):
            done = await run(*words, *allow)
            assert done.exit_code == 12 and "--allow trim:eu.orders" in done.stderr
            assert "1 of 2 channels could not be copied" in done.stderr
        assert (await run(*words, "--allow=trim:eu.orders")).exit_code == 0

        for code, text, *wrong in [
            (3, "NAMESPACE.{channel}", "eu.*", "--table=shop.all"),
            (3, "its namespace and its name", "eu.*", "--table={channel}"),
            (3, "none of the selected", *words, "--allow=trim:us.orders"),
            (3, "KIND is one of", *words, "--allow=gaps"),
            (3, "cannot partition", *words, "--partition-by=week(time)"),
            (4, "no channel matches 'asia*'", "eu.*,asia*", TABLES),
            (4, "no catalog", *words, "--catalog=pond"),
        ]:
            done = await run(*wrong)
            assert (done.exit_code, done.stderr.count("\n")) == (code, 1), done.stderr
            assert text in done.stderr
    with catalog_in(tmp_path) as catalog:
        assert {
            name: count(catalog, (space, name)) for space, name in catalog.list_tables("shop")
        } == {
            "eu_orders": 1,
            "eu_users": 2,
        }


async def test_new_topics_are_found_and_failed_ones_are_tried_again(shop, monkeypatch, capsys):
    monkeypatch.setattr(iceberg_many, "LIST_EVERY_S", 0.02)
    monkeypatch.setattr(iceberg_many, "FIRST_PAUSE_MS", 20.0)
    failures = [ZeroDivisionError("a bug"), wp.Unavailable("down")]

    async def copy(name):
        if name == "orders" and failures:
            raise failures.pop()
        channel = await shop.client.open_channel(name)
        await channel.to_iceberg(f"shop.{name}", catalog=shop.catalog, commit_after_s=0.05)

    await shop.send_numbers(1)
    task = asyncio.create_task(iceberg_many.keep_copying(shop.client, Selection(), copy))
    try:
        await shop.wait_for(lambda: count(shop.catalog, "shop.orders") == 1)
        await fill(shop.client, "users", [b"a"])
        await shop.wait_for(lambda: count(shop.catalog, "shop.users") == 1)
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert task.cancelled() and capsys.readouterr().err.count("has stopped") == 2


async def test_a_renamed_table_is_not_filled_again_under_its_old_name(shop, monkeypatch, capsys):
    monkeypatch.setattr(iceberg_many, "FIRST_PAUSE_MS", 1.0)
    told = []

    async def copy(name):
        channel = await shop.client.open_channel(name)
        await channel.to_iceberg("shop.orders", catalog=shop.catalog, commit_after_s=0.05)

    def is_left_out():
        told.append(capsys.readouterr().err)
        return "is left out" in "".join(told)

    await shop.send_numbers(1)
    task = asyncio.create_task(iceberg_many.keep_copying(shop.client, Selection(), copy))
    try:
        await shop.wait_for(lambda: count(shop.catalog, "shop.orders") == 1)
        shop.catalog.rename_table("shop.orders", "shop.renamed")
        await shop.send_numbers(1)
        await shop.wait_for(is_left_out)
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert not shop.catalog.table_exists("shop.orders")


async def test_an_error_that_only_sounds_like_a_dropped_table_is_retried(shop, monkeypatch):
    monkeypatch.setattr(iceberg_many, "FIRST_PAUSE_MS", 1.0)
    told = []
    monkeypatch.setattr(iceberg_many, "warn", told.append)

    async def copy(_name):
        raise wp.Unavailable("the catalog says that its database was dropped or renamed")

    task = asyncio.create_task(iceberg_many.keep_copying(shop.client, Selection(), copy))
    try:
        await shop.wait_for(lambda: len(told) >= 2)
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert all("has stopped" in line for line in told)


async def test_sinks_that_hang_keep_their_turns_only_for_a_while(monkeypatch):
    monkeypatch.setattr(room, "TURN_S", 0.01)
    with room.shared_room() as shared, room.shared_room() as same:
        assert shared is same and shared.share_bytes() == room.SHARED_BYTES // 2
        async with asyncio.timeout(60), shared.turn(), shared.turn(), shared.turn():
            pass


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_fifty_topics_with_backlogs_need_less_than_768_mib(tmp_path, monkeypatch):
    name_the_catalog(monkeypatch, tmp_path)
    chance, rows = random.Random(1), size(10_000, full=40_000)
    orders = [
        json.dumps({"id": n, "total": n / 4, "note": chance.randbytes(300).hex()}).encode()
        for n in range(rows)
    ]
    names = [f"topic_{number}" for number in range(50)]
    async with a_server(tmp_path) as client:
        for name in ("topic_broken", *names):
            await fill(client, name, orders if name in names else orders[:2], partitions=2)
        with catalog_in(tmp_path) as catalog:
            broken = await client.open_channel("topic_broken")
            await broken.to_iceberg("shop.topic_broken", catalog=catalog, once=True)
        env = clean_env() | {"WOODPECKER_STORE": str(tmp_path / "store")}
        env["PYICEBERG_CATALOG__LAKE__URI"] = f"sqlite:///{tmp_path}/catalog.db"
        env["PYICEBERG_CATALOG__LAKE__WAREHOUSE"] = f"file://{tmp_path}/warehouse"
        argv, peak_mb = [sys.executable, "-m", "woodpecker", *RUN, "topic_*", TABLES, "--once"], 0
        async with running_async(argv, env=env, stdout=None) as sink:
            while sink.returncode is None:
                peak_mb = max(peak_mb, peak_rss_mb(sink.pid))
                await asyncio.sleep(0.05)
    print(f"peak: {peak_mb * 1e6 / 2**20:.0f} MiB")  # noqa: T201  shown with pytest -s
    with catalog_in(tmp_path) as catalog:
        assert [count(catalog, f"shop.{name}") for name in names] == [rows] * 50
    assert sink.returncode == 3 and 0 < peak_mb * 1e6 < 768 << 20
