"""However payloads drift, the table alone gives back every value that was sent.

The reader below knows only what the manual says about columns, and uses no code of the product.
"""

import json
import re
from base64 import b64encode
from datetime import date, datetime, time
from decimal import Decimal
from fractions import Fraction
from random import Random

import pyarrow.parquet as pq
import pytest
from pyiceberg import types
from tests.iceberg.drifting import Avro, Json, Never, read_json
from tests.seeds import seeds
from tests.unit.schemas.kit import serving

OWN_COLUMNS = 13
RUNS = 4
# Seeds 2 and 6 are quick, and reach the fast path for JSON.
SEEDS = [2, 6, *seeds(2)]


# --- from cells to values ---


class Text:
    """The value in a column of JSON text."""

    def __init__(self, text):
        self.value = read_json(text)


class Struct(dict):
    """An object in which a null field and a missing one are the same."""


def source_of(column):
    """Return the field of a column, and whether the column holds it as JSON text."""
    found = re.match(r'(The|JSON text of the) field (".*)', column.doc or "", re.DOTALL)
    if found is None:
        return column.name, False
    return json.JSONDecoder().raw_decode(found[2])[0], found[1] != "The"


def rebuilt(cell, kind, is_json=False):
    if cell is None:
        return None
    if isinstance(kind, types.StructType):
        sources = [(column, *source_of(column)) for column in kind.fields]
        assert len({name for _, name, _ in sources}) == len(sources)
        assert len({column.name.casefold() for column in kind.fields}) == len(sources)
        return Struct({
            name: rebuilt(cell.get(column.name), column.field_type, is_json)
            for column, name, is_json in sources
        })  # fmt: skip
    if isinstance(kind, types.ListType):
        return [rebuilt(item, kind.element_type, is_json) for item in cell]
    if isinstance(kind, types.MapType):
        return {key: rebuilt(item, kind.value_type, is_json) for key, item in cell}
    return Text(cell) if is_json else cell


def is_number(value):
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def same(sent, found, in_text=False):
    """Compare by value and by type, where all numbers are one type."""
    if isinstance(found, Text):
        return sent is not None and same(sent, found.value, in_text=True)
    if isinstance(sent, dict) and isinstance(found, dict):
        has_keys = isinstance(found, Struct) or sent.keys() == found.keys()
        return has_keys and all(
            same(sent.get(one), found.get(one), in_text) for one in sent | found
        )
    if isinstance(sent, list) and isinstance(found, list):
        return len(sent) == len(found) and all(map(same, sent, found, [in_text] * len(sent)))
    if is_number(sent) and is_number(found):
        return same_number(sent, found, in_text)
    if isinstance(sent, time) or (in_text and isinstance(sent, date)):
        return isinstance(found, str) and type(sent).fromisoformat(found) == sent
    if in_text and isinstance(sent, bytes | Never):
        sent = sent.count if isinstance(sent, Never) else b64encode(sent).decode()
    return type(sent) is type(found) and sent == found


def same_number(sent, found, in_text=False):
    if not Decimal(sent).is_finite():
        return str(Decimal(sent)) == str(Decimal(found))
    if in_text and isinstance(sent, float):
        return sent == float(found)
    if isinstance(sent, Decimal) and isinstance(found, float):
        # A double stands for the number that it prints as.
        return Decimal(repr(found)) == sent
    return sent == found


# --- which values must be in their cells ---


def fits(value, kind):
    """Return whether a column of single values can hold the value."""
    if isinstance(value, str):
        return kind == types.StringType() and is_unicode(value)
    if isinstance(value, datetime):
        return kind == (types.TimestamptzType() if value.tzinfo else types.TimestampType())
    if not is_number(value):
        names = {bool: "boolean", bytes: "binary", date: "date", time: "string"}
        return str(kind) == names.get(type(value))
    if kind == types.DoubleType():
        return abs(value) <= 2**53 if type(value) is int else same_number(value, float(value))
    if not Decimal(value).is_finite():
        return False
    if isinstance(kind, types.DecimalType):
        digits = Fraction(value) * 10**kind.scale
        return digits.denominator == 1 and abs(digits) < 10**kind.precision
    return (
        kind == types.LongType() and Fraction(value).denominator == 1 and -(2**63) <= value < 2**63
    )


def parts(value, path=()):
    """Yield a value and everything inside it, each with the names that lead to it."""
    yield path, value
    if isinstance(value, dict):
        for name, item in value.items():
            yield from parts(item, (*path, name))
    elif isinstance(value, list):
        for item in value:
            yield from parts(item, path)


def is_unicode(value):
    return not any(re.search("[\ud800-\udfff]", one) for _, one in parts(value) if type(one) is str)


def shows_no_type(value):
    items = value.values() if isinstance(value, dict) else value
    return isinstance(value, dict | list) and all(item is None for item in items)


