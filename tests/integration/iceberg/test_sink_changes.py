"""The sink works with restores, retention, splits, outages, users, and the other interfaces."""

import asyncio
import shlex
from contextlib import AsyncExitStack, closing
from dataclasses import replace
from unittest.mock import patch

import pytest
from pyiceberg.catalog import load_catalog
from pyiceberg.utils.config import Config
from tests.docs import pages
from tests.docs.conftest import Shell
from tests.integration.iceberg.sink_kit import TABLE, Shop, catalog_in, compact, name_the_catalog
from tests.unit.cli.kit import Cli
from tests.unit.kafka.acl_kit import acls

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.streaming.standalone import SETTINGS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.tools import backup
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import DirectorySource

PAGE = "docs/guides/iceberg.md"
NODE = "n"
SLOW = pytest.mark.slow


class Service:
    """One member, which keeps its address when it starts again or serves another store."""

    def __init__(self, stack, directory):
        self._stack, self._backup = stack, directory / "backup"
        self.store = self.network = self.member = self.native = None
        self.settings = SETTINGS

    async def open(self):
        self.store = await self._stack.enter_async_context(wp.connect("memory://"))
        self.network = MemoryNetwork(self.store.environment.runtime)

    async def start(self):
        self.member = SimulatedMember(self.store, self.network, NODE, self.settings)
        await self.member.start()

    async def stop(self):
        if self.member is not None:
            member, self.member = self.member, None
            await member.stop()

    async def connect(self, user=None, **options):
        dialer = self.network.dialer(*((user, Principal(who=Who(user=user))) if user else ()))
        client = StreamingClient(dialer, [NODE], runtime=self.network.runtime, **options)
        return await self._stack.enter_async_context(client)

    async def back_up(self):
        await backup.back_up(self.store, self._backup, lambda *_: None)

    async def bring_back(self, client):
        source, parts = DirectorySource(self._backup), Parts(channels={"orders": "orders"})
        choices = Choices(keeps_expired=False)
        await restore_parts(self.store, client.environment, source, parts, lambda *_: None, choices)

    async def restored(self):
        store = await self._stack.enter_async_context(wp.connect("memory://"))
        await backup.restore(store, self._backup, lambda *_: None)
        return store


@pytest.fixture
async def shop(tmp_path):
    async with AsyncExitStack() as stack:
        service = Service(stack, tmp_path)
        await service.open()
        await service.start()
        try:
            service.native = await service.connect()
            channel = await service.native.create_channel("orders", partitions=2)
            yield Shop(service, channel, stack.enter_context(catalog_in(tmp_path)), tmp_path)
        finally:
            await service.stop()


async def switch_to(shop, store):
    await shop.service.stop()
    shop.service.store = store
    await shop.service.start()
    shop.client = await shop.service.connect()
    shop.channel = await shop.client.open_channel("orders")


async def restore(shop):
    await switch_to(shop, await shop.service.restored())


async def lose_copied_messages(shop):
    """Copy 0 and 1, back up with 2, and copy 3 and 4. Return the snapshot before the backup."""
    await shop.send_numbers(2)
    await shop.copy()
    snapshot = shop.table.current_snapshot().snapshot_id
    await shop.send_numbers(1, 1)
    await shop.service.back_up()
    await shop.send_numbers(2)
    await shop.copy()
    await restore(shop)
    # These reach beyond the table's positions.
    await shop.send_numbers(20)
    return snapshot


async def test_a_restore_stops_the_sink_until_gaps_are_allowed(shop):
    await lose_copied_messages(shop)
    for _ in range(2):
        with pytest.raises(
            wp.OutOfRange, match=r"shop\.orders.*restored from a backup.*allow_gaps"
        ):
            await shop.copy()
    assert shop.numbers() == list(range(5))
    assert (await shop.copy(allow_gaps=True)).rows == 20
    await shop.send_numbers(1, 1)
    await shop.copy()
    shop.assert_complete()


async def test_a_table_that_is_rolled_back_matches_the_restored_channel(shop):
    snapshot = await lose_copied_messages(shop)
    shop.table.manage_snapshots().rollback_to_snapshot(snapshot).commit()
    await shop.copy()
    assert shop.numbers() == [0, 1, 2, *range(5, 25)]


