"""Real servers of any version on an imitated distant bucket, with their clients a little way off."""

import asyncio
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.integration.released_kit import ROOT, released_env

from woodpecker.base.host.direct_http import open_directly
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import DelayedBucket, delayed
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.bench.distant.steady import wait_until
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.testing.servers.relay import Relay


@dataclass(frozen=True)
class Service:
    address: str
    bucket: DelayedBucket


@dataclass(frozen=True)
class Member:
    port: int  # for Kafka's clients
    process: asyncio.subprocess.Process

    @property
    def address(self):
        return f"{HOST}:{self.port}"


@asynccontextmanager
async def distant_service(store, version=ROOT, *, members=1, away_ms=0.0):
    """Run ``woodpecker up`` of some version, with the libraries of this one.

    Args:
        store: the URL of a bucket. The service gets a new prefix in it.
        version: the directory of a checkout, or a commit.
        away_ms: the round trip time between Kafka's clients and each member.
    """
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="round-trips-")))
        url = store.replace("/?", f"/{directory.name}?")
        bucket = await stack.enter_async_context(delayed(url, Distance(put_ms=PUT_MS)))
        argv = up_command(version, bucket.url, logs=members)
        starting = [
            start_member(stack, argv, directory / str(number), away_ms, is_alone=members == 1)
            for number in range(members)
        ]
        yield Service(",".join(one.address for one in await asyncio.gather(*starting)), bucket)


def up_command(version, store, *, logs):
    """Return the command that runs a checkout or a commit, without its addresses."""
    argv = ["env", f"PYTHONPATH={_source_of(version)}", sys.executable, "-m", "woodpecker"]
    return [*argv, "up", "--store", store, "--pchannels", str(logs)]


def _source_of(version):
    source = Path(version).resolve() / "src"
    return source if source.is_dir() else released_env(version)["PYTHONPATH"]


async def start_member(stack, argv, directory, away_ms=0.0, *, is_alone):
    """Start a member, and return it once it is ready."""
    directory.mkdir()
    kafka = advertised = free_port()
    if away_ms:
        relay = Relay((HOST, kafka), listener=socket.create_server((HOST, 0)))
        relay.to_server.delay_ms = relay.to_client.delay_ms = away_ms / 2
        advertised = (await stack.enter_async_context(relay)).port
    http = free_port()
    argv = [*argv, "--port", str(free_port()), "--http", f"{HOST}:{http}"]
    argv += ["--kafka", f"{HOST}:{kafka}={HOST}:{advertised}"]
    if not is_alone:
        argv += ["--advertise", HOST, "--journal-port", str(free_port())]
        argv += ["--dir", str(directory / "journal")]
    process = await stack.enter_async_context(serving(argv, http, directory / "up.log"))
    await wait_until(lambda: _is_ready(http), "a member is not ready")
    return Member(advertised, process)


def _is_ready(port):
    with suppress(OSError), open_directly(f"http://{HOST}:{port}/readyz", timeout_s=10):
        return True
    return False
