"""A transaction of 64 MiB reaches consumers whole, also between this version and 0.5.0."""

import asyncio
import signal
import sys
from contextlib import asynccontextmanager

from tests.integration.released_kit import ROOT
from tests.integration.streaming_kit import up
from tests.processes import output_of
from tests.unit.streaming.test_whole_batches import lists_of

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_settings import GrpcSettings

LARGE = [b"%8d" % number * 8192 for number in range(1024)]
# The example's client without `joins`, and then also with an `instance` like the Python client's.
OTHER_READER = """
import runpy, sys
example = runpy.run_path(sys.argv[1])

class Server(example["Server"]):
    def make(self, name, /, **fields):
        fields.get("subscribe", {}).pop("joins", None)
        fields.get("consume_hello", {}).update(instance=instance)
        return super().make(name, **fields)

for instance in ("", "a" * 32):
    server = Server(sys.argv[2])
    channel = example["create_channel"](server, "rows")
    owner = example["find_owner"](server, channel.pchannel)
    print(len(list(example["read"](server, owner, channel.vcid))))
"""


@asynccontextmanager
async def running(server):
    try:
        await server.start()
        async with wp.streaming.connect(server.address) as client:
            yield client
        assert await server.end(signal.SIGTERM) == 0
    finally:
        server.cleanup()


async def read_in_every_way(server):
    for direct_from_bytes in (1, 1 << 60):
        runtime, settings = SystemRuntime(), GrpcSettings(direct_from_bytes=direct_from_bytes)
        dialer = GrpcDialer(runtime, settings=settings)
        async with StreamingClient(dialer, [server.address], runtime=runtime) as client:
            batches = (await client.open_channel("rows")).consume_batches(
                end="tail", credit_bytes=1
            )
            assert await lists_of(batches) == [LARGE]


async def test_the_largest_transaction_is_one_list_at_the_tail_and_from_the_archive(tmp_path):
    server = up(tmp_path)
    server.argv += ["--kafka", "off", "--pchannels", "1"]
    async with running(server) as client:
        await client.create_channel("other")
        channel = await client.create_channel("rows")
        live = asyncio.create_task(lists_of(channel.consume_batches(credit_bytes=1), 1))
        async with channel.producer() as producer, producer.transaction() as transaction:
            for first in range(0, len(LARGE), 128):
                await transaction.send_many(LARGE[first : first + 128])
        assert await live == [LARGE]
        await read_in_every_way(server)
    quick = "WOODPECKER_TEST_SETTINGS=archive_interval_ms=200,archive_min_age_ms=0"
    server.argv = ["env", quick, *server.argv]
    async with running(server) as client:
        channel = await client.open_channel("rows")
        while not (await channel._layout.read_point(channel._info)).archived_bytes:
            await asyncio.sleep(0.1)
        await read_in_every_way(server)


async def test_a_client_with_grpcs_default_limit_reads_a_larger_transaction(tmp_path):
    server = up(tmp_path)
    server.argv += ["--kafka", "off"]
    async with running(server) as client:
        channel = await client.create_channel("rows")
        async with channel.producer() as producer, producer.transaction() as transaction:
            for first in range(0, 96, 16):
                await transaction.send_many(LARGE[first : first + 16])
        example = ROOT / "examples/any_language.py"
        argv = sys.executable, "-c", OTHER_READER, str(example), server.address
        assert await output_of(argv) == "96\n96\n"
