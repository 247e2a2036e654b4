"""Measures conditional writes on real servers with default settings, and compares them with targets.

It needs an idle machine. The row `swaps` needs nats-py and nats-server 2.10 or newer, which
`.ci/get-servers nats-server` builds. `burst` and `transact` need SeaweedFS, and `others` needs the
history of the repository. The exit code is 1 if a target is missed, or could not be measured.
"""

import argparse
import asyncio
import json
import os
import sys
import time
from asyncio.subprocess import PIPE
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from unittest.mock import patch

from benchmarks.conditions import clients, swaps
from tests.integration.released_kit import ROOT, released_env

import woodpecker as wp
from woodpecker.bench.distant.server import distant_server
from woodpecker.bench.figures import percentile
from woodpecker.bench.peers import nats
from woodpecker.bench.peers.base import NotHere, PeerFolders
from woodpecker.bench.processes import HOST, free_port, running, serving
from woodpecker.streaming.client.connection import calls
from woodpecker.streaming.client.read.deliveries import Deliveries
from woodpecker.streaming.core.bookmarks import bookmark_of

BEFORE = "c41f7e61"  # the last commit without conditional writes
SOURCE = str(ROOT / "src")
BURST, LONE_WRITES, PROCESSES = 1_000, 9, 16


class Bench:
    """Each row yields pairs of a text and whether its target is met.

    It also leaves its numbers in ``figures``, from which ``benchmarks.figures`` takes them.
    """

    def __init__(self, options):
        self.options = options
        self.verdicts, self.figures = Counter(), {}

    @asynccontextmanager
    async def _on_a_disk(self, source=SOURCE):
        """Yield the address and the process id of a server."""
        with TemporaryDirectory(dir=self.options.dir) as folder:
            port = free_port()
            argv = ["env", f"PYTHONPATH={source}", sys.executable, "-m", "woodpecker", "up"]
            argv += ["--store", f"{folder}/store", "--port", str(port)]
            argv += ["--kafka", "off", "--http", f"{HOST}:{free_port()}"]
            async with serving(argv, port, Path(folder, "up.log")) as server:
                yield f"{HOST}:{port}", server.pid

    async def swaps(self):
        options, rates = self.options, {}
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            address, pid = await enter(self._on_a_disk())
            client = await enter(wp.streaming.connect(address))
            plain, keys = [await client.create_channel(name) for name in ("plain", "keys")]
            ours = swaps.Conditional(keys, await enter(keys.producer()), await keys.read_point())
            systems = {
                "ours": (ours, pid),
                "send": (swaps.Plain(await enter(plain.producer())), pid),
            }
            folder = Path(stack.enter_context(TemporaryDirectory(dir=options.dir)))
            try:
                peer = await enter(nats.running(PeerFolders(directory=folder, cache=folder)))
                systems[f"NATS {peer.version}"] = await swaps.Nats(peer.stream).open(), peer.pid
            except NotHere as error:
                yield f"NATS was not measured, because {error}", False
            for _ in range(options.rounds):
                for name, system in systems.items():
                    rate = await swaps.rate_of(*system, options.keys, options.seconds)
                    rates.setdefault(name, []).append(rate)
        self.verdicts += ours.verdicts
        own, *others = (sorted(one, key=lambda r: r.per_s)[len(one) // 2] for one in rates.values())
        for name, rate in zip(("swaps_s", "sends_s", "nats_swaps_s"), (own, *others), strict=False):
            self.figures[name] = rate.per_s
        yield f"{clients.TASKS} tasks compare and set {options.keys:,} keys: {own}", True
        for name, other, least in zip(list(rates)[1:], others, (0.6, 2), strict=False):
            ratio = own.per_s / other.per_s
            yield f"  {ratio:.2f} times {name}, at {other}; target {least}", ratio >= least

    @asynccontextmanager
    async def _distant(self):
        """Yield a channel of a server on the distant bucket, and its producer."""
        async with (
            distant_server(self.options.dir) as server,
            wp.streaming.connect(server.address) as client,
        ):
            channel = await client.create_channel("keys")
            async with channel.producer() as producer:
                yield channel, producer

    async def burst(self):
        async with self._distant() as (channel, producer):
            lone_s = await _median_s(lambda: producer.send(b"v", key="lone"))
            times = [await self._burst(channel, producer) for _ in range(self.options.rounds)]
        took_s = median(times)
        self.figures |= {"burst_ms": took_s * 1e3, "burst_lone_ms": lone_s * 1e3}
        text = f"{BURST:,} concurrent sends, a tenth of which conflict: {took_s * 1e3:.0f} ms"
        yield f"{text}, {took_s / lone_s:.2f} times a lone write; target 3", took_s <= 3 * lone_s

    async def _burst(self, channel, producer):
        since = bookmark_of([await channel.read_point()])
        changed = [wp.Message(b"v", key=str(key)) for key in range(0, BURST, 10)]
        await producer.send_many(changed, unchanged_since=since)
        sends = [producer.send(b"v", key=str(key), unchanged_since=since) for key in range(BURST)]
        began_s = time.perf_counter()
        results = await asyncio.gather(*sends, return_exceptions=True)
        took_s = time.perf_counter() - began_s
        refused = {key: one for key, one in enumerate(results) if isinstance(one, Exception)}
        assert all(isinstance(one, wp.Conflict) for one in refused.values()), refused
        assert refused.keys() >= set(range(0, BURST, 10)), "a false success"
        self.verdicts["writes"] += BURST
        self.verdicts["false conflicts"] += len(refused) - len(changed)
        return took_s

    async def transact(self):
        runs = Counter()

        def function():
            runs["function"] += 1
            return wp.Message(b"v", key="k")

        async with self._distant() as (channel, producer), channel.replica(len) as replica:
            lone_s = await _median_s(lambda: producer.send(b"v", key="lone"))
            await replica.catch_up()
            with _counting_requests() as requests:
                took_s = await _median_s(lambda: replica.transact(producer, ["k"], function))
        self.verdicts["writes"] += runs["function"]
        self.verdicts["false conflicts"] += runs["function"] - LONE_WRITES
        self.figures |= {"transact_ms": took_s * 1e3, "transact_lone_ms": lone_s * 1e3}
        text = f"{LONE_WRITES} calls of transact: {runs['function']} writes"
        text += f", further requests: {dict(requests) or 'none'}"
        is_met = runs["function"] == LONE_WRITES and not requests
        yield f"{text}; each takes {took_s / lone_s:.2f} times a lone write", is_met

    async def counter(self):
        count, each = self.options.processes, self.options.increments
        async with self._on_a_disk() as (address, pid), wp.streaming.connect(address) as client:
            channel = await client.create_channel("counter")
            found, took_s, _ = await _in_processes(count, SOURCE, pid, "increment", address, each)
            values = [int(message.payload) async for message in channel.consume(end="tail")]
        assert values == list(range(1, count * each + 1)), "an update was lost"
        verdicts = sum((Counter(one["verdicts"]) for one in found), Counter())
        self.verdicts += verdicts
        times = sorted(time_s * 1e3 for one in found for time_s in one["latencies"])
        per_s, p50_ms, p99_ms = (
            len(values) / took_s,
            percentile(times, 0.5),
            percentile(times, 0.99),
        )
        self.figures |= {"increments_s": per_s, "p99_ms": p99_ms}
        text = f"{count} processes increment one key, and all calls end: {per_s:.0f}/s"
        text += f", p50 {p50_ms:.0f} ms, p99 {p99_ms:.0f} ms"
        text += (
            f", longest {times[-1]:.0f} ms, {verdicts['writes'] / len(values):.1f} attempts each"
        )
        yield text, True

    async def others(self):
        options, before = self.options, released_env(self.options.before)["PYTHONPATH"]
        used = {SOURCE: [], before: []}
        for _ in range(options.rounds):
            for source, times in used.items():
                async with self._on_a_disk(source) as (address, pid):
                    load = "plain", address, options.messages
                    [found], _, server_s = await _in_processes(1, source, pid, *load)
                times.append((found["cpu_s"] + server_s) / options.messages * 1e6)
        now_us, before_us = map(min, used.values())
        text = f"a send without a condition: {now_us:.1f} µs of CPU time in client and server"
        text += f", {now_us / before_us:.3f} times that of {options.before}; target 1.03"
        yield text, now_us <= 1.03 * before_us


@contextmanager
def _counting_requests():
    """Count this process's calls, and the questions that its readers send to their leaders."""
    requests, put, ask = Counter(), calls._Question.put, Deliveries.ask_progress

    def counted_put(question, address, request):
        requests[type(request).__name__] += 1
        return put(question, address, request)

    def counted_ask(deliveries):
        requests["progress"] += 1
        ask(deliveries)

    with (
        patch.object(calls._Question, "put", counted_put),
        patch.object(Deliveries, "ask_progress", counted_ask),
    ):
        yield requests


async def _median_s(call):
    times = []
    for _ in range(LONE_WRITES):
        began_s = time.perf_counter()
        await call()
        times.append(time.perf_counter() - began_s)
    return median(times)


async def _in_processes(count, source, server_pid, load, address, size):
    """Return the figures of the clients, how long they took, and the server's CPU time."""
    argv = [sys.executable, "-P", clients.__file__, load, address, "counter", str(size)]
    async with AsyncExitStack() as stack:
        started = (running(argv, stdin=PIPE, env={"PYTHONPATH": source}) for _ in range(count))
        processes = [await stack.enter_async_context(one) for one in started]
        for process in processes:
            assert await process.stdout.readline(), "a client has not started"
        began_s, server_s = time.perf_counter(), swaps.cpu_s(server_pid)
        for process in processes:
            process.stdin.write(b"\n")
        found = [json.loads(await process.stdout.readline()) for process in processes]
        return found, time.perf_counter() - began_s, swaps.cpu_s(server_pid) - server_s


ROWS = ("swaps", "burst", "transact", "counter", "others")


async def measure(bench):
    """Print the rows, and return whether all their targets are met."""
    os.environ["PATH"] += f"{os.pathsep}{ROOT / '.cache/servers/bin'}"
    all_met = True

    def report(text, is_met):
        nonlocal all_met
        all_met &= is_met
        print("ok    " if is_met else "MISSED", text, flush=True)

    for row in bench.options.rows:
        try:
            async for line in getattr(bench, row)():
                report(*line)
        except NotHere as error:
            report(f"{row} was not measured, because {error}", False)
    if writes := bench.verdicts["writes"]:
        false = bench.verdicts["false conflicts"]
        report(f"false conflicts: {false} in {writes:,} writes; target 1%", false < writes / 100)
    return all_met


def parse(words=None):
    parser = argparse.ArgumentParser(prog="python -m benchmarks.conditions", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--dir", help="a folder on the disk to measure")
    parser.add_argument("--rounds", type=int, default=5, help="of each comparison")
    parser.add_argument("--seconds", type=float, default=4.0, help="of a round of swaps")
    parser.add_argument("--keys", type=int, default=clients.KEYS, help="for swaps")
    parser.add_argument("--processes", type=int, default=PROCESSES, help="for counter")
    parser.add_argument("--increments", type=int, default=200, help="of each of those processes")
    parser.add_argument("--messages", type=int, default=200_000, help="of a round of others")
    parser.add_argument("--before", default=BEFORE, metavar="COMMIT", help="for others")
    return parser.parse_args(words)


if __name__ == "__main__":
    sys.exit(int(not asyncio.run(measure(Bench(parse())))))
