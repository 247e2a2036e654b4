"""Recognizes that the store has lost acknowledged blocks of an open segment."""

from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.formats import endmark, keys
from woodpecker.log.formats.block import HEADER_BYTES, parse_header
from woodpecker.log.rules.fence_walk import proves_loss
from woodpecker.log.segments.base import SegmentRef
from woodpecker.log.storage.base import ObjectStore


async def check_gap(
    objects: ObjectStore, ref: SegmentRef, *, count: int, end_seq: int, last_listed: int
) -> None:
    """Check that no acknowledged block is missing after the first ``count``, which end at ``end_seq``.

    Args:
        last_listed: the highest number of a block that a listing has shown.
    Raises:
        Corrupt: one is missing. That proves damage only if the segment is still open afterwards.
    """
    if last_listed <= count:
        return
    missing, last = (
        keys.block(ref.log_id, ref.segment.id, number) for number in (count, last_listed)
    )
    try:
        data, _ = await objects.get(last, start=0, length=HEADER_BYTES)
        header = parse_header(data, where=last)
    except NotFound, Corrupt:
        return
    if not proves_loss(end_seq=end_seq, later_lac=header.lac):
        return
    # A running writer may have filled the gap since the blocks were counted.
    info = await objects.head(missing)
    if info is None or endmark.is_mark_size(info.size):
        where = f"{objects.url}/{missing}"
        raise Corrupt(
            f"{where}: block {count} (seq {end_seq}) was acknowledged but is missing, and the blocks up to "
            f"{last_listed} lie beyond a gap. The store has lost writes, as an NFS export without `sync` "
            f"does in a power failure. Restore the missing blocks, or give up the entries from seq {end_seq} "
            "with `woodpecker log recover NAME --accept-loss`",
            where=where,
        )
