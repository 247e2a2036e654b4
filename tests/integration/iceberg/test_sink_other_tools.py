"""The sink continues when other tools change its table, and when its catalog or storage misbehave."""

import asyncio
import time

import pytest
from pyiceberg.io.pyarrow import PyArrowFile, PyArrowFileIO
from pyiceberg.manifest import DataFile, DataFileContent
from tests.integration.iceberg.sink_kit import TABLE, compact, name_the_catalog

import woodpecker as wp
from woodpecker.tables.iceberg import sink, table, threaded

FILE_FIELDS = "file_path", "file_format", "partition", "record_count", "file_size_in_bytes"


async def test_a_commit_to_another_branch_takes_the_sequence_number(shop):
    def after_the_other_branch(commit):
        shop.table.append(shop.table.scan().to_arrow(), branch="audit")
        return commit()

    await shop.send_numbers(2)
    await shop.copy()
    current = shop.table.current_snapshot().snapshot_id
    shop.table.manage_snapshots().create_branch(current, "audit").commit()
    await shop.send_numbers(2)
    shop.catalog.around_commit = after_the_other_branch
    await shop.copy()
    shop.assert_complete()


async def test_a_column_by_which_the_table_was_partitioned_is_dropped(shop):
    for number in range(2):
        await shop.send({"n": number, "state": "CA"})
        await shop.copy(schema={"state": "string"}, partition_by="state")
    shop.table.update_spec().remove_field("state").commit()
    shop.table.update_schema().delete_column("state").commit()
    await shop.send({"n": 2})
    await shop.copy()
    assert shop.numbers() == [0, 1, 2]


async def test_a_table_whose_rows_pyiceberg_cannot_read_continues_when_gaps_are_allowed(
    shop, caplog
):
    await shop.send_numbers(2)
    await shop.copy()
    compact(shop.table)
    [task] = shop.table.scan().plan_files()
    # Only the manifest matters, because pyiceberg gives up before it opens a file.
    fields = {name: getattr(task.file, name) for name in FILE_FIELDS}
    deletes = DataFile.from_args(content=DataFileContent.EQUALITY_DELETES, **fields)
    with shop.table.transaction() as changes, changes.update_snapshot().fast_append() as snapshot:
        snapshot.append_data_file(deletes)
    await shop.send_numbers(1)
    with pytest.raises(wp.OutOfRange, match="cannot be found"):
        await shop.copy()
    assert "equality deletes" in caplog.text
    assert (await shop.copy(allow_gaps=True)).rows == 1


@pytest.mark.parametrize("is_missing", [False, True])
async def test_a_damaged_data_file_blocks_no_sink_that_allows_gaps(shop, caplog, is_missing):
    await shop.send_numbers(2)
    await shop.copy()
    compact(shop.table)
    for file in shop.files("*.parquet"):
        if is_missing:
            file.unlink()
        else:
            file.write_bytes(b"PAR1" + b"\xff" * 300 + file.read_bytes()[304:])
    await shop.send_numbers(1)
    with pytest.raises(wp.Unavailable, match=r"missing or damaged.*allow_gaps"):
        await shop.copy()
    assert (await shop.copy(allow_gaps=True)).rows == 1
    assert "its storage has failed" in caplog.text


async def test_a_table_that_was_renamed_during_an_outage_is_not_created_again(shop, monkeypatch):
    def renaming_and_failing(_commit):
        shop.catalog.rename_table(TABLE, "shop.renamed")
        raise ConnectionError("down")

    monkeypatch.setattr(sink, "COMMIT_TRIES", 1)
    await shop.send_numbers(1)
    shop.catalog.around_commit = renaming_and_failing
    with pytest.raises(wp.NotFound, match="dropped or renamed"):
        await shop.copy()
    assert shop.catalog.list_tables("shop") == [("shop", "renamed")]


async def test_a_cancelled_sink_leaves_its_new_table_to_a_second_one(shop, monkeypatch):
    async def never(_self):
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(threaded.ThreadedTable, "refresh", never)
        async with shop.copying():
            await shop.wait_for(lambda: shop.catalog.table_exists(TABLE))
    assert shop.catalog.table_exists(TABLE)


class Vended(PyArrowFileIO):
    """Has credentials that came with the table, and that expire when a test says so."""

    generation = 0

    def __init__(self, properties):
        super().__init__(properties)
        self.generation = Vended.generation

    def new_output(self, location):
        if self.generation < Vended.generation:
            raise PermissionError("the credentials have expired")
        return super().new_output(location)


async def test_files_are_uploaded_with_new_credentials(shop, monkeypatch):
    monkeypatch.setattr(table, "CREDENTIALS_MS", 0)
    load = shop.catalog.load_table

    def with_credentials(identifier):
        found = load(identifier)
        found.io = Vended(found.io.properties)
        return found

    shop.catalog.load_table = with_credentials
    async with shop.copying() as task:
        for _ in range(2):
            await shop.send_numbers(1)
            await shop.caught_up(task)
            Vended.generation += 1
    shop.assert_complete()


async def test_a_commit_may_take_long_as_long_as_its_uploads_advance(shop, monkeypatch):
    create = PyArrowFile.create

    def slowly(self, overwrite=False):
        time.sleep(0.1 * self.location.endswith(".parquet"))
        return create(self, overwrite)

    await shop.copy(schema={"n": "int64"}, partition_by="n")
    await shop.send_numbers(12)
    monkeypatch.setattr(PyArrowFile, "create", slowly)
    real_call = threaded.ThreadedTable._call

    def impatient(self, work, timeout_s):
        return real_call(self, work, 1.0 if work == self._table.finish else timeout_s)

    monkeypatch.setattr(threaded.ThreadedTable, "_call", impatient)
    assert (await shop.copy()).files == 12


async def test_an_outage_is_no_refusal_whatever_the_table_is_called(shop):
    def failing(_commit):
        raise OSError("When reading key 'audit/access_denied/1.json': AWS Error NETWORK_CONNECTION")

    await shop.send_numbers(1)
    shop.catalog.around_commit = failing
    assert (await shop.copy(table="audit.access_denied")).rows == 1


@pytest.mark.parametrize(
    "uri",
    [
        "postgres://ann:hunter2/x@127.0.0.1:1/db",
        "postgres://127.0.0.1:1/db?user=ann&password=hunter2",
        "jdbc:postgresql://127.0.0.1:1/db;password=hunter2",
    ],
)
async def test_errors_show_no_password(shop, monkeypatch, uri):
    name_the_catalog(monkeypatch, shop.directory, uri=uri)
    with pytest.raises(wp.InvalidRequest, match="postgres") as raised:
        await shop.copy(catalog="lake")
    assert "hunter2" not in str(raised.value)


async def test_many_snapshots_cause_one_warning(shop, monkeypatch, caplog):
    monkeypatch.setattr(table, "MANY_SNAPSHOTS", 2)
    await shop.send_numbers(1)
    await shop.copy()
    assert "snapshots" not in caplog.text
    await shop.send_numbers(1)
    await shop.copy()
    assert caplog.text.count("has 2 snapshots") == 1
