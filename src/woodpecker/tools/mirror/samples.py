"""Compares the last messages that two Kafka ports have in a range of offsets.

``contents.has_diverged`` finds the copy's last message by the time of the last copy. That fails once
the topic was written to, and a promotion below feature level 6 forgets the time.
"""

from collections import deque
from collections.abc import Sequence

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Unavailable
from woodpecker.streaming.codec.kafka_records import OpenBatch
from woodpecker.tools.mirror.core.batches import LONGEST_WAIT_MS, aborts_in, pick_committed
from woodpecker.tools.mirror.source import Source, SourcePartition, require

COMPARED_MAX_COUNT = 10_000  # a batch may have millions of messages

RemotePartition = tuple[Source, SourcePartition]
Messages = dict[int, tuple[bytes, bytes]]
"""Keys and values by offset."""


async def find_difference(
    copy: RemotePartition, source: RemotePartition, shared: range
) -> int | None:
    """Return an offset in the copy's last batch at which the source has another message.

    A message that one side lacks proves nothing, because compaction may have removed it.
    """
    if not (ours := await _last_batch(copy, shared)):
        return None
    theirs, _ = await _batch_at(source, max(ours), range(min(ours), max(ours) + 1))
    return min((at for at in ours.keys() & theirs if ours[at] != theirs[at]), default=None)


async def _last_batch(partition: RemotePartition, offsets: range) -> Messages:
    """Look back in growing steps, because markers and aborted messages leave gaps at the end."""
    last, end, back = Messages(), offsets.stop, 1
    while not last and end > offsets.start:
        offset = begin = max(offsets.start, end - back)
        while offset < end:
            messages, offset = await _batch_at(partition, offset, offsets)
            last = messages or last
        end, back = begin, 2 * back
    return last


async def _batch_at(remote: RemotePartition, offset: int, wanted: range) -> tuple[Messages, int]:
    """Return the last wanted messages of the committed batch at or after an offset, and its end."""
    cluster, partition = remote
    # A request for one byte is answered at once, with one whole batch.
    for answer in (await cluster.fetch({partition: offset}, 1, wait_ms=LONGEST_WAIT_MS)).values():
        require(answer.error_code, f"return the messages of {partition} in {cluster.servers}")
        picked = pick_committed(b"".join(answer.records), offset, aborts_in(answer))
        if picked.end > offset:
            return await _last_of(picked.batches, wanted), picked.end
    raise Unavailable(f"{cluster.servers} returns nothing at offset {offset} of {partition}")


async def _last_of(batches: Sequence[bytes], wanted: range) -> Messages:
    found, budget = deque[tuple[int, tuple[bytes, bytes]]](maxlen=COMPARED_MAX_COUNT), WorkBudget()
    for batch in map(OpenBatch, batches):
        for part in batch.scan():
            for index, key, value in zip(part.indexes, part.keys, part.values, strict=True):
                if (offset := batch.head.base_offset + index) in wanted:
                    found.append((offset, (key or b"", value or b"")))
            await budget.spend(part.work)
    return dict(found)
