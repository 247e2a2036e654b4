"""Milvus 2.6's own test of a write-ahead log passes with its Kafka back end on ``woodpecker up``.

In three terms on three channels, it appends, reads from each kind of position, and compares. Its Go
module is separate from that of the other clients, so CI never downloads or builds Milvus.
"""

import json
import subprocess

import pytest
from tests.integration.streaming_kit import run
from tests.kafka.conftest import built_by_go, up_for_kafka

# Each of three terms has 100 messages, and one more precedes a truncation.
MESSAGES = 301


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_milvus_accepts_it_as_its_write_ahead_log(tmp_path):
    program = built_by_go(tmp_path / "wal.test", "test", "-c", "-tags=test", module="milvus")
    server = up_for_kafka(tmp_path)
    try:
        await server.start()
        argv = [program, "-test.v", "-test.timeout=4m", f"-brokers={server.kafka}"]
        done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "--- PASS: TestWriteAheadLog" in done.stdout
        listing = run(tmp_path / "store", "--output", "json", "channel", "list", "--sizes")
        channels = json.loads(listing)
        assert [channel["messages"] for channel in channels] == [MESSAGES] * 3
    finally:
        server.cleanup()
