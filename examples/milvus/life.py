"""A real Milvus whose queue is Woodpecker: insert, search, kill -9 of both, and every row is there again.

Started by ``run``, in a network of its own: Milvus listens on every address.
"""

import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from milvus import MilvusServer, MilvusServerConfig
from pymilvus import Collection, CollectionSchema, DataType, FieldSchema, connections

KAFKA, HTTP = "127.0.0.1:9092", "127.0.0.1:9190"
FLUSHED, UNFLUSHED, WIDTH = 2_000, 1_000, 8


def start_woodpecker(store: str) -> subprocess.Popen[bytes]:
    """``woodpecker up``, once it is ready: in a bucket that takes half a minute after a kill."""
    argv = [os.environ["WOODPECKER"], "--store", store, "up", "--port", "0"]
    process = subprocess.Popen([*argv, "--kafka", KAFKA, "--http", HTTP])
    while process.poll() is None:
        try:
            with urllib.request.urlopen(f"http://{HTTP}/readyz"):
                return process
        except OSError:
            time.sleep(0.1)
    sys.exit("woodpecker has ended")


def start_milvus(directory: Path, settings: dict[str, str]) -> MilvusServer:
    """Milvus, once it is healthy; with ``settings`` in its configuration."""
    config = MilvusServerConfig(data_dir=str(directory))
    config.template_text += f"\nkafka:\n  brokerList: {KAFKA}\n"
    for name, value in settings.items():
        config.set(name, value)
    server = MilvusServer(config)
    server.start()
    connections.connect(port=server.listen_port)
    print(f"Milvus serves, its queue is Kafka at {KAFKA}", flush=True)
    return server


def vector_of(number: int) -> list[float]:
    """One for each number, far from the others'."""
    return [float(number >> bit & 7) for bit in range(0, 3 * WIDTH, 3)]


def insert(collection: Collection, numbers: range) -> None:
    collection.insert([list(numbers), [vector_of(number) for number in numbers]])


def check(collection: Collection) -> None:
    """Every row counts, and is found by its vector. Raises: SystemExit."""
    count = collection.query("id >= 0", output_fields=["count(*)"], consistency_level="Strong")
    wanted = [0, FLUSHED - 1, FLUSHED, FLUSHED + UNFLUSHED - 1]
    found = collection.search(
        [vector_of(number) for number in wanted], "vector", {"metric_type": "L2"}, limit=1,
        consistency_level="Strong",
    )  # fmt: skip
    rows, ids = count[0]["count(*)"], [hits[0].id for hits in found]
    print(f"{rows} rows; searched for {wanted}, found {ids}", flush=True)
    if rows != FLUSHED + UNFLUSHED or ids != wanted:
        sys.exit("rows are missing")


def main(store: str, directory: Path, settings: dict[str, str]) -> None:
    woodpecker, milvus = start_woodpecker(store), start_milvus(directory, settings)
    try:
        fields = [
            FieldSchema("id", DataType.INT64, is_primary=True),
            FieldSchema("vector", DataType.FLOAT_VECTOR, dim=WIDTH),
        ]
        collection = Collection("points", CollectionSchema(fields))
        collection.create_index("vector", {"index_type": "FLAT", "metric_type": "L2"})
        collection.load()
        insert(collection, range(FLUSHED))
        collection.flush()
        insert(collection, range(FLUSHED, FLUSHED + UNFLUSHED))  # only in the queue
        check(collection)

        for process in (milvus.server_proc, woodpecker):
            process.kill()
            process.wait()
        print("both were killed", flush=True)
        connections.disconnect("default")
        begun = time.monotonic()
        woodpecker, milvus = start_woodpecker(store), start_milvus(directory, settings)
        collection = Collection("points")
        collection.load()
        check(collection)
        print(f"all is there again after {time.monotonic() - begun:.0f} s")
    finally:
        for process in (milvus.server_proc, woodpecker):
            process.kill()


if __name__ == "__main__":
    options = dict(option.split("=", 1) for option in sys.argv[3:])
    main(sys.argv[1], Path(sys.argv[2]), {"mq.type": "kafka", **options})
