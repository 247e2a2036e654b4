"""Measures examples/milvus_lite_node.py on a directory, beside Milvus Lite's own gRPC server.

    python -m benchmarks.milvus_lite [--rows 200000] [--dir FOLDER]

One `pymilvus` client sends the same requests to both, one at a time. The servers take short turns, so
a change in the machine's speed meets both. A server's CPU time includes what it does in the other's
turns. The exit code is 1 if the node misses a target.
"""

import argparse
import sys
import time
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import batched
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import psutil
from pymilvus import DataType, MilvusClient
from tests.processes import running

import woodpecker as wp
from woodpecker.base.host.machine import cpu_seconds_of
from woodpecker.base.host.ports import HOST, free_port

NODE = Path(__file__).resolve().parents[1] / "examples/milvus_lite_node.py"
CHANNEL, SAVE_TIMEOUT_S = "milvus", 300
# Otherwise, the machine's speed would decide in which step a node saves its first snapshot.
NO_TIMER = "--snapshot-every-s", "86400"
DIMENSIONS, BATCH, TURN, HITS = 384, 1_000, 5, 10
# The engine's search takes longer with every row. In a small collection, it hides less of the node.
LARGE, SMALL, SMALL_ROWS, SMALL_SEARCHES = "large", "small", 1_000, 10
TARGETS = {"inserts, large": 0.7, "Bounded searches, large": 0.9}


@dataclass
class Server:
    client: MilvusClient
    pid: int


@contextmanager
def serving(*arguments):
    """Start a server that prints a line once it listens."""
    port = free_port()
    with running([sys.executable, "-u", *arguments, "--port", str(port)]) as process:
        assert process.stdout.readline(), "the server has ended"
        with closing(MilvusClient(f"http://{HOST}:{port}")) as client:
            yield Server(client, process.pid)


def create(client, name):
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIMENSIONS)
    # An exact search has one right answer, and no index is built during the inserts.
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index)


def insert(name, vectors, client, ids):
    rows = [{"id": number, "vector": vectors[number]} for number in ids]
    assert client.insert(name, rows)["insert_count"] == len(ids)


def search(name, vectors, level, client, number):
    (hits,) = client.search(name, [vectors[number]], limit=HITS, consistency_level=level)
    assert hits[0]["id"] == number


def steal_since(before, took_s):
    """Describe the share of the cores that a hypervisor has withheld."""
    return (
        f"steal time {(psutil.cpu_times().steal - before.steal) / took_s / psutil.cpu_count():.0%}"
    )


def compare(title, servers, send, requests, count):
    """Print both servers' rates for ``count`` rows or searches, and return the node's share."""
    took_s, before = [0.0, 0.0], psutil.cpu_times()
    cpu_s = [cpu_seconds_of(server.pid) for server in servers]
    for number, turn in enumerate(batched(requests, TURN, strict=False)):
        for at in (1, 0) if number % 2 else (0, 1):
            began_s = time.perf_counter()
            for request in turn:
                send(servers[at].client, request)
            took_s[at] += time.perf_counter() - began_s
    cpu_s = [cpu_seconds_of(one.pid) - old_s for one, old_s in zip(servers, cpu_s, strict=True)]
    print(
        f"{title:24} node {count / took_s[0]:8,.1f}/s ({cpu_s[0]:5.2f} s of CPU)   "
        f"plain {count / took_s[1]:8,.1f}/s ({cpu_s[1]:5.2f} s of CPU)   "
        f"share {took_s[1] / took_s[0]:.2f}   {steal_since(before, sum(took_s))}",
        flush=True,
    )
    return {title: took_s[1] / took_s[0]}


def load_and_search(servers, name, vectors, searches):
    for server in servers:
        create(server.client, name)
    batches = batched(range(len(vectors)), BATCH, strict=False)
    send = partial(insert, name, vectors)
    shares = compare(f"inserts, {name}", servers, send, batches, len(vectors))
    for server in servers:
        # Both then search files, and have read them.
        server.client.flush(name)
        search(name, vectors, "Strong", server.client, 0)
    wanted = np.random.default_rng(1).integers(len(vectors), size=searches).tolist()
    for level in ("Bounded", "Strong"):
        send = partial(search, name, vectors, level)
        shares |= compare(f"{level} searches, {name}", servers, send, wanted, searches)
    return shares


@contextmanager
def new_node(title, vectors, *arguments):
    """Print how long a node takes from its start until it has found the last row."""
    began_s, before = time.perf_counter(), psutil.cpu_times()
    with serving(NODE, *arguments) as server:
        search(LARGE, vectors, "Strong", server.client, len(vectors) - 1)
        took_s, cpu_s = time.perf_counter() - began_s, cpu_seconds_of(server.pid)
        stolen = steal_since(before, took_s)
        print(f"{title:24} {took_s:.1f} s ({cpu_s:.1f} s of CPU)   {stolen}", flush=True)
        yield server


def add_nodes(folder, vectors):
    """Start a node that applies the whole channel and saves, and one that loads its snapshot."""
    with (
        wp.blocking.connect(store := folder / "store") as connected,
        wp.blocking.streaming.Standalone(connected) as service,
        service.connect() as client,
    ):
        channel = client.open_channel(CHANNEL)
        (described,) = client.describe_channels(CHANNEL)
        saving = "--snapshot-every", str(described.messages + 1), *NO_TIMER
        with new_node("new node, no snapshot", vectors, store, folder / "second", *saving) as node:
            node.client.flush(LARGE)  # one more change, so that it saves
            deadline_s = time.monotonic() + SAVE_TIMEOUT_S
            while not channel.replicas()[0].snapshots:
                assert time.monotonic() < deadline_s, "the node saves no snapshot"
                time.sleep(0.2)
        with new_node("new node, snapshot", vectors, store, folder / "third"):
            pass


def main(argv=None):
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--dir", help="a directory on the disk to measure")
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--searches", type=int, default=40, help="for each consistency level")
    options = parser.parse_args(argv)
    vectors = np.random.default_rng(0).random((options.rows, DIMENSIONS), dtype=np.float32)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(dir=options.dir)))
        node = NODE, folder / "store", folder / "first", *NO_TIMER
        plain = "-m", "milvus_lite", "server", "--host", HOST, "--data-dir", folder / "plain"
        servers = [
            stack.enter_context(serving(*node)),
            stack.enter_context(serving(*plain)),
        ]
        load_and_search(servers, SMALL, vectors[:SMALL_ROWS], SMALL_SEARCHES * options.searches)
        shares = load_and_search(servers, LARGE, vectors, options.searches)
        add_nodes(folder, vectors)
    for title in (missed := [title for title, least in TARGETS.items() if shares[title] < least]):
        print(f"missed: {title} should reach {TARGETS[title]}")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