async def test_rows_that_a_restore_has_lost_hide_no_rollback(shop):
    await lose_copied_messages(shop)
    earlier = shop.table.current_snapshot().snapshot_id
    await shop.copy(allow_gaps=True)
    shop.table.manage_snapshots().rollback_to_snapshot(earlier).commit()
    compact(shop.table)
    with pytest.raises(wp.OutOfRange, match="rolled back"):
        await shop.copy()


@pytest.mark.parametrize("is_added_again", [False, pytest.param(True, marks=SLOW)])
async def test_a_restore_that_removes_a_partition(shop, is_added_again):
    await shop.send_numbers(1)
    await shop.copy()
    await shop.service.back_up()
    await shop.client.alter_channel("orders", partitions=3)
    await shop.send_numbers(2, 2)
    await shop.copy()
    await restore(shop)
    if is_added_again:
        await shop.client.alter_channel("orders", partitions=3)
        await shop.send_numbers(20, 2)
    with pytest.raises(wp.OutOfRange, match=r"restore.*allow_gaps"):
        await shop.copy()
    await shop.copy(allow_gaps=True)
    await shop.client.alter_channel("orders", partitions=3)
    await shop.send_numbers(2, 2)
    await shop.copy()
    shop.assert_complete()


async def test_a_restore_that_loses_nothing_is_no_gap(shop, caplog):
    await shop.send_numbers(2)
    await shop.copy()
    await shop.send_numbers(2, 1)
    await shop.service.back_up()
    await shop.copy()
    await restore(shop)
    await shop.send_numbers(2)
    await shop.copy()
    shop.assert_complete()
    assert not [one for one in caplog.records if one.name == "woodpecker.iceberg"]


@pytest.mark.parametrize("is_trimmed", [False, True])
async def test_a_restore_that_loses_only_messages_of_another_channel_is_no_gap(shop, is_trimmed):
    other = await shop.client.create_channel("other")
    await shop.send_numbers(1)
    await shop.copy()
    await shop.send_numbers(1)
    if is_trimmed:
        await shop.copy()
        await shop.channel.trim("latest", force=True)
    await shop.service.back_up()
    async with other.producer() as producer:
        await producer.send(b"lost")
    with patch("woodpecker.tables.iceberg.sink.IDLE_COMMIT_US", 0):
        await shop.copy()
    await restore(shop)
    for partition in (0, 1):
        await shop.send_numbers(1, partition)
    await shop.copy()
    shop.assert_complete()


async def bring_back(shop):
    await shop.client.delete_channel("orders")
    await shop.service.bring_back(shop.client)
    shop.channel = await shop.client.open_channel("orders")


async def test_a_table_continues_with_a_channel_that_was_brought_back_whole(shop):
    await shop.send_numbers(2, 1)
    await shop.copy()
    await shop.channel.trim("latest", force=True)
    await shop.send_numbers(2)
    await shop.service.back_up()
    await shop.copy()
    for _ in range(2):
        await bring_back(shop)
        assert (await shop.copy()).rows == 0
    for partition in (0, 1):
        await shop.send_numbers(2, partition)
    await shop.copy()
    shop.assert_complete()


@pytest.mark.parametrize("own_log", [False, True])
async def test_a_channel_that_was_brought_back_without_copied_messages_has_a_gap(shop, own_log):
    await shop.client.delete_channel("orders")
    shop.channel = await shop.client.create_channel("orders", partitions=2, own_log=own_log)
    await shop.send_numbers(1)
    await shop.copy()
    # With a log for each partition, the new log begins beyond the lost positions of the short one.
    await shop.send_numbers(50, 1)
    await shop.service.back_up()
    await shop.send_numbers(2)
    await shop.copy()
    await bring_back(shop)
    for partition in (0, 1):
        await shop.send_numbers(5, partition)
    with pytest.raises(wp.OutOfRange, match=r"kind restore.*partition 0"):
        await shop.copy(allow=["trim"])
    assert (await shop.copy(allow=["restore"])).rows == 10
    await shop.copy()
    shop.assert_complete()


