"""The backlog of throttled producers stays with them, and not in the server's memory."""

import asyncio
import re
import sys
import time
from pathlib import Path

import pytest
from confluent_kafka import Producer
from tests.kafka.conftest import up_for_kafka
from tests.unit.cli.kit import Cli

PRODUCERS, BACKLOG_COUNT, VALUE = 40, 2_500, bytes(10_000)  # 1 GB in all
MOST_MB = 600


def status_mb(pid, field):
    return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) // 1000


def is_written(producer, topic, value):
    errors = []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(30)
    return errors == [None]


def peak_mb_under_backlog(address, pid):
    throttles = []
    settings = {"bootstrap.servers": address, "log_level": 0, "throttle_cb": throttles.append}
    producers = [Producer(settings) for _ in range(PRODUCERS)]
    while not throttles:  # until the server knows the quota
        assert is_written(producers[0], "backfill", VALUE * 50)
    try:
        for producer in producers:
            assert producer.list_topics("backfill", 30).topics["backfill"].partitions
            for _ in range(BACKLOG_COUNT):
                producer.produce("backfill", VALUE)
        before = 0
        while (now := status_mb(pid, "VmHWM")) > before + 5:
            before = now
            time.sleep(2)
        assert is_written(Producer(settings), "other", VALUE * 90)
        assert sum(map(len, producers)) > PRODUCERS * BACKLOG_COUNT / 2
        return status_mb(pid, "VmHWM")
    finally:
        for producer in producers:
            producer.purge()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
async def test_forty_throttled_producers_keep_the_server_below_600_mb(tmp_path):
    server, operator = up_for_kafka(tmp_path), Cli(str(tmp_path / "store"))
    try:
        await server.start()
        await asyncio.to_thread(operator.ok, "channel", "create", "backfill", "other")
        await asyncio.to_thread(operator.ok, "quota", "set", "backfill", "--rate", "1MB/s")
        peak_mb = await asyncio.to_thread(peak_mb_under_backlog, server.kafka, server.pid)
    finally:
        server.cleanup()
    sys.stdout.write(f"The server's memory peaked at {peak_mb} MB.\n")
    assert peak_mb < MOST_MB