class Fitting:
    """Finds the part of one payload that fits the columns which its file has."""

    def __init__(self, column_ids, untyped_names, is_full):
        self._ids, self._untyped_names, self._is_full = column_ids, untyped_names, is_full
        self.lost, self.may_have_error = [], False

    def part(self, value, kind, is_json=False):
        if value is None:
            return None
        if isinstance(kind, types.StructType) and isinstance(value, dict):
            columns = {source_of(one)[0]: one for one in kind.fields if one.field_id in self._ids}
            return {name: self._field(name, item, columns) for name, item in value.items()}
        if isinstance(kind, types.MapType) and isinstance(value, dict):
            return {key: self.part(item, kind.value_type, is_json) for key, item in value.items()}
        if isinstance(kind, types.ListType) and isinstance(value, list):
            return [self.part(item, kind.element_type, is_json) for item in value]
        if kind.is_primitive and (is_unicode(value) if is_json else fits(value, kind)):
            return value
        self.lost.append((value, kind))
        return None

    def _field(self, name, value, columns):
        if (column := columns.get(name)) is not None:
            return self.part(value, column.field_type, source_of(column)[1])
        has_no_room = self._is_full or len(columns) >= 200 or len(name) > 230
        self.may_have_error |= has_no_room
        if value is not None:
            has_no_type = name in self._untyped_names or not is_unicode(value)
            assert has_no_room or has_no_type, f"{name!r} has got no column"
            self.lost.append((value, name))
        return None


def stored_rows(table):
    """Return each row, the ids of the columns that its file has, and whether those are at the limit.

    The files are read directly, because pyiceberg's scan turns a null list of structs into ``[]``.
    """

    def ids(field):
        yield int((field.metadata or {}).get(b"PARQUET:field_id", -1))
        for at in range(field.type.num_fields):
            yield from ids(field.type.field(at))

    found = []
    for task in table.scan().plan_files():
        with pq.ParquetFile(task.file.file_path.removeprefix("file://")) as file:
            columns = {one for field in file.schema_arrow for one in ids(field)}
            is_full = file.metadata.num_columns >= 1_000 + OWN_COLUMNS
            found += [(row, columns, is_full) for row in file.read().to_pylist()]
    return sorted(found, key=lambda one: one[0]["offset"])


def check(table, runs):
    """Compare each row with its message, and return how many have an error."""
    rows, misfits = stored_rows(table), 0
    kind = types.StructType(*table.schema().fields[OWN_COLUMNS:])
    assert len(rows) == len(table.scan().to_arrow()) == sum(map(len, runs))
    for run in runs:
        found = (part for _, value in run for part in parts(value))
        untyped_names = {name for path, one in found if shows_no_type(one) for name in path}
        for payload, value in run:
            row, columns, is_full = rows.pop(0)
            fitting = Fitting(columns, untyped_names, is_full)
            expected = fitting.part(value or {}, kind)
            if row["error"] is None:
                assert value is not None and not fitting.lost, (payload, fitting.lost)
                assert same(value, rebuilt(row, kind)) and row["raw_payload"] is None, value
            else:
                assert value is None or fitting.lost or fitting.may_have_error, row["error"]
                assert same(expected, rebuilt(row, kind)), (expected, row["error"])
                assert row["raw_payload"] == payload
                misfits += 1
    return misfits


async def copy_runs(shop, random, monkeypatch, new_run, **options):
    runs, misfits = [], 0
    # Every batch tries the fast path for JSON, which must decline what it would change.
    monkeypatch.setattr("woodpecker.arrow.json_columns.MAX_SKIPPED_BATCHES", 0)
    for _ in range(RUNS):
        runs.append(new_run())
        await shop.send(*(payload for payload, _ in runs[-1]))
        # With small batches, columns are added between the files of one commit.
        cells = random.choice([2_000_000, 2_000, 50])
        monkeypatch.setattr("woodpecker.iceberg.conversion.BATCH_CELLS", cells)
        misfits += (await shop.copy(**options)).misfits
    assert check(shop.table, runs) == misfits


def messages(random, message, drift):
    """Return the messages of one run. A steady run of JSON can take the sink's fast path."""
    noise, drifts = random.choice([(0, 0), (0.002, 0), (0.005, 0.05), (0.05, 0.1)])
    run = []
    for _ in range(random.choice([2, 30, 100])):
        if random.random() < (drifts if run else 0.5):
            drift()
        run.append(message(noise))
    return run


@pytest.mark.parametrize("seed", SEEDS)
async def test_drifting_json(shop, monkeypatch, seed):
    random = Random(seed)
    source = Json(random)
    await copy_runs(
        shop, random, monkeypatch, lambda: messages(random, source.message, source.drift)
    )


@pytest.mark.parametrize("seed", SEEDS)
async def test_drifting_avro_with_some_json(shop, monkeypatch, seed):
    random = Random(seed)
    with serving() as registry:
        avro, plain = Avro(random, registry.head), Json(random)
        framed = registry.head({}, schemaType="JSON")

        def message(noise):
            if (draw := random.random()) < 0.9:
                return avro.message() if draw < 0.7 else avro.lookalike()
            payload, value = plain.message(noise)
            return random.choice([b"", framed]) + payload, value

        def drift():
            avro.drift()
            plain.drift()

        await copy_runs(
            shop, random, monkeypatch, lambda: messages(random, message, drift),
            schema_registry=registry.url,
        )  # fmt: skip
