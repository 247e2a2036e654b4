"""Prepares the log that the benchmarks of reading use."""

from woodpecker.bench.payloads import Payloads
from woodpecker.bench.target import Target
from woodpecker.log.client import Client
from woodpecker.log.handle import Log
from woodpecker.log.upkeep.background import BackgroundWorker


async def filled(
    target: Target, client: Client, size: int, volume_bytes: int, name: str = ""
) -> Log:
    """A log of sealed segments."""
    name = name or f"bench-{size}"
    log = await target.create_log(client, name)
    payloads = Payloads(size)
    batch = max(1, (1 << 20) // size)
    async with await log.open_writer() as writer:
        for _ in range(max(1, volume_bytes // (batch * size))):
            await writer.append_many(payloads.take(batch))
    report = await BackgroundWorker(client.environment).run_once(name)
    for error in report.errors.values():
        raise error
    return log
