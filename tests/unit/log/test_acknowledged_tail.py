"""A copy of a log in mode quorum covers what was acknowledged, although readers lag [C222]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.log.test_quorum_rolls import LOG, NAME, Site, a_site

from woodpecker.errors import Unavailable
from woodpecker.log.export.export import export_log
from woodpecker.log.export.export_output import FileOutput
from woodpecker.log.read.reader_start import acknowledged_tail, tail
from woodpecker.log.segments.quorum.writer import QuorumSegmentWriter
from woodpecker.testing.virtual import on_virtual_time


def other_process(site, zone=""):
    places = Site(site.cluster)
    places.store = site.cluster.store("backup", zone=zone)
    return replace(site.env, adapters=places)


@on_virtual_time
async def test_it_passes_a_nearby_replica_that_has_fallen_behind():
    async with a_site(3, zones=("a", "b", "c")) as site:
        writer, env = await site.writer(), other_process(site, zone="a")
        await writer.append(b"a")
        site.cluster.network.cut("writer", "n1")
        await writer.append(b"b")
        assert await tail(env, NAME, LOG) < 2
        assert await acknowledged_tail(env, NAME, LOG) == 2
        site.cluster.network.heal("writer", "n1")
        await writer.close()


@pytest.mark.parametrize(("silent_s", "expected"), [(5, 2), (100, 1)])
@on_virtual_time
async def test_it_waits_for_a_silent_writer_and_then_warns(monkeypatch, caplog, silent_s, expected):
    monkeypatch.setattr(QuorumSegmentWriter, "tell", lambda *_: True)
    async with a_site(3) as site:
        writer = await site.writer()
        await writer.append(b"a")
        await writer.append(b"b")
        asking = asyncio.create_task(acknowledged_tail(other_process(site), NAME, LOG))
        await asyncio.sleep(silent_s)
        await writer.close()
        assert await asking == expected
        assert ("may lack acknowledged entries" in caplog.text) == (expected == 1)


@pytest.mark.parametrize("unreachable", [["n1"], ["n1", "n2"]])
@on_virtual_time
async def test_it_warns_if_a_whole_quorum_is_unreachable(caplog, unreachable):
    async with a_site(3) as site:
        writer = await site.writer()
        await writer.append(b"a")
        for node in unreachable:
            site.cluster.network.cut("backup", node)
        assert await acknowledged_tail(other_process(site), NAME, LOG) == 1
        assert ("may lack acknowledged entries" in caplog.text) == (len(unreachable) == 2)
        await writer.close()


@on_virtual_time
async def test_an_export_fails_if_a_whole_quorum_is_unreachable(monkeypatch, tmp_path):
    async def nothing(*_):
        pass

    # Files are opened in a thread, which virtual time cannot wait for.
    monkeypatch.setattr(FileOutput, "__aenter__", nothing)
    async with a_site(3) as site:
        writer = await site.writer()
        await writer.append(b"a")
        for node in ("n1", "n2"):
            site.cluster.network.cut("backup", node)
        with pytest.raises(Unavailable, match="entries from seq 1 on may be missing"):
            await export_log(other_process(site), NAME, LOG, tmp_path / "orders.wal")
        await writer.close()
