"""Finds the broadcasts that the metadata lacks in the channels, and stores their records again.

``streaming/core/channels/recovered_broadcasts.py`` has the rules. The service must be stopped.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import counted
from woodpecker.errors import Corrupt, NotFound, OutOfRange
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log
from woodpecker.log.read.written import written_batches
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.codec.broadcast_origin import origin_in, remember_s_in
from woodpecker.streaming.codec.slices import PLAIN, Entry, decode_block
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.batch_meta import Broadcast
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.channels import recovered_broadcasts as rules
from woodpecker.streaming.core.channels.broadcasts import remembered_s, without_missing
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.channels.recovered_broadcasts import Sighting
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    BroadcastKey,
    BroadcastRecord,
    BroadcastState,
    Counters,
    Life,
)
from woodpecker.streaming.core.splits.layout import ancestry
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.checked_blocks import read_blocks
from woodpecker.streaming.node.archive.copying import entry_of
from woodpecker.streaming.node.archive.resolving import SliceBytes
from woodpecker.streaming.node.read.log_batch import pieces_of
from woodpecker.tools.repair.report import Findings
from woodpecker.tools.repair.service_survey import LOGS_AT_ONCE, Survey, fold_of

RECORDS_AT_ONCE = 64


class BroadcastRecovery:
    """Repairs the broadcasts once. Run it before the counters are raised, so that it can be repeated."""

    def __init__(self, env: Environment, records: StreamRecords, survey: Survey) -> None:
        self._env = env
        self._records = records
        self._survey = survey
        self._channels = {
            name: record
            for name, record in (survey.before | survey.channels).items()
            if record.state is not Life.DELETED
        }
        self._by_vcid = {record.vcid: record for record in self._channels.values()}
        self._floor = max((log.broadcast_floor for log in survey.logs.values()), default=0)
        self._copies: dict[int, BroadcastCopy] = {}
        self._seen = defaultdict[int, dict[int, tuple[Sighting, tuple[int, ...]]]](dict)
        self._has_removals = False

    async def run(self, *, accept_loss: bool) -> Findings:
        """Store the records, and report the keys that are lost. Raises: Unavailable."""
        counters = (await self._records.load(codec.COUNTERS)).record or Counters()
        unrecorded = {number for number in counters.unfinished if not await self._settle(number)}
        logs = self._survey.logs
        later = range(
            counters.next_broadcast, max((log.next_broadcast for log in logs.values()), default=0)
        )
        if not (unrecorded or later):
            return Findings()
        first = min(unrecorded, default=later.start)
        # A restored channel may have the broadcasts of another service, whose ids must not win.
        for is_last in (False, True):
            names = [
                n for n in logs if logs[n].next_broadcast > first and is_restored(n) == is_last
            ]
            search = partial(self._search, lambda number: number in later or number in unrecorded)
            await in_pool(search, names, LOGS_AT_ONCE)
        findings = Findings(changes=await self._store())
        lost = len(unrecorded) + len(later) - len(self._copies)
        if lost and self._has_removals:
            text = (
                f"the keys of up to {counted(lost, 'broadcast')} whose messages were trimmed or "
                "have expired. Do not repeat those, because they would be sent again"
            )
            if accept_loss:
                findings.unknown.append(text)
            else:
                findings.problems.append(f"the service resumes, but has lost {text}")
        return findings

    async def _settle(self, number: int) -> bool:
        """Return whether an unfinished broadcast has a record, and finish it if the logs have."""
        key = codec.broadcast(number)
        if (record := (await self._records.load(key)).record) is None:
            return False
        # The logs would refuse it for ever, and all later barriers would wait for it [C25].
        if number < self._floor:
            await self._records.change(key, lambda _: without_missing(record, rules.POSITION_LOST))
        return True

    # --- searching ---

    async def _search(self, is_wanted: Callable[[int], bool], name: str) -> None:
        fold = await fold_of(self._env, self._survey, name)
        self._has_removals |= any(offsets.start for offsets in fold.offsets.values())
        for (number, vcid), at in fold.broadcasts.items():
            if is_wanted(number) and vcid in self._by_vcid:
                self._seen[number].setdefault(vcid, (Sighting(vcid, at.seq, at.tick), ()))
        async for vcid, entry in self._entries(name, fold):
            properties = tuple(entry.properties[0]) if entry.properties else ()
            origin = origin_in(properties, entry.offset)
            if origin is None or not is_wanted(origin.id) or vcid not in self._by_vcid:
                continue
            copy = BroadcastCopy(id=origin.id, key=origin.key or "", partitions=origin.partitions)
            kind = entry.types[0] if entry.types else ""
            copy = replace(copy, type=kind, remember_s=remember_s_in(properties))
            if origin.id >= self._floor:
                payload = bytes(entry.payloads[0])
                copy = replace(copy, payload=payload, properties=properties[1:])
            if self._copies.setdefault(origin.id, copy).key == copy.key:
                seen = Sighting(vcid, entry.seq, entry.tick, entry.term)
                self._seen[origin.id][vcid] = seen, origin.partitions

    async def _entries(self, name: str, fold: Fold) -> AsyncIterator[tuple[int, Entry]]:
        """Yield what may be a broadcast, also if it is trimmed but still stored."""
        splits = ancestry(self._survey.layout, name)
        ends = {name: fold.next_seq} | {split.cession.parent: split.seq for split in splits}
        for pchannel in sorted(ends.keys() & self._survey.manifests):
            async for found in self._in_log(self._log(pchannel), ends[pchannel]):
                yield found
        for vcid, archive in fold.archives.items():
            for slice_ in archive.slices:
                try:
                    async for entry in self._in_slice(name, fold, slice_):
                        yield vcid, entry
                except Corrupt, NotFound:
                    self._has_removals = True

    def _log(self, pchannel: str) -> Log:
        if (manifest := self._survey.manifests.get(pchannel)) is None:
            raise NotFound(f"the log of {pchannel} is lost")
        return Log(self._env, manifest.name, manifest.log_id)

    async def _in_log(self, log: Log, end: int) -> AsyncIterator[tuple[int, Entry]]:
        if (begin := await log.earliest()) >= end:
            return
        try:
            async with aclosing(written_batches(log, begin, end)) as batches:
                async for batch in batches:
                    for piece in pieces_of(batch, log.name):
                        column = piece.meta.column
                        if isinstance(column.body, Broadcast) and (
                            entry := entry_of(piece, column.offset)
                        ):
                            yield column.vcid, entry
        except Corrupt, OutOfRange:
            self._has_removals = True

    async def _in_slice(self, name: str, fold: Fold, slice_: Slice) -> AsyncIterator[Entry]:
        table = fold.archive_objects
        where = name_of(table[slice_.token])
        read = SliceBytes(
            slice_, table, lambda obj: self._log(obj.stored_in or name).objects, where
        ).read
        async for block, data in read_blocks(read, slice_, where):
            for entry in decode_block(data, block):
                if entry.kind == PLAIN and entry.span == entry.messages == 1:
                    yield entry

    # --- storing ---

    async def _store(self) -> list[str]:
        by_key: dict[str, BroadcastRecord] = {}
        pending: dict[int, BroadcastRecord] = {}
        for number, copy in sorted(self._copies.items()):
            record = rules.rebuilt(
                copy,
                self._seen[number].values(),
                self._channels,
                self._by_vcid,
                may_be_unfinished=number >= self._floor,
            )
            if copy.key and not self._has_expired(copy):
                earlier = by_key.get(copy.key) or await self._recovered_before(copy.key)
                record = by_key[copy.key] = rules.with_earlier(record, earlier or record)
            if record.state is BroadcastState.PENDING:
                pending[number] = record

        async def put[R](key: codec.Key[R], record: R) -> None:
            await self._records.change(key, lambda _: record)

        async def put_key(shown: str) -> None:
            key = codec.BROADCAST_KEYS.key(rules.key_for(shown))
            await put(key, BroadcastKey(id=by_key[shown].id))

        def with_pending(found: Counters | None) -> Counters:
            counters = found or Counters()
            return replace(counters, unfinished=tuple(sorted({*counters.unfinished, *handed})))

        wanted = pending | {record.id: record for record in by_key.values()}
        # The coordinator takes the listed ids over, and then also notes when their keys expire.
        handed = [n for n, record in wanted.items() if n in pending or remembered_s(record)]
        await in_pool(lambda n: put(codec.broadcast(n), wanted[n]), list(wanted), RECORDS_AT_ONCE)
        await in_pool(put_key, list(by_key), RECORDS_AT_ONCE)
        if handed:
            await self._records.change(codec.COUNTERS, with_pending)
        changes = [f"barrier {number} is sent to the partitions that lack it" for number in pending]
        if by_key:
            changes.append(
                f"repeats of {counted(len(by_key), 'broadcast key')} are recognized again"
            )
        return changes

    def _has_expired(self, copy: BroadcastCopy) -> bool:
        last_us = max(seen.tick for seen, _ in self._seen[copy.id].values())
        return 0 < copy.remember_s * 1_000_000 < self._env.runtime.now_us() - last_us

    async def _recovered_before(self, shown: str) -> BroadcastRecord | None:
        found = (await self._records.load(codec.BROADCAST_KEYS.key(rules.key_for(shown)))).record
        return (
            None if found is None else (await self._records.load(codec.broadcast(found.id))).record
        )
