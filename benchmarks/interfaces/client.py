"""The client process, which runs with the source of this tree or of a release.

Its argument is a ``Server``. For each line ``[way, shape, most, limit_s]`` it prints a ``Cost``.
"""

import asyncio
import gc
import json
import sys
from collections import Counter, defaultdict
from itertools import count as numbers

from benchmarks.interfaces import channels, commands  # noqa: F401  They register their ways.
from benchmarks.interfaces.cases import READ, WAYS, WORK, Cost, Run, Server, Shape

import woodpecker as wp

BATCH_BYTES = 256 << 10
STEPS = (64, 16, 4, 1)


class Client:
    def __init__(self, server):
        self.server = server
        self.names = (f"case-{number}" for number in numbers())
        self.filled = {}  # the names of the channels and logs for readers, by shape and count

    def measure(self, way, shape, most, limit_s):
        """Measures ``most`` messages, or a part of them if all would take more than ``limit_s``.

        The first and smallest run warms up. A command gets all messages, and its start counts.
        """
        counts = [max(1, most // step) for step in STEPS]
        count = counts[0]
        while True:
            spent = self.once(way, shape, count)
            # Unlike the wall time, the CPU time selects the same count on a busy machine.
            each_s = 0 if way.api == "command" else max(*spent[1:], spent[0] / 10) / count
            larger = [one for one in counts if one > count and one * each_s <= limit_s]
            if not larger:
                return Cost(*(one / count * 1e6 for one in spent), count)
            count = larger[-1]

    def once(self, way, shape, count):
        """Runs a case, checks that all its messages have arrived, and returns what it has spent."""
        if way.job in (READ, WORK):
            run = self._filled(shape, count)
            seen = self._call(way, run)
            assert Counter(map(bytes, seen)) == Counter(run.payloads), "other messages were read"
        else:
            run = self._empty(shape, count)
            self._call(way, run)
            self._check_and_delete(run)
        return run.spent

    def _call(self, way, run):
        # The collector should not have to visit what only the benchmark keeps.
        gc.collect()
        gc.freeze()
        try:
            if way.api == "asyncio":
                return asyncio.run(self._call_async(way.function, run))
            if way.api == "blocking":
                with self._connected(run) as client:
                    opened = client.open_channel if run.shape.partitions else client.open_log
                    return way.function(run, opened(run.name))
            return way.function(run)
        finally:
            gc.unfreeze()

    async def _call_async(self, function, run):
        async with self._connected(run, wp) as client:
            opened = client.open_channel if run.shape.partitions else client.open_log
            return await function(run, await opened(run.name))

    def _connected(self, run, api=wp.blocking):
        if run.shape.partitions:
            return api.streaming.connect(self.server.native)
        return api.connect(self.server.logs)

    def _empty(self, shape, count):
        run = Run(self.server, shape, count, next(self.names))
        with self._connected(run) as client:
            if shape.partitions:
                client.create_channel(run.name, partitions=shape.partitions)
            else:
                client.create_log(run.name)
        return run

    def _filled(self, shape, count):
        if (shape, count) not in self.filled:
            run = self._empty(shape, count)
            asyncio.run(self._call_async(_fill_channel if shape.partitions else _fill_log, run))
            self.filled[shape, count] = run.name
        return Run(self.server, shape, count, self.filled[shape, count])

    def _check_and_delete(self, run):
        with self._connected(run) as client:
            if run.shape.partitions:
                batches = client.open_channel(run.name).consume_batches(end="tail")
                found = [(one.payload, one.key, one.properties) for all_ in batches for one in all_]
                client.delete_channel(run.name)
            else:
                batches = client.open_log(run.name).read_batches()
                found = [(one.payload, None, one.headers) for all_ in batches for one in all_]
                client.delete_log(run.name)
        written = Counter((bytes(payload), key) for payload, key, _ in found)
        assert written == Counter(run.rows()), "other messages were written"
        assert {len(one or ()) for *_, one in found} == {len(run.properties or ())}


def _batches(run, items):
    step = max(1, BATCH_BYTES // run.shape.size)
    return [items[at : at + step] for at in range(0, len(items), step)]


async def _fill_channel(run, channel):
    """Writes large batches, so that the readers' figures do not depend on how ``submit`` batches."""
    by_partition, places = defaultdict(list), {}
    for number, (payload, key) in enumerate(run.rows()):
        if key is not None and key not in places:
            places[key] = channel.partition_of(key)
        message = wp.Message(payload, key=key, properties=run.properties or {})
        by_partition[places.get(key, number % run.shape.partitions)].append(message)

    async def fill(number, messages):
        async with channel.partition(number).producer() as producer:
            for batch in _batches(run, messages):
                await producer.send_many(batch)

    await asyncio.gather(*(fill(*one) for one in by_partition.items()))


async def _fill_log(run, log):
    async with log.open_writer() as writer:
        for payload in run.payloads:
            await writer.ready()
            writer.submit(payload, headers=run.properties)


def main():
    client = Client(Server(*json.loads(sys.argv[1])))
    for line in sys.stdin:
        name, shape, most, limit_s = json.loads(line)
        print(json.dumps(client.measure(WAYS[name], Shape(*shape), most, limit_s)), flush=True)


if __name__ == "__main__":
    main()
