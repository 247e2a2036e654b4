"""Each committed message is in the table once, whatever happens to the sink or the table."""

import asyncio
import json
from unittest.mock import AsyncMock, patch

import pytest
from pyiceberg.exceptions import CommitFailedException, CommitStateUnknownException
from pyiceberg.transforms import IdentityTransform
from tests.integration.iceberg.sink_kit import TABLE, a_shop, catalog_in, compact
from tests.unit.kafka.isolation_kit import transactions_in

import woodpecker as wp
from woodpecker.cli.channel import iceberg
from woodpecker.tables.iceberg import sink
from woodpecker.tables.iceberg.core.progress import PROPERTY


def from_thread(coroutine, loop):
    return asyncio.run_coroutine_threadsafe(coroutine, loop).result(60)


async def test_later_runs_add_only_the_new_messages(tmp_path):
    async with a_shop(tmp_path, partitions=3) as shop:
        for partition in (0, 2):
            await shop.send_numbers(5, partition)
        first = await shop.copy()
        assert (first.rows, first.files, first.commits, first.misfits) == (10, 1, 1, 0)
        assert await shop.copy() == wp.streaming.Appended()
        await shop.send_numbers(3, 1)
        [name] = await shop.subscriptions()
        assert (await shop.channel.lag(name)).messages == 3
        assert (await shop.copy()).rows == 3
        shop.assert_complete()
        assert (await shop.channel.lag(name)).messages == 0


async def test_a_running_sink_follows_added_partitions(shop):
    async with shop.copying() as task:
        await shop.send_numbers(4)
        await shop.caught_up(task)
        await shop.client.alter_channel("orders", partitions=3)
        await shop.send_numbers(4, 2)
        await shop.caught_up(task)
    shop.assert_complete()


async def test_it_commits_by_size(shop):
    for _ in range(12):
        await shop.send(b"x" * 900_000)
    commits = []
    total = await shop.copy(payload="binary", commit_bytes=4 << 20, on_commit=commits.append)
    assert [one.rows for one in commits] == [5, 5, 2]
    assert total == sum(commits, wp.streaming.Appended())


async def test_a_sink_that_loses_the_race_for_a_commit_adds_nothing(shop):
    """pyiceberg by itself would repeat the commit on top of the winner's."""
    await shop.send_numbers(6)
    loop = asyncio.get_running_loop()

    def after_the_other_sink(commit):
        assert from_thread(shop.copy(), loop).rows == 6
        return commit()

    shop.catalog.around_commit = after_the_other_sink
    assert (await shop.copy()).rows == 0
    shop.assert_complete()


async def test_two_running_sinks_leave_each_row_once(tmp_path):
    async with a_shop(tmp_path, partitions=2) as shop:
        async with shop.copying() as one, shop.copying() as other:
            for turn in range(8):
                await shop.send_numbers(3, turn % 2)
                await asyncio.sleep(0.05)
            await shop.caught_up(one)
            assert not other.done()
        shop.assert_complete()
        assert len(await shop.subscriptions()) == 1


@pytest.mark.parametrize("error", [CommitStateUnknownException, CommitFailedException, OSError])
@pytest.mark.parametrize("has_landed", [True, False])
async def test_a_commit_that_seems_to_fail_counts_once(shop, error, has_landed):
    def failing(commit):
        if has_landed:
            commit()
        raise error("the answer was lost")

    await shop.send_numbers(4)
    shop.catalog.around_commit = failing
    assert (await shop.copy()).rows == 4
    shop.assert_complete()


async def test_files_stay_if_their_commit_was_followed_by_another_before_the_retry(shop):
    loop = asyncio.get_running_loop()

    def landing_unnoticed(commit):
        commit()
        from_thread(shop.send_numbers(2), loop)
        from_thread(shop.copy(), loop)
        raise CommitFailedException("a repeated request met its own commit")

    await shop.send_numbers(4)
    shop.catalog.around_commit = landing_unnoticed
    await shop.copy()
    shop.assert_complete()


