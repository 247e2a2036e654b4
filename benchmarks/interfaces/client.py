"""The client process, which runs with the source of this tree or of a release.

Its argument is a ``Server``. For each line with the arguments of ``measure``, it prints a ``Cost``.
"""

import asyncio
import gc
import json
import sys
from collections import Counter
from itertools import count as numbers

# They register their ways.
from benchmarks.interfaces import channels, commands, logs, points, protocols, queues, tables  # noqa: F401
from benchmarks.interfaces.cases import ASK, READ, WAYS, WORK, Cost, Run, Server, Shape

import woodpecker as wp

STEPS = (64, 16, 4, 1)


class Client:
    def __init__(self, server, new_run=Run):
        self.server, self.new_run = server, new_run
        self.names = (f"case-{number}" for number in numbers())
        self.filled = {}  # the names of the channels and logs for readers

    def measure(self, way, shape, most, limit_s, counts_start):
        """Measures ``most`` messages, or a part of them if all would take more than ``limit_s``.

        The first and smallest run warms up. A command always gets all messages. Without
        ``counts_start``, what it spends on a single one is deducted.
        """
        if way.job == ASK:
            run = self._empty(shape, 0)
            run.count = most
            self._call(way, run)
            return _cost(run.spent, most)
        least, second, *others = (max(1, most // step) for step in STEPS)
        if way.api == "command":
            # With one partition, because the other ways too pay for opening more.
            start = self.once(way, shape._replace(partitions=min(1, shape.partitions)), 1)
            pairs = zip(self.once(way, shape, most), start, strict=True)
            return _cost([max(0, all_ - (0 if counts_start else one)) for all_, one in pairs], most)
        count, spent, larger = least, self.once(way, shape, least), [second]
        while larger:
            before_s, added, count = max(spent[1:]), larger[-1] - count, larger[-1]
            spent = self.once(way, shape, count)
            # Unlike the wall time, the CPU time selects the same count on a busy machine.
            cpu_s = max(spent[1:])
            each_s = max((cpu_s - before_s) / max(1, added), cpu_s / count / 4)
            larger = [one for one in others if one > count and one * each_s <= limit_s]
        return _cost(spent, count)

    def once(self, way, shape, count):
        """Runs a case, checks that all its messages have arrived, and returns what it has spent."""
        if way.job in (READ, WORK):
            run = self._filled(way.writer, shape, count)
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
        return api.connect(self.server.store)

    def _empty(self, shape, count):
        run = self.new_run(self.server, shape, count, next(self.names))
        with self._connected(run) as client:
            if shape.partitions:
                client.create_channel(run.name, partitions=shape.partitions)
            else:
                client.create_log(run.name)
        return run

    def _filled(self, writer, shape, count):
        if (writer, shape, count) not in self.filled:
            run = self._empty(shape, count)
            self._call(WAYS[writer], run)
            self.filled[writer, shape, count] = run.name
        return self.new_run(self.server, shape, count, self.filled[writer, shape, count])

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
        if run.properties:
            # A Kafka record also has its time there.
            assert all(len(one) >= len(run.properties) for *_, one in found), "properties are lost"


def _cost(spent, count):
    return Cost(*(seconds / count * 1e6 for seconds in spent), count)


def main():
    client = Client(Server(*json.loads(sys.argv[1])))
    for line in sys.stdin:
        name, shape, *limits = json.loads(line)
        print(json.dumps(client.measure(WAYS[name], Shape(*shape), *limits)), flush=True)


if __name__ == "__main__":
    main()
