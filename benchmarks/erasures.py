"""How long erasures take and what they rewrite, on virtual time with a bucket in memory.

    python -m benchmarks.erasures [--channels 10000] [--per-hour 1000] [--minutes 30]

The channels are written one after the other into one log, and random ones are erased at an even rate.
"""

import argparse
import asyncio
import random
import statistics
from functools import partial

from tests.kit.rig.report import say
from tests.kit.sim.stores import Stores, run_on_stores

from woodpecker.base.runtime.waves import in_pool
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import Standalone
from woodpecker.streaming.client.client import StreamingClient

AT_ONCE, SETTLE_S = 100, 900


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.erasures", description=__doc__)
    parser.add_argument("--channels", type=int, default=10_000)
    parser.add_argument("--channel-bytes", type=int, default=20_000)
    parser.add_argument("--per-hour", type=int, default=1_000)
    parser.add_argument("--minutes", type=int, default=30)
    run_on_stores(Kind.OBJECT, partial(measure, parser.parse_args()))


async def measure(arguments: argparse.Namespace, stores: Stores) -> None:
    """Fill a store, and erase."""
    rng, names = random.Random(0), [f"chat{number}" for number in range(arguments.channels)]
    async with stores.connect() as store, Standalone(store) as service, service.connect() as client:

        async def write(name: str) -> None:
            async with (await client.create_channel(name)).producer() as producer:
                await producer.send(rng.randbytes(arguments.channel_bytes))

        await in_pool(write, names, AT_ONCE)
        await asyncio.sleep(SETTLE_S)
        seen = archive_of(stores)
        stored_bytes, objects = sum(seen.values()), len(seen)
        doomed = rng.sample(names, arguments.per_hour * arguments.minutes // 60)
        pause_s = 3_600 / arguments.per_hour
        erasing = asyncio.gather(
            *(erase(client, name, at * pause_s) for at, name in enumerate(doomed))
        )
        while not erasing.done():
            await asyncio.sleep(1)
            seen |= archive_of(stores)
        waits_s = erasing.result()
    written_bytes = sum(seen.values()) - stored_bytes
    say(f"the archive had {stored_bytes / 1e6:,.0f} MB in {objects} objects")
    say(
        f"{len(doomed)} erasures rewrote {written_bytes / 1e6:,.0f} MB in {len(seen) - objects} objects"
    )
    say(f"that is {written_bytes / stored_bytes * 60 / arguments.minutes:.1f} archives an hour")
    say(
        f"they took {statistics.median(waits_s):.0f} s at the median, and at most {max(waits_s):.0f} s"
    )


def archive_of(stores: Stores) -> dict[str, int]:
    """Return the size of each archive object."""
    return {key: len(one.data) for key, one in stores.bucket.objects.items() if "/archive/" in key}


async def erase(client: StreamingClient, name: str, after_s: float) -> float:
    """Erase a channel later, and return how long that took."""
    await asyncio.sleep(after_s)
    began_s = asyncio.get_running_loop().time()
    await client.delete_channel(name, erase=True)
    return asyncio.get_running_loop().time() - began_s


if __name__ == "__main__":
    main()