@SLOW
async def test_a_running_sink_notices_that_its_service_was_set_up_again(shop):
    await shop.send_numbers(3)
    store = await shop.service._stack.enter_async_context(wp.connect("memory://"))
    with pytest.raises(wp.InvalidRequest, match="another channel"):  # noqa: PT012  the sink's task raises it
        async with shop.copying(allow_gaps=True, commit_after_s=30) as task:
            await shop.caught_up(task)
            await shop.service.stop()
            shop.service.store = store
            await shop.service.start()
            await (await shop.service.connect()).create_channel("orders", partitions=2)
            await shop.wait_for(task.done)
    shop.assert_complete()


@pytest.mark.parametrize("is_held", [True, False])
async def test_a_tombstone_reaches_the_table_or_its_loss_is_a_gap(shop, is_held):
    async def wait_until_gone(wanted):
        async with asyncio.timeout(60):
            while any([wanted(one) async for one in shop.channel.consume("earliest", end="tail")]):
                await asyncio.sleep(0.05)

    quick = {"archive_interval_ms": 50, "archive_min_age_ms": 0}
    shop.service.settings = replace(SETTINGS, **quick)
    await switch_to(shop, shop.service.store)
    await shop.send(wp.Message(b"{}", key="ada"), wp.Message(b"{}", key="bo"))
    await shop.copy()
    for one in [] if is_held else await shop.channel.subscriptions():
        await shop.channel.delete_subscription(one.name)
    eager = wp.streaming.Compaction(min_dirty_ratio=0, delete_retention_ms=0)
    await shop.client.alter_channel("orders", compact=eager)
    await shop.send(wp.Message.tombstone("ada"), wp.Message(b"{}", key="cy"))
    await wait_until_gone(lambda one: one.key == b"ada" and not (is_held and one.is_tombstone))
    if not is_held:
        with pytest.raises(wp.OutOfRange, match=r"kind compaction.*look alive"):
            await shop.copy(allow=["trim", "restore"])
    await shop.copy(allow=[] if is_held else ["compaction"])
    assert [row["tombstone"] for row in shop.rows()].count(True) == is_held
    await wait_until_gone(lambda one: one.key == b"ada")
    await shop.send(wp.Message(b"{}", key="di"))
    assert (await shop.copy()).rows == 1
    assert (await shop.copy(table="shop.anew", commit_bytes=1)).rows == 3


@SLOW
async def test_a_running_sink_stops_at_a_restore(shop):
    await shop.send_numbers(1)
    with pytest.raises(wp.OutOfRange, match=r"partition 0, position.*restored.*allow_gaps"):  # noqa: PT012  the sink's task raises it
        async with shop.copying() as task:
            await shop.caught_up(task)
            await shop.service.back_up()
            await shop.send_numbers(2)
            await shop.caught_up(task)
            await restore(shop)
            await shop.wait_for(task.done)
    shop.assert_complete()


@pytest.mark.parametrize("in_original", [pytest.param(0, marks=SLOW), 40])
async def test_the_original_refuses_a_table_that_a_restored_copy_has_continued(shop, in_original):
    original = shop.service.store
    await shop.send_numbers(1)
    await shop.copy()
    snapshot = shop.table.current_snapshot().snapshot_id
    await shop.service.back_up()
    await shop.send_numbers(1 + in_original)
    await restore(shop)
    await shop.send_numbers(20)
    await shop.copy()
    await switch_to(shop, original)
    with pytest.raises(
        wp.OutOfRange, match=r"shop\.orders.*restored from a backup.*Roll the table"
    ):
        await shop.copy(allow_gaps=True)
    [name] = await shop.subscriptions()
    assert (await shop.channel.lag(name)).messages == 1 + in_original
    shop.table.manage_snapshots().rollback_to_snapshot(snapshot).commit()
    await shop.copy()
    assert shop.numbers() == list(range(2 + in_original))


