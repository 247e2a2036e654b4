"""However payloads drift, the table alone gives back every value that was sent.

The reader below knows only what the manual says about columns, and uses no code of the product.
"""

import json
import re
from base64 import b64encode
from collections import Counter
from datetime import date, datetime, time
from decimal import Decimal
from fractions import Fraction
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg import types
from tests.integration.iceberg.drifting import Avro, Json, Never, read_json
from tests.seeds import seeds
from tests.unit.tables.schemas.kit import serving

OWN_COLUMNS = 13
RUNS = 4
# Seeds 2 and 6 are quick, and reach the fast path for JSON.
SEEDS = [2, 6, *seeds(1, slow=1)]


# --- from cells to values ---


class Text:
    """A value that was stored as JSON text."""

    def __init__(self, value):
        self.value = value


class Struct(dict):
    """An object in which a null field and a missing one are the same.

    Attributes:
        passed_over: for each value in an extra column, the type of its field's own column.
    """

    def __init__(self):
        self.passed_over = {}


def source_of(column):
    """Return the field of a column, whether it holds JSON text, and whether it is an extra one."""
    if column.doc == "JSON text of the fields that have no column":
        return None, True, True
    words = r'(The|JSON text of the|Other values \(\w+\) of the) field (".*)'
    if (found := re.match(words, column.doc or "", re.DOTALL)) is None:
        return column.name, False, False
    name = json.JSONDecoder().raw_decode(found[2])[0]
    return name, "json" in found[1].lower(), found[1].startswith("Other")


def rebuilt_object(cell, kind):
    sources = [(column, *source_of(column)) for column in kind.fields]
    own = {name: column.field_type for column, name, _, is_extra in sources if not is_extra}
    assert len({column.name.casefold() for column in kind.fields}) == len(sources)
    split = {name for _, name, is_json, is_extra in sources if is_extra and not is_json}
    assert not [name for column, name, *_ in sources if name in split and column.name == name]
    found = Struct()
    for column, name, is_json, is_extra in sources:
        if (value := rebuilt(cell.get(column.name), column.field_type, is_json)) is None:
            continue
        values = {name: value} if name is not None else value.value
        assert not found.keys() & values.keys(), "a value is in two columns"
        found.update({key: one if name is not None else Text(one) for key, one in values.items()})
        if is_extra and name is not None and own[name].is_primitive:
            found.passed_over[name] = own[name]
    return found


def rebuilt(cell, kind, is_json=False):
    if cell is None:
        return None
    if isinstance(kind, types.StructType):
        return rebuilt_object(cell, kind)
    if isinstance(kind, types.ListType):
        return [rebuilt(item, kind.element_type, is_json) for item in cell]
    if isinstance(kind, types.MapType):
        return {key: rebuilt(item, kind.value_type, is_json) for key, item in cell}
    return Text(read_json(cell)) if is_json else cell


def is_number(value):
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def same(sent, found, in_text=False):
    """Compare by value and by type, where all numbers are one type."""
    if isinstance(found, Text):
        return sent is not None and same(sent, found.value, in_text=True)
    if isinstance(sent, dict) and isinstance(found, dict):
        for name, kind in getattr(found, "passed_over", {}).items():
            assert not fits(sent[name], kind), f"{name!r} is not in its own column"
        has_keys = isinstance(found, Struct) or sent.keys() == found.keys()
        return has_keys and all(
            same(sent.get(one), found.get(one), in_text) for one in sent | found
        )
    if isinstance(sent, list) and isinstance(found, list):
        return len(sent) == len(found) and all(
            map(same, sent, found, [in_text] * len(sent), strict=False)
        )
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


# --- which values must be in their own columns ---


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


def as_named_now(cell, kind, schema):
    """Find columns by their ids, as engines do, because a file keeps their earlier names."""
    if cell is None or not pa.types.is_nested(kind):
        return cell
    if pa.types.is_map(kind):
        return [(key, as_named_now(item, kind.item_type, schema)) for key, item in cell]
    if pa.types.is_list(kind):
        return [as_named_now(item, kind.value_type, schema) for item in cell]
    names = (schema.find_field(int(one.metadata[b"PARQUET:field_id"])).name for one in kind)
    return {
        name: as_named_now(cell[one.name], one.type, schema)
        for name, one in zip(names, kind, strict=True)
    }


def stored_rows(table):
    """Read the files directly, because pyiceberg's scan turns a null list of structs into ``[]``."""
    found, schema = [], table.schema()
    for task in table.scan().plan_files():
        with pq.ParquetFile(task.file.file_path.removeprefix("file://")) as file:
            rows = file.read()
        found += [as_named_now(row, pa.struct(rows.schema), schema) for row in rows.to_pylist()]
    return sorted(found, key=lambda row: row["offset"])


def check(table, runs):
    """Compare each row with its message, and return how many have an error."""
    rows, sent = stored_rows(table), [message for run in runs for message in run]
    kind = types.StructType(*table.schema().fields[OWN_COLUMNS:])
    assert len(rows) == len(table.scan().to_arrow())
    for row, (payload, value) in zip(rows, sent, strict=True):
        assert row["raw_payload"] == (None if row["error"] is None else payload)
        if value is None or not is_unicode(value):
            assert row["error"], payload
            continue
        found = rebuilt(row, kind)
        assert same(value, found), (value, row["error"])
        if "_record_name" in value:
            has_never = any(isinstance(one, Never) for _, one in parts(value))
            assert has_never or row["error"] is None, row["error"]
        elif row["error"] is not None:
            assert any(isinstance(one, Text) for _, one in parts(found)), row["error"]
    return sum(row["error"] is not None for row in rows)


async def copy_runs(shop, random, monkeypatch, new_run, **options):
    runs, misfits = [], 0
    # Every batch tries the fast path for JSON, which must decline what it would change.
    monkeypatch.setattr("woodpecker.tables.arrow.json_columns.MAX_SKIPPED_BATCHES", 0)
    for _ in range(RUNS):
        runs.append(new_run())
        await shop.send(*(payload for payload, _ in runs[-1]))
        # With small batches, columns are added between the files of one commit.
        cells = random.choice([2_000_000, 2_000, 50])
        monkeypatch.setattr("woodpecker.tables.iceberg.conversion.BATCH_CELLS", cells)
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


class Lagging(dict):
    """The pages of a registry that denies some schemas for their first few requests."""

    def __init__(self, random):
        self._random, self._denials = random, Counter()

    def __setitem__(self, path, page):
        super().__setitem__(path, page)
        self._denials[path] = self._random.choice([0, 2, 4])

    def get(self, path):
        self._denials[path] -= 1
        return super().get(path) if self._denials[path] < 0 else None


@pytest.mark.parametrize("seed", SEEDS)
async def test_drifting_avro_with_some_json(shop, monkeypatch, seed):
    random = Random(seed)
    monkeypatch.setattr("woodpecker.tables.iceberg.late_schemas.PATIENCE_MS", 60_000.0)
    with serving() as registry:
        registry.pages = Lagging(Random(seed))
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