async def test_the_subscription_keeps_what_is_not_committed(shop):
    await shop.send_numbers(2)
    await shop.copy()
    await shop.send_numbers(3)

    def refusing(_commit):
        raise PermissionError("no")

    shop.catalog.around_commit = refusing
    with pytest.raises(wp.InvalidRequest, match="permission denied"):
        await shop.copy()
    await shop.channel.trim("latest")
    await shop.copy()
    shop.assert_complete()


async def test_compaction_and_expiry_lose_no_position(shop):
    await shop.send_numbers(3)
    await shop.copy()
    compact(shop.table)
    await shop.send_numbers(3)

    def after_a_compaction(commit):
        compact(shop.table)
        return commit()

    shop.catalog.around_commit = after_a_compaction
    assert (await shop.copy()).rows == 3
    shop.assert_complete()


async def test_rows_return_after_a_rollback(shop):
    await shop.send_numbers(3)
    await shop.copy()
    earlier = shop.table.current_snapshot().snapshot_id
    await shop.client.alter_channel("orders", partitions=2)
    for partition in (0, 1):
        await shop.send_numbers(2, partition)
    await shop.copy()
    shop.table.manage_snapshots().rollback_to_snapshot(earlier).commit()
    assert (await shop.copy()).rows == 4
    shop.assert_complete()


async def test_a_rollback_to_before_an_added_partition_reports_what_that_has_lost(shop):
    await shop.send_numbers(1)
    await shop.copy()
    earlier = shop.table.current_snapshot().snapshot_id
    await shop.client.alter_channel("orders", partitions=3)
    await shop.send_numbers(2, 2)
    await shop.copy()
    await shop.channel.trim("latest", force=True)
    shop.table.manage_snapshots().rollback_to_snapshot(earlier).commit()
    with pytest.raises(wp.OutOfRange, match="partition 2"):
        await shop.copy()
    await shop.send_numbers(1, 2)
    await shop.copy(allow_gaps=True)
    assert shop.numbers() == [0, 3]


async def test_a_rollback_to_unknown_positions_stops_the_sink(shop):
    await shop.send_numbers(3)
    await shop.copy()
    compact(shop.table)
    earlier = shop.table.current_snapshot().snapshot_id
    await shop.send_numbers(3)
    await shop.copy()
    shop.table.manage_snapshots().rollback_to_snapshot(earlier).commit()
    with pytest.raises(wp.InvalidRequest, match="rolled back"):
        await shop.copy()


def undo_the_last_commit(table):
    """Leave no snapshot that shows the rollback."""
    earlier = table.current_snapshot().parent_snapshot_id
    table.manage_snapshots().rollback_to_snapshot(earlier).commit()
    compact(table)


@pytest.mark.parametrize("is_running", [False, True])
async def test_a_rollback_that_expiry_has_hidden_is_a_gap(shop, is_running):
    def after_the_rollback(commit):
        undo_the_last_commit(shop.table)
        return commit()

    for count in (3, 2):
        await shop.send_numbers(count)
        await shop.copy()
    await shop.send_numbers(1)
    if is_running:
        shop.catalog.around_commit = after_the_rollback
    else:
        undo_the_last_commit(shop.table)
    with pytest.raises(wp.OutOfRange, match=r"rolled back.*allow_gaps"):
        await shop.copy()
    assert shop.numbers() == [0, 1, 2]
    await shop.copy(allow_gaps=True)
    assert shop.numbers() == [0, 1, 2, 5]


async def test_a_hidden_rollback_that_was_accepted_is_not_reported_again(shop):
    for count in (3, 2):
        await shop.send_numbers(count)
        await shop.copy()
    undo_the_last_commit(shop.table)
    await shop.copy(allow_gaps=True)
    compact(shop.table)
    await shop.copy()
    assert shop.numbers() == [0, 1, 2]


async def test_deleted_rows_are_no_gap_while_a_snapshot_or_a_newer_row_shows_that(shop):
    await shop.send_numbers(3)
    await shop.copy()
    shop.table.delete("n < 2")
    compact(shop.table)
    await shop.send_numbers(1)
    await shop.copy()
    shop.table.delete("n = 3")
    await shop.send_numbers(1)
    await shop.copy()
    assert shop.numbers() == [2, 4]


