"""The processes of the benchmark of backups. Each does one step, and prints its figures as JSON."""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator

from benchmarks.backup.__main__ import SMALL

from woodpecker.app.client import connect, open_objects
from woodpecker.base.host.machine import now, peak_rss_mb
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt
from woodpecker.log.export.export import ExportReport
from woodpecker.log.storage.base import Buffer, ObjectInfo
from woodpecker.log.storage.cloud_stream import PART_BYTES
from woodpecker.log.storage.instrumented import InstrumentedStore
from woodpecker.log.storage.names import is_record
from woodpecker.observability.base import Silent
from woodpecker.observability.names import Counter
from woodpecker.streaming import Standalone
from woodpecker.tools import backup
from woodpecker.tools.backup.channels import RestoredChannel
from woodpecker.tools.backup.parts import Parts, Restored, restore_parts
from woodpecker.tools.backup.sources import open_backup

COPIES_AT_ONCE = 8


class _Reads(Silent):
    """Counts the bytes that come from the store's objects."""

    read_bytes = 0

    def count(self, name: Counter, n: int = 1, **labels: str) -> None:
        del labels
        if name is Counter.STORE_RECEIVED_BYTES:
            self.read_bytes += n


async def copy(source_url: str, target_url: str) -> dict[str, float]:
    """Copy all objects durably and without any check, several at a time."""
    source, target = open_objects(source_url), open_objects(target_url)

    async def parts(info: ObjectInfo) -> AsyncIterator[Buffer]:
        for start in range(0, info.size, PART_BYTES):
            yield (await source.get(info.key, start=start, length=PART_BYTES))[0]

    try:
        found = [info async for page in source.list("") for info in page if not is_record(info.key)]
        sizes = await in_pool(
            lambda one: target.write_stream(one.key, parts(one)), found, COPIES_AT_ONCE
        )
    finally:
        await source.close()
        await target.close()
    return {"bytes": sum(sizes)}


async def back_up(store_url: str, place_url: str) -> dict[str, float]:
    """Do what ``woodpecker backup URL`` does."""
    reads, reports = _Reads(), dict[str, ExportReport]()
    async with (
        connect(store_url, background=False, observer=reads) as client,
        backup.open_place(place_url, creates=True) as place,
    ):
        made = await backup.back_up_to(client, place, reports.__setitem__)
    return {**_totals(reports), "sent_bytes": made.sent_bytes, "read_bytes": reads.read_bytes}


async def restore(place_url: str, store_url: str) -> dict[str, float]:
    """Do what ``woodpecker restore URL`` does."""
    reports = dict[str, ExportReport]()
    async with (
        connect(store_url, background=False) as client,
        backup.open_place(place_url) as place,
    ):
        await backup.restore_from(client, place, await place.find(None), reports.__setitem__)
    return _totals(reports)


async def restore_channel(place_url: str, store_url: str) -> dict[str, float]:
    """Do what ``woodpecker restore URL --channel small=copy`` does, with the service in this process."""
    reads, results = _Reads(), list[Restored]()
    async with (
        connect(store_url, background=False) as client,
        Standalone(client) as service,
        service.connect() as user,
        backup.open_place(place_url) as place,
    ):
        place.objects = InstrumentedStore(place.objects, reads, place.runtime)
        source, parts = (
            await open_backup(place, await place.find(None)),
            Parts(channels={"copy": SMALL}),
        )
        await restore_parts(
            client, user.environment, source, parts, lambda _, __, one: results.append(one)
        )
        (restored,) = results
        assert isinstance(restored, RestoredChannel)
        if restored.messages != (await (await user.open_channel(SMALL)).count()).messages:
            raise Corrupt("the restored channel differs from the backup", where=place_url)
    return {"bytes": restored.bytes, "read_bytes": reads.read_bytes}


def _totals(reports: dict[str, ExportReport]) -> dict[str, float]:
    return {
        "bytes": sum(one.bytes for one in reports.values()),
        "entries": sum(one.entries + one.objects for one in reports.values()),
    }


def main(step: str) -> None:
    """Run one step from ``BENCH_SOURCE`` to ``BENCH_TARGET``."""
    steps = {"copy": copy, "backup": back_up, "restore": restore, "channel": restore_channel}
    begin = now()
    figures = asyncio.run(steps[step](os.environ["BENCH_SOURCE"], os.environ["BENCH_TARGET"]))
    print(json.dumps({**figures, "seconds": now() - begin, "peak_rss_mb": peak_rss_mb()}))


if __name__ == "__main__":
    main(sys.argv[1])
