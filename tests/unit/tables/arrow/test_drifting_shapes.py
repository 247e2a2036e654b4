"""Every value of randomly drifting JSON can be recovered from its table, or it is refused."""

import json
from collections import defaultdict
from contextlib import suppress
from decimal import Decimal
from random import Random

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.seeds import seeds

import woodpecker as wp
from woodpecker.tables.arrow import inference, payloads, sampling, stream

SAMPLE = 10
NAMES = ["a", "A", "b", "c.d", "é", 'q"', "e:", "f", "g", "h"]
SCALARS = [
    lambda random: random.randrange(-9, 99),
    lambda random: random.choice([2**53 + 1, 2**63, 2**64, -(2**63) - 1, 10**40]),
    lambda random: random.random() * 10 ** random.randrange(-30, 30),
    lambda random: float(random.randrange(99)),
    lambda random: Decimal(f"{random.randrange(1, 99)}.{'0' * 20}1"),
    lambda random: random.choice(["", "1", "null", "2026-01-31", 'a"}\n{', "😀"]),
    lambda random: random.random() < 0.5,
    lambda _: None,
]
encode = msgspec.json.Encoder(decimal_format="number").encode


def new_shape(random, depth):
    draw = random.random() if depth < 4 else 1
    if draw < 0.25:
        names = random.sample(NAMES, random.randrange(4))
        return {name: new_shape(random, depth + 1) for name in names}
    return [new_shape(random, depth + 1)] if draw < 0.4 else random.choice(SCALARS)


def drift(random, shape, depth=1):
    key = 0 if isinstance(shape, list) else random.choice(NAMES)
    inner = shape[0] if key == 0 else shape.get(key)
    if isinstance(inner, dict | list) and random.random() < 0.8:
        drift(random, inner, depth + 1)
    else:
        shape[key] = new_shape(random, depth)


def value_of(random, shape):
    if isinstance(shape, dict):
        return {name: value_of(random, shape[name]) for name in shape if random.random() < 0.9}
    if isinstance(shape, list):
        return [value_of(random, shape[0]) for _ in range(random.randrange(3))]
    return shape(random)


def is_number(value):
    return type(value) in (int, float, Decimal)


def mapped(value, change, path=()):
    """Apply ``change`` to a value and to everything inside it, each with its path."""
    if isinstance(value, dict):
        value = {name: mapped(item, change, (*path, name)) for name, item in value.items()}
    elif isinstance(value, list):
        value = [mapped(item, change, (*path, 0)) for item in value]
    return change(path, value)


def without_conflicts(sent):
    """Quote the numbers of each field that no numeric type may hold."""
    found = defaultdict(list)
    for payload in sent:
        mapped(payload, lambda path, value: value is None or found[path].append(value))

    def has_type(path):
        kinds = set(map(type, found[path]))
        limit = 2**53 if float in kinds else 10**38 - 1
        is_small = all(abs(one) <= limit for one in found[path] if type(one) is int)
        return kinds <= {int, float} and is_small and len(path) <= inference.MAX_DEPTH

    def quoted(path, value):
        return str(value) if is_number(value) and not has_type(path) else value

    return [mapped(payload, quoted) for payload in sent]


def assert_recovered(sent, cell):
    if isinstance(cell, str) and not isinstance(sent, str):
        assert sent is not None and not is_number(sent) and cell == encode(sent).decode()
    elif isinstance(sent, dict):
        assert sent.keys() <= cell.keys()
        for name in cell:
            # Of the nested fields a and A, the later one is repeated under a second name.
            assert_recovered(sent.get(name.removesuffix("_1")), cell[name])
    elif isinstance(sent, list):
        for pair in zip(sent, cell, strict=True):
            assert_recovered(*pair)
    elif isinstance(sent, float) and not isinstance(cell, float):
        assert cell == Decimal(repr(sent))
    else:
        assert cell == sent and isinstance(cell, bool) == isinstance(sent, bool)


@pytest.mark.parametrize("seed", seeds(12, fast=1))
async def test_every_value_is_recovered(seed, monkeypatch):
    random = Random(seed)
    monkeypatch.setattr(sampling, "INFER_ROWS", SAMPLE)
    monkeypatch.setattr(stream, "BATCH_ROWS", SAMPLE)
    monkeypatch.setattr(sampling, "DECODED_ROWS", random.choice([1, 7]))
    monkeypatch.setattr(payloads, "DECODED_ROWS", 7)
    monkeypatch.setattr(inference, "MAX_FIELDS", random.choice([5, 12, 2000, 2000]))
    monkeypatch.setattr(inference, "MAX_DEPTH", random.choice([2, 32, 32]))
    shape = {name: new_shape(random, 1) for name in random.sample(NAMES, 4)}
    # With odd seeds, the shape begins to drift only after the schema was inferred.
    steady, rate = SAMPLE * (seed % 2), random.choice([0.03, 0.1, 0.5])
    sent = []
    for row in range(6 * SAMPLE):
        if row >= steady and random.random() < rate:
            drift(random, shape)
        sent.append(value_of(random, shape))
    settled = without_conflicts(sent)
    await check(settled)
    if settled != sent:
        with suppress(wp.InvalidRequest):
            await check(sent)


async def check(sent):
    async with wp.connect("memory://", background=False) as client:
        log = await client.create_log("events")
        async with log.open_writer() as writer:
            for first in range(0, len(sent), SAMPLE):
                await writer.append_many(list(map(encode, sent[first : first + SAMPLE])))
        whole = await log.to_arrow(payload="json").read_all()
        batches = [batch async for batch in log.to_arrow(payload="json", infer_rows="all")]
    for table in (whole, pa.Table.from_batches(batches)):
        table.validate(full=True)
        pq.write_table(table, pa.BufferOutputStream())
        rows = table.drop_columns(["seq", "time", "headers"]).to_pylist()
        for payload, row in zip(sent, rows, strict=True):
            others = json.loads(row.pop("other_fields", None) or "{}", parse_float=Decimal)
            assert_recovered(payload, row | others)
