"""A server frees a closed connection at once, because its next full collection may be an hour away."""

import asyncio
import json
import re
import signal
import ssl
import sys
from contextlib import asynccontextmanager, suppress
from functools import partial
from types import SimpleNamespace

import pytest
from tests.integration.streaming_kit import Serving
from tests.kit.servers.certificates import make_certificates
from tests.processes import COMMAND

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import make_access
from woodpecker.errors import NotFound
from woodpecker.log.formats.messages import Ping
from woodpecker.log.rpc.tcp import TcpTransport
from woodpecker.streaming import connect

VISITS = 12
# The first use of a dataclass leaves garbage. So does gRPC when it looks for a call's handler, but
# that is young, and a server collects young garbage four times a second.
HARMLESS = re.compile(
    r"^dataclasses\.|^builtins\.(?!frame)|^_cython|_Metadatum|_find_method_handler|_HandlerCallDetails"
)
# At each signal, the server counts the objects that only the collector could free since the last.
PROGRAM = """
import collections, gc, json, os, signal, sys

def report(*_):
    gc.collect()
    kinds = collections.Counter(f"{type(one).__module__}.{type(one).__name__}" for one in gc.garbage)
    gc.set_debug(0)
    gc.garbage.clear()
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    os.write(2, f"garbage {json.dumps(kinds)}\\n".encode())

signal.signal(signal.SIGUSR1, report)
from woodpecker.__main__ import main
main()
"""


async def garbage_of(server):
    def reports():
        return [line for line in server.log.splitlines() if line.startswith("garbage ")]

    before = len(reports())
    server._process.send_signal(signal.SIGUSR1)
    async with asyncio.timeout(30):
        while len(reports()) == before:
            await asyncio.sleep(0.02)
    return json.loads(reports()[-1].removeprefix("garbage "))


async def check_visits(server, **visits):
    """Fails if any kind of visit leaves one object in a cycle for each connection."""
    left = {}
    for name, visit in visits.items():
        await visit()
        await garbage_of(server)
        for _ in range(VISITS):
            await visit()
        found = await garbage_of(server)
        left[name] = {
            kind: count
            for kind, count in found.items()
            if count >= VISITS // 2 and not HARMLESS.search(kind)
        }
    if any(left.values()):
        pytest.fail(json.dumps(left, indent=1))


@pytest.fixture(params=["plain", "tls"])
def security(request, tmp_path):
    if request.param == "plain":
        return SimpleNamespace(flags=[], client={}, context=None)
    files = make_certificates(tmp_path / "tls")
    server = {
        "ca": files.ca_file,
        "cert": files.server_certificate_file,
        "key": files.server_key_file,
    }
    client = {
        "ca": files.ca_file,
        "cert": files.client_certificate_file,
        "key": files.client_key_file,
    }
    context = ssl.create_default_context(cafile=files.ca_file)
    context.load_cert_chain(client["cert"], client["key"])
    return SimpleNamespace(
        flags=["--http-tls=on", *(f"--tls-{name}={path}" for name, path in server.items())],
        client={f"tls_{name}": path for name, path in client.items()},
        context=context,
    )


@asynccontextmanager
async def serving(tmp_path, security, *argv):
    server = Serving(tmp_path, "server", *argv, "--store", str(tmp_path / "store"), *security.flags)
    server.argv[: len(COMMAND)] = [sys.executable, "-c", PROGRAM]
    try:
        yield server, await server.start()
    finally:
        server.cleanup()


def saying(address, data, context, *, resets=False):
    """Returns a visit that sends these bytes. It leaves at once, or waits for the server to close."""

    async def visit():
        host, _, port = address.rpartition(":")
        with suppress(OSError):
            reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
            try:
                writer.write(data)
                await (asyncio.sleep(0.02) if resets else reader.read())
            finally:
                writer.transport.abort()

    return visit


def rude_visits(address, context):
    return {
        "silent": saying(address, b"", context, resets=True),
        "half a request": saying(address, b"\0\0", context, resets=True),
        "nonsense": saying(address, b"nonsense " * 20 + b"\r\n\r\n", context, resets=True),
        "no handshake": saying(address, b"\x16 nonsense" * 20, None, resets=True),
    }


@pytest.mark.slow
async def test_http(tmp_path, security):
    async with serving(tmp_path, security, "up", "--port=0") as (server, _):

        def get(path):
            request = f"GET {path} HTTP/1.1\r\nHost: {server.http}\r\nConnection: close\r\n\r\n"
            return saying(server.http, request.encode(), security.context)

        pages = {
            path: get(path) for path in ("/healthz", "/metrics", "/", "/api/v1/channels", "/no")
        }
        await check_visits(server, **pages, **rude_visits(server.http, security.context))


@pytest.mark.slow
async def test_grpc_and_direct_connections(tmp_path, security):
    direct = f"127.0.0.1:{free_port()}"
    flags = ("--port=0", f"--direct-port={direct.rpartition(':')[2]}")
    async with serving(tmp_path, security, "up", *flags) as (server, ready):

        def client_that(work):
            async def visit():
                async with connect(ready["address"], **security.client) as client:
                    await work(client, await client.create_channel("events", exist_ok=True))

            return visit

        async def produce(_, channel, count=1):
            async with channel.producer() as producer:
                for _ in range(count):
                    await producer.send(bytes(100_000))

        async def follow(_, channel):
            async with channel.consume() as consumer:
                await anext(aiter(consumer))

        async def work(_, channel):
            async with channel.subscribe("jobs", shared=True) as queue:
                await queue.ack(await queue.take(1))

        async def be_refused(client, _):
            with pytest.raises(NotFound):
                await client.open_channel("absent")

        await check_visits(
            server,
            producer=client_that(produce),
            busy_producer=client_that(partial(produce, count=8)),
            consumer=client_that(follow),
            worker=client_that(work),
            refused=client_that(be_refused),
            **rude_visits(direct, security.context),
        )


@pytest.mark.slow
async def test_a_logstore_node(tmp_path, security):
    argv = ("logstore", "serve", "--node=one", f"--dir={tmp_path / 'node'}", "--listen=127.0.0.1:0")
    async with serving(tmp_path, security, *argv) as (server, ready):

        async def ping():
            transport = TcpTransport(SystemRuntime(), make_access({}, **security.client))
            link = await transport.connect(ready["address"], timeout_ms=30_000)
            await link.send(Ping(), timeout_ms=30_000)
            await transport.close()

        await check_visits(server, ping=ping, **rude_visits(ready["address"], security.context))
