"""One process of ``accounts.py``. Run as ``accounts_clients SLOT HISTORY ADDRESS...``.

SIGUSR1 ends it.
"""

import asyncio
import random
import signal
import sys

from tests.kit.accounts.clerk import Clerk
from tests.kit.rig.client import new_name
from tests.kit.rig.history import History
from tests.kit.rig.plan import PATIENCE_S

import woodpecker as wp

PACE_S = 0.25
# They begin in both partitions. The first doubling moves the last two, and the second one more.
SHARDS = (0, 5, 2, 7)


async def main(slot, path, *addresses):
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, (ending := asyncio.Event()).set)
    name, note = f"{slot}.{new_name()}", History(path).note
    clerk = Clerk(name, note, random.Random(), ending.is_set, pace_s=PACE_S, shards=SHARDS)
    async with wp.streaming.connect(addresses, timeout_s=PATIENCE_S) as client:
        await clerk.work(client)
    note("ended", slot)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
