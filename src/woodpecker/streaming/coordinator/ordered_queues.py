"""Lets a channel grow only once its ordered queues have finished the jobs before the cuts [C965].

A job may arrive between the first look and the cuts. Producers use the new number only once it is
published, so the coordinator waits for such jobs before it publishes.
"""

from collections.abc import Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.core.features import ORDERED_GROWTH, needs_level
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import ListQueues, QueueReport

FINISHING_MS = 5_000.0
LOOK_MS = 100.0

type _Ends = dict[tuple[str, int], int]  # by the name of a queue and the vcid of a partition


async def ordered_in(owners: Owners, partition: VchannelRecord) -> list[QueueReport]:
    """Return a partition's queues that are ordered by key. Raises: Refused."""
    listing = ListQueues(pchannel=partition.pchannel, vcid=partition.vcid, durable=True)
    found = await owners.call(partition.pchannel, lambda _term: listing)
    return [queue for queue in found.queues if queue.is_ordered]


async def check_idle(owners: Owners, partitions: Sequence[VchannelRecord], level: int) -> None:
    """Refuse to begin a growth while an ordered queue has unfinished jobs. Raises: Refused."""
    if level < ORDERED_GROWTH:
        text = needs_level("adding partitions under a queue that is ordered by key", ORDERED_GROWTH)
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    if busy := await _unfinished(owners, partitions):
        text = (
            f"the queue {min(busy)[0]!r} of channel {partitions[0].name!r} is ordered by key and "
            "has unfinished jobs, which a key's new jobs could overtake in another partition: let "
            "its workers finish them, if need be with the producers paused, and then try again"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


async def wait_for_jobs(
    owners: Owners, partitions: Sequence[VchannelRecord], runtime: Runtime, wait_ms: float
) -> None:
    """Wait until the ordered queues have finished the jobs that they have now. Raises: Refused."""
    until_ms = runtime.monotonic_ms() + wait_ms
    # Kafka's producers go on writing, so later jobs must not prolong the wait.
    busy = ends = await _unfinished(owners, partitions)
    while busy:
        if runtime.monotonic_ms() >= until_ms:
            text = (
                f"channel {partitions[0].name!r} grows as soon as its ordered queue "
                f"{min(busy)[0]!r} has finished the jobs that arrived meanwhile, and its producers "
                "wait for that: start a worker, or give up those jobs' order with --force"
            )
            raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))
        await runtime.sleep_ms(LOOK_MS)
        busy = await _unfinished(owners, partitions, ends)


async def _unfinished(
    owners: Owners, partitions: Sequence[VchannelRecord], below: _Ends | None = None
) -> _Ends:
    """Return the ends of the queues that have unfinished jobs, or have any ``below`` these ends."""
    lists = await in_pool(lambda each: ordered_in(owners, each), partitions, CHANGED_AT_ONCE)
    return {
        (queue.name, partition.vcid): queue.end
        for partition, queues in zip(partitions, lists, strict=True)
        for queue in queues
        if (queue.waiting or queue.running or queue.delayed)
        and (
            below is None
            or queue.copies
            or queue.first < below.get((queue.name, partition.vcid), 0)
        )
    }
