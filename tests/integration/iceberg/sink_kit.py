"""A service in this process, and a SQL catalog with its warehouse in a directory."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.utils.config import Config
from tests.unit.kafka.service_kit import service_on

import woodpecker as wp

TABLE = "shop.orders"


class Catalog(SqlCatalog):
    """Runs a test's function around each commit that adds rows."""

    around_commit = None

    def commit_table(self, table, requirements, updates):
        def commit():
            return SqlCatalog.commit_table(self, table, requirements, updates)

        snapshots = [one.snapshot for one in updates if one.action == "add-snapshot"]
        if self.around_commit and any(one.summary["added-records"] for one in snapshots):
            around, self.around_commit = self.around_commit, None
            return around(commit)
        return commit()


def catalog_in(directory):
    uri = f"sqlite:///{directory}/catalog.db"
    return Catalog("lake", uri=uri, warehouse=f"file://{directory}/warehouse")


def name_the_catalog(monkeypatch, directory, file="catalog.db", uri=None):
    """Let this process find a catalog as ``lake``. pyiceberg reads its settings only on import."""
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__URI", uri or f"sqlite:///{directory}/{file}")
    monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__WAREHOUSE", f"file://{directory}/warehouse")
    monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())


def compact(table):
    """Rewrite all rows in a commit of another tool, and expire every older snapshot."""
    table.overwrite(table.scan().to_arrow())
    table.maintenance.expire_snapshots().older_than(datetime.now(UTC)).commit()
    assert len(table.snapshots()) == 1


class Shop:
    def __init__(self, service, channel, catalog, directory):
        self.service, self.client, self.channel = service, service.native, channel
        self.catalog, self.directory = catalog, Path(directory)
        self.sent = 0

    async def send(self, *payloads, partition=0):
        async with self.channel.partition(partition).producer() as producer:
            await producer.send_many(
                [json.dumps(one).encode() if isinstance(one, dict) else one for one in payloads]
            )

    async def send_numbers(self, count, partition=0):
        await self.send(*({"n": self.sent + at} for at in range(count)), partition=partition)
        self.sent += count

    async def copy(self, **options):
        options = {"catalog": self.catalog, "payload": "json", "once": True} | options
        return await self.channel.to_iceberg(options.pop("table", TABLE), **options)

    @asynccontextmanager
    async def copying(self, **options):
        task = asyncio.create_task(self.copy(**{"once": False, "commit_after_s": 0.05} | options))
        try:
            yield task
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    @property
    def table(self):
        return self.catalog.load_table(TABLE)

    def rows(self, *columns):
        found = (
            self.table.scan()
            .to_arrow()
            .sort_by([("partition", "ascending"), ("time", "ascending"), ("offset", "ascending")])
        )
        return (found.select(columns) if columns else found).to_pylist()

    def numbers(self):
        return sorted(row["n"] for row in self.rows("n"))

    def assert_complete(self):
        assert self.numbers() == list(range(self.sent))

    async def caught_up(self, task):
        """Wait until a running sink has moved its subscription to the end."""
        async with asyncio.timeout(60):
            while not task.done():
                names = await self.subscriptions()
                with suppress(wp.NotFound):
                    if names and not (await self.channel.lag(names[0])).messages:
                        return
                await asyncio.sleep(0.02)
        await task

    async def wait_for(self, condition):
        async with asyncio.timeout(60):
            while not condition():
                await asyncio.sleep(0.01)

    async def subscriptions(self):
        return sorted({state.name for state in await self.channel.subscriptions()})

    def files(self, pattern="*"):
        return sorted(one for one in (self.directory / "warehouse").rglob(pattern) if one.is_file())


@asynccontextmanager
async def a_shop(directory, **settings):
    async with wp.connect("memory://") as store, service_on(store) as service:
        channel = await service.native.create_channel("orders", **settings)
        with catalog_in(directory) as catalog:
            yield Shop(service, channel, catalog, directory)