async def test_files_are_written_again_if_the_partitioning_changes_before_their_commit(shop):
    def after_a_new_partitioning(_commit):
        with shop.table.update_spec() as update:
            update.remove_field("time_day").add_field("n", IdentityTransform())
        shop.table.append(shop.table.scan().to_arrow())
        raise CommitFailedException("there is a newer snapshot")

    await shop.send_numbers(3)
    shop.catalog.around_commit = after_a_new_partitioning
    await shop.copy()
    shop.assert_complete()
    assert shop.table.scan("n = 1").to_arrow()["n"].to_pylist() == [1]


async def test_a_trim_stops_the_sink_until_gaps_are_allowed(shop):
    await shop.send_numbers(2)
    await shop.copy()
    await shop.send_numbers(2)
    await shop.channel.trim("latest", force=True)
    with pytest.raises(wp.OutOfRange, match=r"shop\.orders.*partition 0.*trimmed.*allow_gaps"):
        await shop.copy()
    assert (await shop.copy(allow_gaps=True)).rows == 0
    await shop.send_numbers(2)
    await shop.copy()
    assert shop.numbers() == [0, 1, 4, 5]


async def test_gaps_in_many_partitions_share_a_commit(tmp_path):
    async def send_to_each():
        for partition in range(4):
            await shop.send_numbers(1, partition)

    async with a_shop(tmp_path, partitions=4) as shop:
        await send_to_each()
        await shop.copy()
        await send_to_each()
        await shop.channel.trim("latest", force=True)
        await send_to_each()
        commits = []
        options = {"allow_gaps": True, "on_commit": commits.append, "commit_after_s": 3600}
        async with shop.copying(**options):
            await shop.wait_for(lambda: commits)
        assert [one.rows for one in commits] == [4]
        assert shop.numbers() == [0, 1, 2, 3, 8, 9, 10, 11]


async def test_a_trim_of_copied_messages_is_no_gap(shop):
    await shop.send_numbers(2)
    await shop.copy()
    await shop.channel.trim("latest", force=True)
    await shop.send_numbers(2)
    await shop.copy()
    shop.assert_complete()


async def test_a_trim_in_a_partition_that_was_never_read_is_a_gap(shop):
    await shop.send_numbers(2)
    await shop.copy()
    await shop.client.alter_channel("orders", partitions=2)
    await shop.send_numbers(2, 1)
    await shop.channel.partition(1).trim("latest", force=True)
    await shop.send_numbers(1)
    with pytest.raises(wp.OutOfRange, match="partition 1"):
        await shop.copy()
    assert shop.numbers() == [0, 1, 4]
    with pytest.raises(wp.OutOfRange, match="partition 1"):
        await shop.copy()


async def test_a_new_table_begins_with_what_the_channel_still_has(shop):
    await shop.send_numbers(2)
    await shop.channel.trim("latest", force=True)
    await shop.send_numbers(2)
    await shop.copy()
    assert shop.numbers() == [2, 3]


@pytest.mark.parametrize("start", ["earliest", "latest"])
async def test_the_table_decides_and_not_the_subscription(shop, start):
    await shop.send_numbers(2)
    await shop.copy()
    await shop.send_numbers(2)
    [name] = await shop.subscriptions()
    await shop.channel.reset_subscription(name, start)
    await shop.copy()
    shop.assert_complete()


def as_version_0_2_0_left_it(table):
    new = "created_tick", "copied", "passed_tombstones", "tally"
    stored = json.loads(table.properties[PROPERTY])
    old = {PROPERTY: json.dumps({name: stored[name] for name in stored if name not in new})}
    with table.transaction() as changes:
        changes.update_snapshot(old).fast_append().commit()
        changes.set_properties(old)


async def test_a_deleted_subscription_is_a_gap_only_if_nothing_else_names_the_channel(shop):
    async def lose_the_subscription():
        await shop.channel.delete_subscription(*await shop.subscriptions())
        await shop.send_numbers(1)

    await shop.send_numbers(1)
    await shop.copy()
    await lose_the_subscription()
    await shop.copy()
    as_version_0_2_0_left_it(shop.table)
    await lose_the_subscription()
    with pytest.raises(wp.OutOfRange, match=r"lacks the subscription.*subscription:orders"):
        await shop.copy(allow=["trim"])
    await shop.copy(allow=["subscription:orders"])
    shop.assert_complete()


