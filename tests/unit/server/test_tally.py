"""A server's own counting shows what Prometheus' library would show."""

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from woodpecker.app.client import connect
from woodpecker.log.write.writer_metrics import GATHERED_BLOCKS
from woodpecker.observability.names import Counter, Event, Gauge, Histogram
from woodpecker.observability.prometheus import PREFIX, PrometheusObserver
from woodpecker.server.tally import Tally
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def lines_of(registry):
    lines = generate_latest(registry).decode().splitlines()
    return sorted(line.rpartition(" ")[0] if "_created" in line else line for line in lines)


@pytest.mark.parametrize("values", [(), (0, 1, 1, 512, 513, 10**12)])
def test_both_show_the_same_page(values):
    ours, theirs, tally = CollectorRegistry(), CollectorRegistry(), Tally("test", 0)
    ours.register(tally)
    for observer in (tally, PrometheusObserver(theirs)):
        tells = {Counter: observer.count, Gauge: observer.gauge, Histogram: observer.observe}
        for value in values:
            observer.event(Event.SEGMENT_SEALED, log="a")
            for name in (*Counter, *Gauge, *Histogram):
                tells[type(name)](name, value, **{one: f"{one}{value % 2}" for one in name.labels})
    assert lines_of(ours) == lines_of(theirs)


@on_virtual_time
async def test_blocks_are_counted_whenever_somebody_looks():
    registry, tally = CollectorRegistry(), Tally("test", 0)
    registry.register(tally)

    def counted():
        names = f"{Counter.APPENDS}_total", f"{Histogram.APPEND_LATENCY}_count"
        return [registry.get_sample_value(PREFIX + name, {"kind": "object"}) for name in names]

    runtime = VirtualRuntime()
    async with connect("memory://", runtime=runtime, observer=tally, background=False) as client:
        async with await (await client.create_log("a")).open_writer() as writer:
            await writer.append_many([b"a", b"b"])
            await writer.append(b"c")
            assert counted() == [3, 2]
            for _ in range(GATHERED_BLOCKS + 1):
                await writer.append(b"d")
        assert counted() == [GATHERED_BLOCKS + 4, GATHERED_BLOCKS + 3]
    assert not tally._deferred
