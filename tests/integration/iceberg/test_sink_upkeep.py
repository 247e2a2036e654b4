"""The sink expires snapshots, merges manifests and deletes orphans, but nothing that is needed."""

import os
import random
import time
from collections import Counter

import pytest
from pyarrow.fs import FileSelector
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException
from tests.integration.iceberg import aging
from tests.integration.iceberg.lakes import rest_lake
from tests.integration.iceberg.sink_kit import TABLE
from tests.tiers import size

import woodpecker as wp
from woodpecker.base.host import filesystems
from woodpecker.tables.iceberg import catalogs, files, orphans
from woodpecker.tables.iceberg.core.upkeep import MAX_AGE, MIN_COUNT, MOST_SNAPSHOTS
from woodpecker.tables.iceberg.table import _NEW_PROPERTIES


def set_properties(shop, properties):
    shop.table.transaction().set_properties(properties).commit_transaction()


async def commit(shop, count=1):
    for _ in range(count):
        await shop.send_numbers(1)
        await shop.copy()


def unused_files(shop):
    """Also fails if a snapshot lacks one of its files."""
    table = shop.table
    used = {
        path.removeprefix("file://") for path in table.inspect.all_files()["file_path"].to_pylist()
    }
    for snapshot in table.snapshots():
        paths = snapshot.manifest_list, *(one.manifest_path for one in snapshot.manifests(table.io))
        used |= {path.removeprefix("file://") for path in paths}
    stored = {str(path) for path in shop.files() if not path.name.endswith(".metadata.json")}
    assert used <= stored
    return stored - used


def age(shop, days):
    then = time.time() - days * 86_400
    for path in shop.files():
        os.utime(path, (then, then))


async def test_snapshots_expire_by_the_properties_and_take_their_files_along(shop):
    await commit(shop)
    limits = {MAX_AGE: "1", MIN_COUNT: "2", "commit.manifest.min-count-to-merge": "3"}
    set_properties(shop, limits)
    await commit(shop, 6)
    table = shop.table
    assert len(table.snapshots()) == 2 and not unused_files(shop)
    assert len(table.current_snapshot().manifests(table.io)) <= 3
    shop.assert_complete()


async def test_tags_and_branches_keep_their_snapshots_and_files(shop):
    await commit(shop, 2)
    _, tagged, branched = (one.snapshot_id for one in shop.table.snapshots())
    shop.table.manage_snapshots().create_tag(tagged, "audit").commit()
    shop.table.manage_snapshots().create_branch(branched, "try").commit()
    shop.table.overwrite(shop.table.scan().to_arrow())
    set_properties(shop, {MAX_AGE: "1"})
    await commit(shop)
    assert len(shop.table.snapshots()) == 3 and not unused_files(shop)
    assert [len(shop.table.scan(snapshot_id=one).to_arrow()) for one in (tagged, branched)] == [
        1,
        2,
    ]
    shop.table.manage_snapshots().remove_tag("audit").commit()
    shop.table.manage_snapshots().remove_branch("try").commit()
    await commit(shop)
    assert len(shop.table.snapshots()) == 1 and not unused_files(shop)
    shop.assert_complete()


async def test_a_tag_that_is_set_during_an_expiry_stays(shop, monkeypatch):
    def tag_first(self, table, requirements, updates):
        if updates[0].action == "remove-snapshots":
            shop.table.manage_snapshots().create_tag(wanted, "late").commit()
        return SqlCatalog.commit_table(self, table, requirements, updates)

    await commit(shop)
    wanted = shop.table.current_snapshot().snapshot_id
    set_properties(shop, {MAX_AGE: "1"})
    monkeypatch.setattr(type(shop.catalog), "commit_table", tag_first)
    await commit(shop)
    assert len(shop.table.scan(snapshot_id=shop.table.refs()["late"].snapshot_id).to_arrow()) == 1
    age(shop, 4)
    monkeypatch.undo()
    await commit(shop)
    assert not unused_files(shop)


async def test_a_branch_keeps_its_own_limits(shop):
    await commit(shop)
    current = shop.table.current_snapshot().snapshot_id
    shop.table.manage_snapshots().create_branch(current, "main", min_snapshots_to_keep=3).commit()
    set_properties(shop, {MAX_AGE: "1"})
    await commit(shop, 3)
    assert len(shop.table.snapshots()) == 3


@pytest.mark.parametrize("properties", [{"gc.enabled": "false"}, {MIN_COUNT: "many"}])
async def test_nothing_expires_if_the_table_forbids_it_or_is_unclear(shop, caplog, properties):
    await commit(shop)
    set_properties(shop, {MAX_AGE: "1"} | properties)
    await commit(shop)
    assert len(shop.table.snapshots()) == 3
    assert ("set it to a whole number" in caplog.text) == (MIN_COUNT in properties)


async def test_a_file_that_was_imported_from_elsewhere_is_not_deleted(shop):
    await commit(shop)
    await shop.copy(table="shop.other")
    [task] = shop.catalog.load_table("shop.other").scan().plan_files()
    with shop.table.transaction() as changes, changes.update_snapshot().fast_append() as snapshot:
        snapshot.append_data_file(task.file)
    shop.table.delete("n = 0")
    set_properties(shop, {MAX_AGE: "1"})
    await commit(shop)
    assert len(shop.table.snapshots()) == 1
    assert len(shop.catalog.load_table("shop.other").scan().to_arrow()) == 1


