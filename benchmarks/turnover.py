"""Whether channels that have come and gone leave anything, and what their requests cost.

    python -m benchmarks.turnover --channels 12000 --rounds 3

It runs on the model of the distant bucket, on virtual time. It prints the sizes at the start, after
each round, and a day later. The memory includes that of the client and of the bucket.
"""

import argparse
import asyncio
import gc
import sys
from collections import Counter, deque
from functools import partial

from benchmarks.short_channels import AT_ONCE, begin, send, service_on, show

from woodpecker.base.runtime.waves import in_pool
from woodpecker.bench.distant.model import run_model
from woodpecker.log.rules.costs import price_of

SETTLE_S = 2 * 3_600
EXPIRE_AFTER_S = 600
KINDS = {
    "records": ("stream/vc/",),
    "snapshot": ("meta/channels/",),
    "notes": ("topics/",),
}
TABLES = (dict, set, list, deque)


async def sizes(bucket):
    """Return the bytes in the bucket by kind, the number of allocations, and the bytes of tables."""
    found, newest = Counter(dict.fromkeys([*KINDS, "rest"], 0)), {}
    async for page in bucket.list(""):
        for info in page:
            folder, is_checkpoint, _ = info.key.partition("/checkpoints/")
            if is_checkpoint:
                newest[folder] = info.size
            kind = next((name for name, at in KINDS.items() if info.key.startswith(at)), "rest")
            found[kind] += info.size
    gc.collect()
    # A table that has grown and is empty again is still one allocation.
    tables = sum(sys.getsizeof(one) for one in gc.get_objects() if isinstance(one, TABLES))
    memory = {"allocations": sys.getallocatedblocks(), "tables": tables}
    return {**found, "checkpoints": sum(newest.values()), **memory}


async def turnover(bucket, channels, *, rounds=2, expires=True, last_wait_s=0):
    """Let channels come and go. Return the sizes before and after each round, and the requests.

    With ``last_wait_s``, the sizes are taken once more, after that time and one further message.
    """
    options = {"expire_after_s": EXPIRE_AFTER_S} if expires else {}

    async def live(number):
        await begin(client, name := f"chat.{number}", **options)
        if not expires:
            await client.delete_channel(name)

    async with service_on(bucket) as client:
        await begin(client, "lasting")
        await asyncio.sleep(120)
        before = bucket.traffic()
        await asyncio.sleep(120)
        idle = (bucket.traffic() - before).requests
        found, before = [await sizes(bucket)], bucket.traffic()
        loop, each = asyncio.get_running_loop(), channels // rounds
        began = loop.time()
        for first in range(0, each * rounds, each):
            for at in range(first, first + each, 10_000):
                await in_pool(live, range(at, min(at + 10_000, first + each)), AT_ONCE)
            await asyncio.sleep(SETTLE_S)
            assert await client.list_channels() == ["lasting"]
            found.append(await sizes(bucket))
        spans = (loop.time() - began) / 120
        requests = (bucket.traffic() - before).requests
        if last_wait_s:
            await asyncio.sleep(last_wait_s)
            # A log forgets old producers when it meets a new one.
            await send(await client.open_channel("lasting"))
            await asyncio.sleep(600)
            found.append(await sizes(bucket))
    return found, {
        kind: max(count - idle[kind] * spans, 0) / (each * rounds)
        for kind, count in requests.items()
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--channels", type=int, default=2_000)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--hours", type=float, default=24, help="to wait after the last round")
    parser.add_argument("--delete", action="store_true", help="delete them instead of an expiry")
    args = parser.parse_args()
    options = {"rounds": args.rounds, "expires": not args.delete, "last_wait_s": args.hours * 3_600}
    found, requests = run_model(partial(turnover, channels=args.channels, **options))
    for figures in (*found, requests):
        show(figures)
    dollars = 1e6 * sum(count * price_of(kind) for kind, count in requests.items())
    print(f"a million cost ${dollars:.2f} in requests, beside those of an idle service")


if __name__ == "__main__":
    main()
