"""Programs that end without closing anything: what they handed over is written, or its loss is told."""

import subprocess
import sys
import textwrap

import pytest

import woodpecker as wp

COUNT = 500

BLOCKING = """
    client = wp.blocking.connect(sys.argv[1]).open()
    writer = client.create_log("bye").open_writer()
    for number in range(500):
        writer.submit(b"%d" % number)
"""
CLOSED_WITHOUT_ITS_WRITER = """
    with wp.blocking.connect(sys.argv[1]) as client:
        writer = client.create_log("bye", linger_ms=60_000).open_writer()
        for number in range(500):
            writer.submit(b"%d" % number)
"""
WITH_ASYNCIO = """
    async def main():
        async with wp.connect(sys.argv[1]) as client:
            writer = await (await client.create_log("bye")).open_writer()
            for number in range(500):
                writer.submit(b"%d" % number)
    asyncio.run(main())
"""
CHANNEL = """
    store = wp.blocking.connect(sys.argv[1]).open()
    service = wp.blocking.streaming.Standalone(store).__enter__()
    producer = service.connect().open().create_channel("bye").producer().__enter__()
    for number in range(500):
        producer.submit(b"%d" % number)
"""
NOTHING_CLOSED_WITH_ASYNCIO = """
    async def main():
        client = await wp.connect(sys.argv[1]).open()
        writer = await (await client.create_log("bye")).open_writer()
        for number in range(500):
            writer.submit(b"%d" % number)
    asyncio.run(main())
"""


def run(program: str, store) -> str:
    """What it says on stderr."""
    text = "import asyncio, sys, woodpecker as wp\n" + textwrap.dedent(program)
    done = subprocess.run(
        [sys.executable, "-c", text, str(store)],
        capture_output=True, text=True, timeout=60, check=True,
    )  # fmt: skip
    return done.stderr


@pytest.mark.parametrize("program", [BLOCKING, CLOSED_WITHOUT_ITS_WRITER, WITH_ASYNCIO])
def test_what_was_submitted_to_a_log_is_written(program, tmp_path):
    assert run(program, tmp_path) == ""
    with wp.blocking.connect(tmp_path, read_only=True) as client:
        kept = [int(entry.payload) for entry in client.open_log("bye").read()]
    assert kept == list(range(COUNT))


def test_what_was_submitted_to_a_channel_is_written(tmp_path):
    assert run(CHANNEL, tmp_path) == ""
    with (
        wp.blocking.connect(tmp_path) as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        found = client.open_channel("bye").consume(end="tail")
        assert [int(message.payload) for message in found] == list(range(COUNT))


def test_without_a_loop_to_write_it_the_loss_is_told(tmp_path):
    said = run(NOTHING_CLOSED_WITH_ASYNCIO, tmp_path)
    assert "log 'bye': 500 entries were handed over and may not be written" in said