@pytest.mark.parametrize("has_landed", [False, True])
async def test_the_files_of_a_sink_that_died_in_its_commit_are_swept_later(shop, has_landed):
    def dying(commit):
        if has_landed:
            commit()
        raise PermissionError("the sink ends here")

    await commit(shop)
    foreign = shop.files("*.parquet")[0].with_name("of-another-tool.parquet")
    foreign.write_bytes(b"not committed yet")
    shop.catalog.around_commit = dying
    with pytest.raises(wp.InvalidRequest):
        await commit(shop)
    left = unused_files(shop)
    age(shop, 1)
    await commit(shop)
    assert unused_files(shop) == left and len(left) == (3 if has_landed else 6)
    age(shop, 4)
    await commit(shop)
    assert unused_files(shop) == {str(foreign)}
    shop.assert_complete()


async def test_files_that_may_have_been_swept_are_not_committed(shop, monkeypatch):
    def after_a_long_pause(_commit):
        monkeypatch.setattr(orphans, "COMMIT_WITHIN_MS", -1)
        for path in shop.files("*.parquet"):
            path.unlink()
        raise CommitFailedException("try again")

    def finish(self):
        monkeypatch.setattr(orphans, "COMMIT_WITHIN_MS", 60_000)
        return original(self)

    original = files.Files.finish
    monkeypatch.setattr(files.Files, "finish", finish)
    shop.catalog.around_commit = after_a_long_pause
    await commit(shop)
    shop.assert_complete()


async def test_a_commit_has_one_file_for_each_partition(shop, monkeypatch):
    monkeypatch.setattr(files, "BUFFER_BYTES", 60_000)
    monkeypatch.setattr("woodpecker.tables.iceberg.conversion.BATCH_CELLS", 3_000)
    days = random.Random(1).choices(range(120), k=2_000)
    await shop.send(*({"n": n, "day": day, "tags": [{"a": n}]} for n, day in enumerate(days)))
    assert (await shop.copy(schema={"day": "int64"}, partition_by="day")).files == 120
    rows = sorted(shop.rows("n", "day", "tags"), key=lambda row: row["n"])
    assert rows == [{"n": n, "day": day, "tags": [{"a": n}]} for n, day in enumerate(days)]
    assert len(shop.table.scan("day = 7").to_arrow()) == days.count(7)


@pytest.mark.parametrize("commits", [0, 1])
async def test_nothing_is_committed_where_a_name_cannot_be_synced(shop, monkeypatch, commits):
    await commit(shop, commits)
    (mounts := shop.directory / "mountinfo").write_text(
        f"40 1 0:50 / {shop.directory}/warehouse rw - fuse.sshfs a:/b rw\n"
    )
    with monkeypatch.context() as patch:
        patch.setattr(filesystems, "_MOUNTS", mounts)
        with pytest.raises(wp.InvalidRequest, match="sshfs cannot sync"):
            await commit(shop)
    await shop.copy()
    assert shop.table.scan().count() == commits + 1


async def test_a_metadata_file_is_synced_before_the_catalog_names_it(shop, monkeypatch):
    synced, sync = [], catalogs.sync_local

    def recording(paths, location):
        named = shop.catalog.table_exists(TABLE) and shop.table.metadata_location
        synced.extend(path for path in paths if path != named)
        sync(paths, location)

    monkeypatch.setattr(catalogs, "sync_local", recording)
    await commit(shop)
    assert sorted(synced) == [f"file://{path}" for path in shop.files("*.metadata.json")]


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_upkeep_with_the_reference_rest_catalog_and_a_bucket(
    shop, seaweed, monkeypatch, caplog
):
    def stored(table):
        place = table.io.new_input(table.location())
        found = place._filesystem.get_file_info(FileSelector(place._path, recursive=True))
        return Counter(one.extension for one in found if one.is_file)

    def dying(*_):
        raise PermissionError("the sink ends here")

    monkeypatch.setattr("woodpecker.tables.iceberg.table._NEW_PROPERTIES", _NEW_PROPERTIES | {
        MAX_AGE: "1", "commit.manifest.min-count-to-merge": "2", "write.metadata.previous-versions-max": "2",
    })  # fmt: skip
    async with rest_lake(seaweed, shop.directory) as lake:
        with lake.open() as shop.catalog:
            await commit(shop, 2)
            with monkeypatch.context() as patch:
                patch.setattr(shop.catalog, "commit_table", dying)
                with pytest.raises(wp.InvalidRequest):
                    await commit(shop)
            assert stored(shop.table)["txt"] == 2
            for limit in ("OLD_MS", "OVERDUE_MS"):
                monkeypatch.setattr(orphans, limit, -60_000)
            await commit(shop)
            assert stored(shop.table) == {"parquet": 3, "avro": 3, "json": 3}
            assert len(shop.table.snapshots()) == 1 and "stay for now" not in caplog.text
            shop.assert_complete()


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_an_old_table_costs_no_more_than_a_young_one(tmp_path):
    young, old = [
        await aging.measure(tmp_path, count) for count in (2_000, size(20_000, full=100_000))
    ]
    assert max(young.snapshots, old.snapshots) < MOST_SNAPSHOTS * 1.1
    assert old.metadata_bytes < 2 * young.metadata_bytes
    assert old.peak_mib < 2 * young.peak_mib
