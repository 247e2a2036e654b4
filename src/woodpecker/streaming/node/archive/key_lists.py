"""Answers what other partitions ask about moved keys. ``core/archive/moved_keys.py`` has the rules."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.streaming.codec.kafka_records import KeyedRecord
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.archive.moved_keys import placed_by
from woodpecker.streaming.core.channels.growth import last_count
from woodpecker.streaming.core.read.start import channel_in
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.removal import NOT_HELD
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.keyed_entries import open_entry
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.offset_reader import OffsetReader
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.txn.peers import Peers
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests.moved_keys import (
    ErasureReport,
    GetErasure,
    ListMovedKeys,
    MovedKeys,
)

PAGE_BYTES = 512 << 10
PAGE_MS = 500.0
_ROW_BYTES = 8


async def report_erasure(leader: PchannelLeader, request: GetErasure) -> ErasureReport:
    """Report on this log's partitions of a channel. A replaced leader's report is still true."""
    fold, vcids = leader.sequencer.fold, tuple(request.vcids)
    own = {
        number: vcid
        for number, vcid in enumerate(vcids)
        if last_count(fold.growths.of(vcid)) == len(vcids)
    }
    clean_offsets = [fold.archives.of(vcid).clean_offset for vcid in own.values()]
    counts = {cut.count for vcid in own.values() for cut in fold.growths.of(vcid)}
    cleared = [NOT_HELD] * len(vcids)
    for number, vcid in own.items():
        known = leader.archive.erasures.get(vcid)
        if known is not None and known.vcids != vcids:
            known = None
        for other in range(len(vcids)):
            if other != number:
                cleared[other] = min(cleared[other], 0 if known is None else known.report(other))
        await leader.runtime.sleep_ms(0)
    return ErasureReport(
        numbers=list(own), clean_offsets=clean_offsets, counts=sorted(counts), cleared=cleared
    )


async def list_moved_keys(leader: PchannelLeader, request: ListMovedKeys) -> MovedKeys:
    """List one page of the tombstones that murmur2 has placed [C1425]. Raises: Refused."""
    fold, vcid, clock = leader.sequencer.fold, request.vcid, leader.runtime.monotonic_ms
    channel_in(fold, vcid)
    cuts = fold.growths.of(vcid)
    end = max(request.first, min(request.end, fold.archives.of(vcid).clean_offset))
    first = max(request.first, cuts[0].offset if cuts else end)
    keys: list[bytes] = []
    counts: list[int] = []
    room_bytes, until_ms = PAGE_BYTES, clock() + PAGE_MS
    async with aclosing(_records(leader, vcid, first, end)) as records:
        async for offset, record in records:
            key = record.key if record.is_tombstone else None
            if key is not None and (count := placed_by(key, offset, cuts, request.number)):
                keys.append(key)
                counts.append(count)
                room_bytes -= len(key) + _ROW_BYTES
            if room_bytes <= 0 or len(keys) >= request.most_keys or clock() >= until_ms:
                end = offset + 1
                break
    return MovedKeys(end=end, keys=keys, counts=counts)


async def _records(
    leader: PchannelLeader, vcid: int, first: int, end: int
) -> AsyncGenerator[tuple[int, KeyedRecord]]:
    """Yield archived messages with their offsets, also while their slices are being replaced."""
    try:
        async for batch in OffsetReader(leader, vcid, first, end).batches():
            assert isinstance(batch.source, Entry)
            # The tombstones in an unreadable batch and after it stay anyway [C63].
            with suppress(Corrupt):
                for records in open_entry(batch.source).steps():
                    for record in records:
                        if first <= (offset := batch.offset + record.offset_delta) < end:
                            yield offset, record
                    await leader.runtime.sleep_ms(0)
    except WoodpeckerError as error:
        raise Refused(refusal_from(error)) from error


def peers_of(
    runtime: Runtime,
    records: StreamRecords,
    stamps: Stamps,
    dialer: Dialer | None,
    leader_of: Callable[[str], PchannelLeader],
) -> Peers:
    """Return what sends these requests to a log's leader, on this node or another."""

    async def answer_here(request: GetErasure | ListMovedKeys) -> ErasureReport | MovedKeys:
        leader = leader_of(request.pchannel)
        if isinstance(request, GetErasure):
            return await report_erasure(leader, request)
        return await list_moved_keys(leader, request)

    return Peers(runtime, records, Homes(records, stamps), dialer, answer_here)
