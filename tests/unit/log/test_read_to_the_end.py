"""A read to the end has all that was acknowledged before it began, or fails [L1020]."""

import asyncio
from itertools import product

import pytest
from tests.unit.log.test_acknowledged_tail import other_process
from tests.unit.log.test_quorum_rolls import LOG, NAME, a_site

from woodpecker.errors import Unavailable
from woodpecker.log.handle import Log
from woodpecker.log.rules.quorum import confirmed
from woodpecker.log.rules.silent_writers import Report, acknowledged_at_most
from woodpecker.log.segments.quorum.writer import QuorumSegmentWriter
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture(autouse=True)
def silent_writer(monkeypatch):
    """The replicas never hear that the last block is confirmed, as if the writer had died."""
    monkeypatch.setattr(QuorumSegmentWriter, "tell", lambda *_: True)


async def read(site, *arguments, zone="", **options):
    log = Log(other_process(site, zone), NAME, LOG)
    return [entry.payload async for entry in log.read(*arguments, **options)]


@pytest.mark.parametrize("trouble", ["none", "one is unreachable", "all have restarted"])
@on_virtual_time
async def test_it_has_the_last_entry_of_a_silent_writer(trouble):
    async with a_site(3) as site, await site.writer() as writer:
        await writer.append(b"a")
        await writer.append(b"b")
        await asyncio.sleep(0.1)
        if trouble == "one is unreachable":
            site.cluster.network.cut("backup", "n1")
        for number in (1, 2, 3) if trouble == "all have restarted" else ():
            site.cluster.node(number).crash()
            site.cluster.node(number).start()
        assert await read(site) == [b"a", b"b"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [({"start": -1}, [b"b"]), ({"end": 9}, [b"a", b"b"]), ({"end": "tail", "follow": True}, [b"a", b"b"])],
)  # fmt: skip
@on_virtual_time
async def test_it_passes_a_nearby_replica_that_has_fallen_behind(options, expected):
    async with a_site(3, zones=("a", "b", "c")) as site, await site.writer() as writer:
        await writer.append(b"a")
        site.cluster.network.cut("writer", "n1")
        await writer.append(b"b")
        assert await read(site, zone="a", **options) == expected
        site.cluster.network.heal("writer", "n1")


@on_virtual_time
async def test_it_fails_if_the_end_is_not_known_but_an_earlier_part_can_be_read():
    async with a_site(3) as site, await site.writer(segment_max_age_s=7200) as writer:
        await writer.append(b"a")
        await writer.append(b"b")
        for node in ("n1", "n2"):
            site.cluster.network.cut("backup", node)
        with pytest.raises(Unavailable, match=r"from seq 1 on may be missing.*only up to seq 1"):
            await read(site)
        assert await read(site, end=1) == [b"a"]


@pytest.mark.parametrize(("members", "acks"), [(2, 2), (3, 2), (5, 3)])
def test_the_bound_is_the_highest_block_that_a_quorum_may_have(members, acks):
    for synced in product((None, -1, 0, 1), repeat=members):
        reports = {at: Report(synced=one) for at, one in enumerate(synced) if one is not None}
        worst = confirmed([9 if one is None else one for one in synced], acks)
        assert acknowledged_at_most(members, acks, reports) == (None if worst == 9 else worst)


def test_a_replica_that_has_lost_records_may_have_confirmed_more_than_it_has():
    damaged = Report(synced=1, is_complete=False)
    assert acknowledged_at_most(3, 2, {0: Report(synced=5), 1: damaged}) is None
    assert acknowledged_at_most(3, 2, {0: Report(synced=5), 1: damaged, 2: Report(synced=1)}) == 5
    assert acknowledged_at_most(3, 2, {0: Report(synced=5), 1: damaged, 2: damaged}) == 5