async def test_a_channel_of_the_same_name_is_not_taken_for_the_original(shop, tmp_path):
    await shop.send_numbers(2)
    await shop.copy()
    async with a_shop(tmp_path) as elsewhere:
        await elsewhere.send_numbers(9)
        with pytest.raises(wp.InvalidRequest, match="another channel called 'orders'"):
            await elsewhere.copy(allow_gaps=True)
        as_version_0_2_0_left_it(shop.table)
        with pytest.raises(wp.InvalidRequest, match="another channel called 'orders'"):
            await elsewhere.copy(allow_gaps=True)
    await shop.client.delete_channel("orders")
    shop.channel = await shop.client.create_channel("orders")
    with pytest.raises(wp.InvalidRequest, match="another channel called 'orders'"):
        await shop.copy(allow_gaps=True)
    shop.assert_complete()


async def test_a_dropped_table_is_filled_again_and_its_subscription_is_named(shop, caplog):
    await shop.send_numbers(2)
    await shop.copy()
    [old] = await shop.subscriptions()
    shop.catalog.drop_table(TABLE)
    await shop.copy()
    shop.assert_complete()
    assert f"woodpecker subscription delete orders {old}" in caplog.text


async def test_tables_of_one_name_in_two_catalogs_have_their_own_subscriptions(shop, tmp_path):
    (tmp_path / "other").mkdir()
    await shop.send_numbers(2)
    with catalog_in(tmp_path / "other") as other:
        assert (await shop.copy()).rows == (await shop.copy(catalog=other)).rows == 2
    assert len(await shop.subscriptions()) == 2


async def test_only_committed_transactions_become_rows(shop, monkeypatch):
    with patch("woodpecker.streaming.node.txn.service.abort_hanging", AsyncMock()):
        kafka = await transactions_in(shop.service, "orders")
        await kafka.write(1, b'{"n": 0}', b'{"n": 1}')
        await kafka.write(2, b'{"n": -1}')
        await shop.send({"n": 2})
        assert (await shop.copy()).rows == 0
        await kafka.commit(1)
        assert (await shop.copy()).rows == 2
        await kafka.abort(2)
        await shop.copy()
        await kafka.write(3, b'{"n": -2}')
        await kafka.abort(3)
    # A day later, the positions pass the aborted message, so its expiry is no gap.
    monkeypatch.setattr(sink, "IDLE_COMMIT_US", 0)
    await shop.copy()
    await shop.channel.trim("latest", force=True)
    await shop.copy()
    assert shop.numbers() == [0, 1, 2]


async def test_the_status_knows_that_an_open_transaction_holds_up_the_table(shop):
    await shop.copy()
    with patch("woodpecker.streaming.node.txn.service.abort_hanging", AsyncMock()):
        kafka = await transactions_in(shop.service, "orders")
        await kafka.write(1, b"{}")
        held_up = await iceberg.sinks_of(shop.channel, 1.0)
        with pytest.raises(wp.Conflict, match="open Kafka transaction"):
            iceberg.check_sinks(held_up, ["orders"], 0)
        await kafka.abort(1)
    iceberg.check_sinks(await iceberg.sinks_of(shop.channel, 1.0), ["orders"], 0)


async def test_a_cancelled_sink_removes_its_uncommitted_files(shop, monkeypatch):
    monkeypatch.setattr("woodpecker.tables.iceberg.files.BUFFER_BYTES", 1)
    monkeypatch.setattr(sink, "BATCH_BYTES", 1)
    await shop.copy()
    shop.table.transaction().set_properties(
        {"write.target-file-size-bytes": "1"}
    ).commit_transaction()
    await shop.send_numbers(1)
    async with shop.copying(commit_after_s=5) as task:
        await shop.caught_up(task)
        committed = shop.files("*.parquet")
        await shop.send_numbers(1)
        await shop.wait_for(lambda: shop.files("*.parquet") != committed)
    listed = {task.file.file_path for task in shop.table.scan().plan_files()}
    assert {f"file://{path}" for path in shop.files("*.parquet")} == listed
