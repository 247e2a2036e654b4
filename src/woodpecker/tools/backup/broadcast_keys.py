"""Gives a service the keys of a restored channel's broadcasts, so that it recognizes a repeat.

A record keeps its targets and results, and gets only a new id. The coordinator then treats the
restored channel as it would in the original service [C890].
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.channels import broadcasts as rules
from woodpecker.streaming.core.channels.recovered_broadcasts import PREFIX, key_for
from woodpecker.streaming.core.records import (
    BroadcastExpiry,
    BroadcastKey,
    BroadcastRecord,
    BroadcastState,
    Counters,
    VchannelRecord,
)
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.backup.extracting import BackedUpService
from woodpecker.tools.backup.problems import Losses
from woodpecker.tools.backup.records import all_of

RECORDS_AT_ONCE = 64


class RestoredKeys:
    """The keys of one channel that a backup has and the service lacks. Its own keys stay as they are."""

    def __init__(self, records: StreamRecords, backup: BackedUpService) -> None:
        self._records = records
        self._values = backup.contents.records
        self._lacking: list[BroadcastRecord] = []
        self._due_s: dict[int, int] = {}  # by the id in the backup

    async def load(self, partitions: Sequence[VchannelRecord], losses: Losses, now_s: int) -> None:
        """Find the keys. Raises: InvalidRequest: one cannot be kept, and that is not accepted."""
        names = {partition.name for partition in partitions}
        noted = {
            number: expiry.due_s
            for expiry in all_of(self._values, codec.BROADCAST_EXPIRIES)
            for number in expiry.ids
        }
        latest: dict[str, BroadcastRecord] = {}
        for record in sorted(all_of(self._values, codec.BROADCASTS), key=lambda one: one.id):
            if rules.is_repeatable_in(record, names) and noted.get(record.id, now_s) >= now_s:
                latest[_key_of(record)] = record
                if remember_s := rules.remembered_s(record):
                    self._due_s[record.id] = noted.get(record.id, now_s + remember_s)

        async def is_lacking(key: str) -> bool:
            return (await self._records.load(codec.BROADCAST_KEYS.key(key))).record is None

        answers = await in_pool(is_lacking, list(latest), RECORDS_AT_ONCE)
        problems = []
        for record, lacks in zip(latest.values(), answers, strict=True):
            if lacks and (why := _obstacle(record)):
                shown = record.options.shown_key if record.options else record.key
                problems.append(InvalidRequest(f"broadcast {shown!r} {why}"))
            elif lacks:
                self._lacking.append(record)
        losses.note("this service would send a repeat of a broadcast again", problems)

    async def store(self) -> None:
        """Store them. Call it before the channel appears. Raises: Unavailable, OutcomeUnknown."""
        if not (count := len(self._lacking)):
            return

        def with_ids(found: Counters | None) -> Counters:
            counters = found or Counters()
            return replace(counters, next_broadcast=counters.next_broadcast + count)

        # After a lost reply, ids may be taken twice. The earlier ones then stay unused.
        end = (await self._records.change(codec.COUNTERS, with_ids)).record.next_broadcast
        numbered = list(enumerate(self._lacking, end - count))
        await in_pool(lambda pair: self._store(*pair), numbered, RECORDS_AT_ONCE)

    async def _store(self, number: int, record: BroadcastRecord) -> None:
        change = self._records.change
        await change(codec.broadcast(number), lambda _: replace(record, id=number))
        if due_s := self._due_s.get(record.id):
            expiry = BroadcastExpiry(due_s=due_s, ids=(number,))
            await change(codec.broadcast_expiry(expiry), partial(rules.with_expiry, expiry))
        key = codec.BROADCAST_KEYS.key(record.key)
        await change(key, lambda found: found or BroadcastKey(id=number))


def _key_of(record: BroadcastRecord) -> str:
    """Return the key under which it is stored. A repair may add a mark to the one in the record."""
    if record.key.startswith(PREFIX) and record.options is not None:
        return key_for(record.options.shown_key)
    return record.key


def _obstacle(record: BroadcastRecord) -> str:
    if record.state is not BroadcastState.DONE:
        return "was unfinished at the backup"
    # A coordinator looks for such keys only if it has found some when it started.
    return "has only a key that a repair rebuilt" if record.key.startswith(PREFIX) else ""
