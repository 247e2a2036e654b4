"""What works on every system: streaming clients, client commands, and logs outside directories."""

import asyncio
import os
import signal
import ssl
import subprocess
import sys

import pyarrow.parquet
import pytest
from tests.compatibility.portable.worker import WORKER
from tests.docs.pages import blocks
from tests.kit.servers.certificates import make_certificates
from tests.processes import running

import woodpecker as wp
from woodpecker.base.host.memory import available_bytes
from woodpecker.base.host.pem import CERTIFICATE, openssl_file
from woodpecker.cli.catalog import LazyCommands
from woodpecker.cli.common.serving import stop_signals

# On Linux, other tests cover all of this. The slow tier runs these under Wine too.
pytestmark = pytest.mark.slow

# In text mode, Windows would change the line endings and stop reading at 0x1A.
BINARY = b"a\r\nb\nc\x1ad\x00\xff"
PROGRAM, _ = blocks("README.md", "python")


@pytest.mark.parametrize("place", ["memory", "bucket"])
def test_the_readmes_log(place, request, capsys):
    url = "memory://" if place == "memory" else request.getfixturevalue("bucket")
    exec(PROGRAM.replace("/tmp/woodpecker-quickstart", url), {})
    assert capsys.readouterr().out == "0 b'paid'\n1 b'packed'\n2 b'shipped'\n"


async def test_a_log_on_a_bucket_is_taken_over_sealed_and_read(bucket):
    sent = [BINARY * 300_000, BINARY]
    async with wp.connect(bucket, background=False) as client:
        log = await client.create_log("orders")
        first = await log.open_writer()
        await first.append(sent[0])
        async with await log.open_writer() as second:
            await second.append(sent[1])
        await client.run_background()
        assert [entry.payload async for entry in log.read()] == sent


def test_the_commands_for_logs_keep_every_byte(bucket, command, tmp_path, monkeypatch):
    monkeypatch.setenv("WOODPECKER_STORE", bucket)
    (tmp_path / "input").write_bytes(BINARY)
    command("log", "create", "events")
    command("append", "events", "--format", "raw", stdin=BINARY)
    command("append", "events", "--format", "raw", "input")
    command("export", "events", "events.wal")
    command("import", "copy", "events.wal")
    assert command("read", "copy", "--format", "raw") == BINARY * 2
    command("doctor")


def test_a_closed_pipe_is_no_error(bucket):
    with wp.blocking.connect(bucket) as client, client.create_log("long").open_writer() as writer:
        writer.append_many([b"x" * 1000] * 5000)
    argv = [sys.executable, "-m", "woodpecker", "--store", bucket, "read", "long"]
    with running(argv, env=os.environ, stderr=subprocess.PIPE) as reader:
        assert reader.stdout.read(1) == b"x"
        reader.stdout.close()
        assert (reader.stderr.read(), reader.wait()) == (b"", 0)


def test_the_readmes_commands_and_worker(server, command, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("WOODPECKER_STREAMING_ADDRESS", server)
    command("channel", "create", "orders")
    command("produce", "orders", stdin=b"paid\n")
    (tmp_path / "a file").touch()
    command("produce", "orders", "-m", "*", "-m", "日本")
    assert command("consume", "orders").decode() == "paid\n*\n日本\n"
    exec(WORKER.replace("127.0.0.1:7300", server), {})
    assert capsys.readouterr().out == "b'paid'\n3\n"
    assert b"billing" in command("subscription", "list", "orders")
    table = command("consume", "orders", "--format", "parquet")
    assert pyarrow.parquet.read_table(pyarrow.BufferReader(table)).num_rows == 3


def test_redirected_text_is_utf8(command):
    assert "日本" in command("--store", "memory://", "log", "create", "日本", code=3).decode()


async def test_more_than_a_socket_holds_is_produced_and_consumed(server):
    sent = [bytes([number]) + BINARY * 50_000 for number in range(40)]
    async with wp.streaming.connect(f"grpc://{server}") as client:
        assert await through_a_channel(client, sent) == sent


async def test_a_service_runs_inside_a_program():
    async with (
        wp.connect("memory://") as store,
        wp.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        assert await through_a_channel(client, [BINARY]) == [BINARY]


async def through_a_channel(client, payloads):
    channel = await client.create_channel("bulk")
    async with channel.producer() as producer:
        await asyncio.gather(*map(producer.send, payloads))
    return [message.payload async for message in channel.consume(end="tail")]


async def test_ctrl_c_stops_a_command_that_serves():
    with stop_signals(at_second=pytest.fail) as stop:
        signal.raise_signal(signal.SIGINT)
        assert await stop.wait()


def test_every_command_loads():
    assert all(LazyCommands().values())


def test_the_size_of_the_memory_is_known():
    assert 1 << 28 < available_bytes() < 1 << 48


def test_a_certificate_that_powershell_saved_in_utf16_is_loaded(tmp_path):
    path = make_certificates(tmp_path).ca_file
    path.write_text(path.read_text(), encoding="utf-16")
    with openssl_file(path, "tls_ca", CERTIFICATE) as plain:
        assert len(ssl.create_default_context(cafile=plain).get_ca_certs()) == 1
