"""Compares the last messages that two Kafka ports have in a range of offsets.

``contents.has_diverged`` finds the copy's last message by the time of the last copy. That fails once
the topic was written to, and a promotion below feature level 6 forgets the time.
"""

from __future__ import annotations

from woodpecker.codec.kafka_records import read_head, unpack
from woodpecker.errors import Unavailable
from woodpecker.mirror.core.batches import LONGEST_WAIT_MS, aborts_in, pick_committed
from woodpecker.mirror.source import Source, SourcePartition, require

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
    theirs, _ = await _batch_at(source, max(ours))
    return min((at for at in ours.keys() & theirs if ours[at] != theirs[at]), default=None)


async def _last_batch(place: RemotePartition, offsets: range) -> Messages:
    """Look back in growing steps, because markers and aborted messages leave gaps at the end."""
    last, end, back = Messages(), offsets.stop, 1
    while not last and end > offsets.start:
        offset = begin = max(offsets.start, end - back)
        while offset < end:
            messages, offset = await _batch_at(place, offset)
            last = {at: one for at, one in messages.items() if at in offsets} or last
        end, back = begin, 2 * back
    return last


async def _batch_at(place: RemotePartition, offset: int) -> tuple[Messages, int]:
    """Return the committed messages of the batch at or after an offset, and where it ends."""
    cluster, partition = place
    # A request for one byte is answered at once, with one whole batch.
    for answer in (await cluster.fetch({partition: offset}, 1, wait_ms=LONGEST_WAIT_MS)).values():
        require(answer.error_code, f"return the messages of {partition} in {cluster.servers}")
        picked = pick_committed(b"".join(answer.records), offset, aborts_in(answer))
        if picked.end > offset:
            messages = Messages()
            for batch in picked.batches:
                base = read_head(batch).base_offset
                for one in unpack(batch):
                    messages[base + one.offset_delta] = one.key or b"", one.value or b""
            return messages, picked.end
    raise Unavailable(f"{cluster.servers} returns nothing at offset {offset} of {partition}")
