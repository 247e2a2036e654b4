"""The command's memory stays bounded on a bucket, which may be slower than the channel."""

import asyncio
import json
import random
import sys

import pytest
from tests.integration.iceberg.lakes import sql_lake
from tests.processes import clean_env, running_async
from tests.tiers import size

import woodpecker as wp
from woodpecker.base.host.machine import peak_rss_mb
from woodpecker.bench import kafka
from woodpecker.bench.processes import HOST, free_port

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

MOST_BYTES = 512 << 20


def random_bytes(chance):
    return chance.randbytes(10_000)


def messy_json(chance):
    order = {f"field_{at}": chance.random() for at in chance.sample(range(300), 30)}
    return json.dumps(order | {"count": chance.choice([1, 2, "n/a"])}).encode()


@pytest.mark.parametrize(
    ("make", "megabytes", "options"),
    [
        (random_bytes, 600, []),
        (random_bytes, 600, ["--partition-by", "bucket(16, key)"]),
        (messy_json, size(30, full=100), ["--payload", "json"]),
    ],
    ids=["one file", "many files", "messy JSON"],
)
async def test_the_peak_stays_below_512_mib(seaweed, tmp_path, make, megabytes, options):
    port, chance = free_port(), random.Random(1)
    async with (
        sql_lake(seaweed, tmp_path) as lake,
        kafka.woodpecker_server(tmp_path, native_port=port),
        wp.streaming.connect(f"{HOST}:{port}") as client,
    ):
        channel = await client.create_channel("orders")
        count = sent_bytes = 0
        async with channel.producer() as producer:
            while sent_bytes < megabytes * 1e6:
                messages = [wp.Message(make(chance), key=str(count + at)) for at in range(500)]
                await producer.send_many(messages)
                count += len(messages)
                sent_bytes += sum(len(message.payload) for message in messages)
        words = ["iceberg", "run", "orders", "--catalog=lake", "--table=shop.orders", "--once"]
        env = clean_env() | lake.env | {"WOODPECKER_STORE": str(tmp_path / "store")}
        peak_mb = 0
        argv = [sys.executable, "-m", "woodpecker", *words, *options]
        async with running_async(argv, env=env, stdout=None) as sink:
            while sink.returncode is None:
                peak_mb = max(peak_mb, peak_rss_mb(sink.pid))
                await asyncio.sleep(0.02)
        summary = lake.load("shop.orders").current_snapshot().summary
    assert (sink.returncode, summary["total-records"]) == (0, str(count))
    print(f"peak: {peak_mb * 1e6 / 2**20:.0f} MiB")  # noqa: T201  shown with pytest -s
    assert 0 < peak_mb * 1e6 < MOST_BYTES
