"""The rate of barriers on the model of the distant bucket, which also holds the metadata.

Run it with ``python -m woodpecker.bench.distant.broadcasts``. Its time is virtual, so the figures
depend only on the round trips to the bucket.
"""

import asyncio
import statistics
import sys
from dataclasses import dataclass
from functools import partial

from woodpecker.bench.distant.members import PAYLOAD, SETTLE_S, three_members
from woodpecker.bench.distant.model import ModelBucket, run_model
from woodpecker.errors import Corrupt
from woodpecker.streaming.settings import DEFAULTS

PARTITIONS = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class BarrierCosts:
    """What the barriers of a run took. The requests are those of all members, for each barrier."""

    barriers_s: float
    median_s: float
    puts: float
    reads: float


async def barrier_costs(bucket: ModelBucket, *, callers: int, each: int) -> BarrierCosts:
    """Let each caller send ``each`` barriers to one channel in turn, and check their order."""
    now, waits = asyncio.get_running_loop().time, list[float]()
    async with three_members(bucket, DEFAULTS) as client:
        channel = await client.create_channel("rows", partitions=PARTITIONS)
        await asyncio.sleep(SETTLE_S)

        async def call(caller: int) -> None:
            for turn in range(each):
                sent_s = now()
                await client.broadcast(["rows"], b"%d.%d" % (caller, turn) + PAYLOAD, barrier=True)
                waits.append(now() - sent_s)

        before, began_s = bucket.traffic(), now()
        await asyncio.gather(*map(call, range(callers)))
        seconds, requests = now() - began_s, (bucket.traffic() - before).requests
        orders = [
            [one.payload async for one in channel.partition(number).consume(end="tail")]
            for number in range(PARTITIONS)
        ]
    if len(orders[0]) != len(waits) or orders.count(orders[0]) != PARTITIONS:
        raise Corrupt("the partitions do not have the same barriers in one order", where="rows")
    return BarrierCosts(
        barriers_s=len(waits) / seconds,
        median_s=statistics.median(waits),
        puts=requests["put"] / len(waits),
        reads=(requests["get"] + requests["list"]) / len(waits),
    )


def main() -> None:
    """Print the figures for one caller and for many."""
    for callers in (1, 16, 64):
        costs = run_model(partial(barrier_costs, callers=callers, each=20))
        sys.stdout.write(
            f"{callers:2} callers: {costs.barriers_s:4.1f} barriers a second, median "
            f"{costs.median_s:.2f} s, {costs.puts:.1f} PUTs and {costs.reads:.1f} reads for each\n"
        )


if __name__ == "__main__":
    main()
