"""A stored partial archive stays partial and readable. A sample is named by its commit."""

import subprocess
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import ignore
from tests.compatibility.stores.partial.write_store import ARCHIVED, COUNT, TRIMMED
from tests.kit.faults.archive_kills import fold_of

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.core.archive.records import ChangeArchives
from woodpecker.streaming.node.read.log_batch import pieces_of
from woodpecker.tools import backup

SAMPLES = sorted(Path(__file__).parent.glob("*.tar.xz"))


async def extensions_in(log):
    async with log.read_batches(await log.earliest(), await log.tail()) as batches:
        bodies = [one.meta.column.body async for some in batches for one in pieces_of(some, "")]
    return [one for body in bodies if isinstance(body, ChangeArchives) for one in body.extensions]


@pytest.mark.parametrize("name", ["store", "restored"])
@pytest.mark.parametrize("sample", SAMPLES, ids=lambda path: path.name)
async def test_a_channel_is_read_from_its_partial_archive_and_its_log(sample, name, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", sample], check=True)
    async with wp.connect(tmp_path / name) as store:
        if name == "restored":
            await backup.restore(store, tmp_path / "backup", ignore)
        log = await store.open_log("stream.p0")
        (archive,) = (await fold_of(store, log)).archives.values()
        (extension,) = await extensions_in(log)
        for one in (archive, extension):
            assert (one.is_partial, one.end_offset) == (True, ARCHIVED)
        async with Standalone(store) as alone, alone.connect() as client:
            orders = await client.open_channel("orders")
            async with orders.producer() as producer:
                await producer.send(b"%d" % COUNT)
            found = [(one.offset, one.payload) async for one in orders.consume(end="tail")]
            assert found == [(at, b"%d" % at) for at in range(TRIMMED, COUNT + 1)]