async def test_a_sink_that_has_not_heard_of_a_partition_sees_no_restore(shop):
    await shop.send_numbers(1)
    uninformed = await shop.service.connect()
    late = await uninformed.open_channel("orders")
    # The announcement of the new partition is still on its way to this client.
    uninformed._env.routing.on_growth = lambda _: None
    await shop.client.alter_channel("orders", partitions=3)
    await shop.send_numbers(2, 2)
    await shop.copy()
    shop.channel = late
    await shop.copy(allow_gaps=True)
    shop.assert_complete()


async def test_retention_waits_for_the_commit(shop):
    async def kept(channel):
        return (await channel.count()).messages

    await shop.copy()
    unheld = await shop.client.create_channel("unheld", retention_age_s=1)
    await shop.client.alter_channel("orders", retention_age_s=1)
    await shop.send_numbers(3)
    async with unheld.producer() as producer:
        await producer.send(b"younger")
    async with asyncio.timeout(60):
        while await kept(unheld):
            await asyncio.sleep(0.1)
        assert await kept(shop.channel) == 3
        await shop.copy()
        while await kept(shop.channel):
            await asyncio.sleep(0.1)
    await shop.send_numbers(1)
    await shop.copy()
    shop.assert_complete()


async def test_a_running_sink_follows_a_split(shop):
    async with shop.copying() as task:
        await shop.send_numbers(3, 1)
        await shop.caught_up(task)
        await shop.send_numbers(3, 1)
        [owner] = shop.service.member.node.owners.values()
        portion = Portion(node=NODE, slots=[slot_of(shop.channel.partition(1).vcid)])
        order = SplitLog(pchannel=owner.name, term=owner.serving.term, portions=[portion])
        await shop.service.network.dialer().endpoint(NODE).call(order, timeout_ms=60_000)
        for partition in (0, 1):
            await shop.send_numbers(3, partition)
        await shop.caught_up(task)
        assert not task.done()
    assert len(shop.service.member.node.owners) == 2
    await shop.send_numbers(1, 1)
    await shop.copy()
    shop.assert_complete()


async def test_a_running_sink_waits_for_the_service(shop, caplog):
    await shop.send_numbers(2)
    patient = shop.channel
    shop.channel = await (await shop.service.connect(timeout_s=1)).open_channel("orders")
    async with shop.copying() as task:
        await shop.caught_up(task)
        shop.channel = patient
        await shop.send_numbers(2, 1)
        await shop.service.stop()
        await shop.wait_for(lambda: task.done() or warned(caplog))
        await shop.service.start()
        await shop.send_numbers(2)
        await shop.caught_up(task)
        assert not task.done()
    shop.assert_complete()


def warned(caplog):
    return any(one.name == "woodpecker.iceberg" for one in caplog.records)


async def as_ann(shop, *, rights=(), with_acls=""):
    access = access_of(shop.service.store)
    grants = [users.make_grant(right, "orders") for right in rights]
    await access.change(lambda rules: users.with_user(rules, "ann", grants=grants))
    if with_acls:
        await access.change(lambda rules: users.with_acls(rules, acls("ann", with_acls)))
    # A member reads the users when it starts, which is sooner than its next look at them.
    await switch_to(shop, shop.service.store)
    channel = await (await shop.service.connect("ann")).open_channel("orders")
    return await channel.to_iceberg(TABLE, catalog=shop.catalog, payload="json", once=True)


@pytest.mark.parametrize(
    ("permissions", "text"),
    [
        ({"rights": ["write"]}, "may not read"),
        (
            {"with_acls": "allow read topic orders; allow describe group iceberg:*"},
            "may not use subscription 'iceberg:shop.orders",
        ),
        (
            {"rights": ["read"], "with_acls": "deny read group iceberg:*"},
            "may not use subscription 'iceberg:shop.orders",
        ),
    ],
)
async def test_a_missing_permission_changes_nothing(shop, permissions, text):
    await shop.send_numbers(1)
    with pytest.raises(wp.InvalidRequest, match=text):
        await as_ann(shop, **permissions)
    assert (shop.catalog.list_namespaces(), shop.files()) == ([], [])
    assert await shop.subscriptions() == []


async def test_the_acls_that_the_manual_names_are_enough(shop):
    await shop.send_numbers(2)
    allowed = "allow read topic orders; allow read group iceberg:*; allow describe group iceberg:*"
    await as_ann(shop, with_acls=allowed)
    shop.assert_complete()


