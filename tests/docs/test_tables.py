"""docs/reference/tables.md: its blocks run as printed."""

import asyncio

import msgspec
import pyarrow as pa
import pytest
from tests.docs import pages

import woodpecker as wp

pytestmark = pytest.mark.integration

PAGE = "docs/reference/tables.md"
ORDER = b'{"state": "NY", "total": 2.5, "paid_at": "2013-01-01T10:00:00Z"}'


@pytest.fixture
def names():
    modules = ("duckdb", "pandas", "polars")
    found = {name: pytest.importorskip(name, reason="pip install -e '.[dev]'") for name in modules}
    return {**found, "pyarrow": pa, "asyncio": asyncio}


def test_the_blocking_blocks(names):
    first, with_schema, *_ = pages.blocks(PAGE, "python")
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        names.update(channel=client.create_channel("orders"), log=store.create_log("log"))
        with names["channel"].producer() as producer:
            producer.send_many([ORDER, ORDER])
        exec(first, names)
        assert eval(first.splitlines()[1], names).fetchall() == [("NY", 5.0)]
        exec(with_schema, names)
        assert names["orders"].read_all()["paid_at"][0].as_py().year == 2013
        with names["log"].open_writer() as writer:
            writer.append(msgspec.msgpack.encode({"celsius": 20}))
        exec(pages.blocks(PAGE, "python", section="Other formats")[0], names)
        assert names["readings"].read_all()["celsius"].to_pylist() == [20]


async def test_the_asyncio_block(names, tmp_path):
    async with (
        wp.connect("memory://") as store,
        wp.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        names["channel"] = await client.create_channel("orders")
        async with names["channel"].producer() as producer:
            await producer.send(ORDER)
        await pages.run(pages.blocks(PAGE, "python", section="In asyncio"), names, tmp_path)
    assert names["frame"]["total"].to_list() == names["table"]["total"].to_pylist() == [2.5]
