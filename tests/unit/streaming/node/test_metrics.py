"""What a node shows: counters that add up, gauges that go back to zero."""

import asyncio
from collections import Counter as Tally

import pytest
from tests.unit.streaming.node.kit import VCID, a_cluster, consume, produce

from woodpecker.errors import Unavailable
from woodpecker.observability.base import Silent
from woodpecker.observability.names import Counter, Gauge, Histogram
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming import requests
from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.testing.virtual import on_virtual_time


class Collector(Silent):
    """Keeps all it is told."""

    def __init__(self) -> None:
        self.counts: Tally[tuple[str, ...]] = Tally()
        self.gauges: dict[tuple[str, ...], float] = {}
        self.observed: Tally[str] = Tally()

    def count(self, name: Counter, n: int = 1, **labels: str) -> None:
        assert tuple(sorted(labels)) == tuple(sorted(name.labels)), name
        self.counts[name, *labels.values()] += n

    def gauge(self, name: Gauge, value: float, **labels: str) -> None:
        assert tuple(sorted(labels)) == tuple(sorted(name.labels)), name
        self.gauges[name, *labels.values()] = value

    def observe(self, name: Histogram, value: float, **labels: str) -> None:
        self.observed[name] += 1


@on_virtual_time
async def test_everything_is_counted_and_nothing_is_left() -> None:
    async with a_cluster(checkpoint_age_ms=2000, tail_bytes=2000) as cluster:
        cluster.observer = seen = Collector()
        member = await cluster.node("n1")
        await cluster.assign(member)
        await cluster.create(member)
        producing = await produce(cluster, member, "a")
        live = await consume(cluster, member)
        batch = await producing.send(b"x" * 100)
        await producing.ack()
        await producing.stream.send(batch)
        await producing.ack()
        await producing.send(b"y", vcid=99)
        await producing.refusal()
        producing.sequence -= 1
        await producing.put(b"t", txn_number=0, begin=True)
        await asyncio.sleep(1.5)
        assert seen.gauges[Gauge.STREAM_TXN_OPEN, "p0"] == 1
        assert seen.gauges[Gauge.STREAM_READERS, "p0", "tail"] == 1
        await producing.put(txn_number=0, commit=True)
        await producing.put(b"u", txn_number=1, begin=True)
        await producing.put(txn_number=1, abort=True)
        for _ in range(30):
            await producing.put(b"z" * 100)
        await asyncio.sleep(4)
        late = await consume(cluster, member)
        await late.until(32)
        await late.close()
        for name, left in (("far", 0), ("near", 30)):
            start = Start(form=StartForm.SEQ, value=live.got[1][left].position.seq)
            await member.endpoint.call(
                requests.OpenCursor(pchannel="p0", vcid=VCID, cursor=name, nonce=name, start=start)
            )
        await asyncio.sleep(300)
        behind = member.leader.sequencer.acked - live.got[1][0].position.seq
        assert seen.gauges[Gauge.STREAM_CURSOR_LAG, "p0"] == behind > 30
        await cluster.release(member)
        await asyncio.sleep(1)
        await live.close()
    counts = seen.counts
    assert counts[Counter.STREAM_PRODUCE_BATCHES,] == 35 == seen.observed[Histogram.STREAM_ACK]
    assert counts[Counter.STREAM_PRODUCE_REPEATS,] == 1
    assert counts[Counter.STREAM_PRODUCE_REFUSED, "gone"] == 1
    assert counts[Counter.STREAM_TXN_COMMITTED,] == 1
    assert counts[Counter.STREAM_TXN_ABORTED, "producer"] == 1
    assert counts[Counter.STREAM_DELIVERED,] == 64
    assert counts[Counter.STREAM_ATTACH_RETRIES,] > 0
    assert counts[Counter.STREAM_TERM_CHANGES, "opened"] == 1
    assert counts[Counter.STREAM_TERM_CHANGES, "released"] == 1
    assert counts[Counter.STREAM_CHECKPOINTS,] >= 2
    assert counts[Counter.STREAM_OWNERSHIP_CHECKS, "owner"] == 1
    assert counts[Counter.STREAM_EVICTED_BYTES,] > 0
    assert counts[Counter.STREAM_SIGNALS, "no"] > 0
    assert seen.observed[Histogram.STREAM_OPEN] == 1
    assert set(seen.gauges.values()) == {0}, {k: v for k, v in seen.gauges.items() if v}


@pytest.mark.deep
@on_virtual_time
async def test_the_archive_shows_its_backlog_its_size_and_what_it_frees() -> None:
    async with a_cluster() as cluster:
        cluster.observer = seen = Collector()
        member = await cluster.node("n1")
        await cluster.assign(member)
        await cluster.create(member)
        await cluster.create(member, VCID + 1)
        await (await produce(cluster, member, "a")).put(b"x" * 1000)

        async def sizes() -> tuple[int, ...]:
            point = await member.endpoint.call(requests.GetReadPoint(pchannel="p0", vcid=VCID))
            status = member.node.owners["p0"].status
            assert status.archive_bytes == seen.gauges[Gauge.STREAM_ARCHIVE_BYTES, "p0"]
            assert status.archive_backlog_bytes == seen.gauges[Gauge.STREAM_ARCHIVE_BACKLOG, "p0"]
            return point.stored_bytes, point.archived_bytes, status.archive_backlog_bytes

        write = member.leader.archive.write

        async def refuse(*_: object) -> None:
            raise Unavailable("the bucket is full")

        member.leader.archive.write = refuse
        await asyncio.sleep(1200)
        assert await sizes() == (1000, 0, 1000)
        assert seen.counts[Counter.BACKGROUND_ERRORS, "archive"] > 0
        info = requests.PchannelInfo(
            pchannel="p0",
            log="",
            term=1,
            state="assigned",
            node="n1",
            status=member.node.owners["p0"].status,
        )
        state = requests.ClusterState(
            coordinator="", epoch=1, features=3, nodes=[], pchannels=[info]
        )
        assert [need.text[:26] for need in needs_of(state, [])] == ["Archiving on p0 is 18 min "]

        member.leader.archive.write = write
        await asyncio.sleep(70)
        assert await sizes() == (1000, 1000, 0)
        assert seen.gauges[Gauge.STREAM_ARCHIVE_LAG, "p0"] == 0
        (stored,) = await cluster.log.objects.list("archive/")
        assert seen.gauges[Gauge.STREAM_ARCHIVE_BYTES, "p0"] == stored.size
        member.leader.sequencer.write_entry(Delete(), vcid=VCID)
        await asyncio.sleep(300)
        assert seen.gauges[Gauge.STREAM_ARCHIVE_BYTES, "p0"] == 0
        assert seen.counts[(Counter.STREAM_ARCHIVE_WRITTEN,)] == stored.size
        assert seen.counts[(Counter.STREAM_ARCHIVE_FREED,)] == stored.size