def test_the_blocking_api(tmp_path):
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
        catalog_in(tmp_path) as catalog,
    ):
        channel, commits = client.create_channel("orders"), []
        with channel.producer() as producer:
            producer.send_many([b"a", b"b"])
        added = channel.to_iceberg(TABLE, catalog=catalog, once=True, on_commit=commits.append)
        assert (added.rows, commits) == (2, [added])
        assert catalog.load_table(TABLE).scan().to_arrow()["payload"].to_pylist() == [b"a", b"b"]


async def test_the_python_block_of_the_manual(shop, monkeypatch, capsys):
    name_the_catalog(monkeypatch, shop.directory)
    await shop.send_numbers(3)
    blocks = pages.blocks(PAGE, "python", section="Start a sink")
    await pages.run(blocks, {"orders": shop.channel}, shop.directory)
    assert capsys.readouterr().out.startswith("3 shape: (3,")


@pytest.fixture
def shell(tmp_path):
    with closing(Shell(tmp_path)) as found:
        found.env["WOODPECKER_STORE"] = str(tmp_path / "store")
        found.serve("woodpecker up --port 0 --kafka off", bool)
        yield found


def run_in_this_process(cli, block, monkeypatch):
    printed = b""
    for command, *words in map(shlex.split, block.splitlines()):
        if command == "export":
            monkeypatch.setenv(*words[0].split("=", 1))
            monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())
        else:
            assert command == "woodpecker"
            printed += cli.ok(*words)
    return printed.decode()


@pytest.mark.parametrize("in_a_shell", [False, pytest.param(True, marks=SLOW)])
def test_the_commands_of_the_manual_and_the_status(shell, monkeypatch, in_a_shell):
    cli = Cli(shell.env["WOODPECKER_STORE"])
    [block] = pages.blocks(PAGE, "sh", section="Start a sink")
    if in_a_shell:
        printed = shell.run(block)
    else:
        printed = run_in_this_process(cli, shell.text(block), monkeypatch)
    assert "into the new table shop.orders" in printed
    assert "committed 2 rows" in printed
    assert "1 did not fit" in printed
    assert printed.splitlines()[-1].split()[:3] == ["orders", TABLE, "0"]

    cli.ok("channel", "create", "returns")
    cli.ok("produce", "orders", "-m", "{}")
    [found] = cli.json("iceberg", "status", "--check")
    assert found.keys() == {
        "channel", "table", "subscription", "lag", "open_transaction_s",
        "state", "reason", "rows", "misfits", "misfit_share", "is_rising",
    }  # fmt: skip
    assert (found["state"], found["rows"], found["misfits"]) == ("done", 2, 1)
    assert (found["channel"], found["table"], found["lag"]["messages"]) == ("orders", TABLE, 1)
    assert "behind" in cli.fails(6, "iceberg", "status", "--check", "--max-age", "1ms")
    assert "copied to no table" in cli.fails(6, "iceberg", "status", "returns", "--check")
    assert "--check" in cli.fails(3, "iceberg", "status", "--max-age", "1m")
    assert "nothing" in cli.fails(4, "iceberg", "status", "nothing")

    assert (
        "--allow-gaps"
        in cli("channel", "trim", "orders", "--before", "latest", "--force", "--yes").stdout
    )
    assert cli.json("iceberg", "status")[0]["lag"] is None
    assert "removed" in cli.fails(6, "iceberg", "status", "--check")
    name_the_catalog(monkeypatch, shell.directory, "lake.db")
    run = "iceberg", "run", "orders", "--catalog=lake", "--table", TABLE, "--payload=json", "--once"
    assert "--allow-gaps" in cli(*run).stderr
    assert cli(*run, "--allow-gaps").exit_code == 0
    cli.ok("iceberg", "status", "orders", "--check")
    with closing(load_catalog("lake")) as catalog:
        assert sorted(catalog.load_table(TABLE).scan().to_arrow()["id"].to_pylist()) == [1, 2]
    cli.ok("subscription", "delete", "orders", found["subscription"])
    assert "no channel" in cli.fails(6, "iceberg", "status", "--check")
