"""Checks the records of every produced batch before it is written [C1060].

An ordinary batch passes a quick check that builds nothing. Any other is parsed in steps, and so is
each batch of a topic whose settings concern the keys or times of records.
"""

from collections.abc import Iterable, Sequence
from math import inf

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt
from woodpecker.kafka.api.refusals import batch_error_of
from woodpecker.kafka.batches import BatchRules
from woodpecker.kafka.topics.topic_settings import BEFORE_MS
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.kafka_records import (
    BadBatch,
    BatchHead,
    Defect,
    OpenBatch,
    RecordColumns,
    check_records,
    refusal_of,
)
from woodpecker.streaming.core.queues.dead_letters import NAMED_MAX_COUNT, named_channels

NO_TIME = -1
# A response names at most this many records of a batch, which may have millions.
RECORD_ERRORS_MAX_COUNT = 10_000
# Less work than this is part of what any request costs.
FREE_WORK = 16
NEEDS_KEY = "this topic is compacted, so every record needs a key"


class FaultyRecords(KafkaRefusal):
    """Refuses a batch, and names the records that are to blame."""

    def __init__(self, reason: Error, message: str, indexes: Sequence[int]) -> None:
        super().__init__(reason, message)
        self.indexes = indexes


class Inspector:
    """Checks the records of one connection's batches, a bounded amount in each turn."""

    def __init__(self, runtime: Runtime, scheduler: Scheduler | None = None) -> None:
        self._runtime = runtime
        self._work = WorkBudget(scheduler)
        self._naming = WorkBudget(work=3 * RECORD_ERRORS_MAX_COUNT)

    def is_sound(self, data: bytes, head: BatchHead) -> bool:
        """Return True if the records pass the quick check, and this turn has room for that."""
        if self._work.is_spent:
            return False
        is_sound, work = check_records(data, head)
        if work > FREE_WORK:
            self._work.charge(work)
        return is_sound

    async def inspect(self, rules: BatchRules, data: bytes, head: BatchHead) -> set[bytes]:
        """Check a batch, and return the channels whose dead letters its records claim to be.

        Raises: BadBatch. FaultyRecords: a setting of the topic forbids it.
        """
        letters_of = set[bytes]()
        await self._work.spend(0)
        if not rules.concern_records and self.is_sound(data, head):
            return letters_of
        batch, now_ms = OpenBatch(data), self._runtime.now_us() // 1000
        has_age_limit = rules.before_max_ms is not None and not rules.has_append_time
        keyless: list[int] = []
        mistimed: list[int] = []
        try:
            for part in batch.scan():
                if rules.needs_keys and len(keyless) < RECORD_ERRORS_MAX_COUNT:
                    keyless += _without_key(part)
                if has_age_limit and len(mistimed) < RECORD_ERRORS_MAX_COUNT:
                    mistimed += _with_bad_time(part, rules, now_ms)
                if len(letters_of) <= NAMED_MAX_COUNT:
                    letters_of |= named_channels(part.headers.values())
                await self._work.spend(part.work)
            if flaw := batch.wrong_order or batch.flaw:
                raise Corrupt(flaw)
        except Corrupt as error:
            raise refusal_of(error) from None
        if keyless:
            reason = batch_error_of(BadBatch(Defect.INVALID, NEEDS_KEY))
            raise FaultyRecords(reason, NEEDS_KEY, keyless)
        if mistimed:
            text = (
                f"a record is older than the topic's {BEFORE_MS} of {rules.before_max_ms} allows, "
                f"or more than {rules.after_max_ms} ms ahead"
            )
            raise FaultyRecords(Error.INVALID_TIMESTAMP, text, mistimed)
        return letters_of

    def records_with_bad_times(self, rules: BatchRules, data: bytes) -> list[int]:
        """Name the records for whose times the log has refused a batch, if that is quickly done."""
        found: list[int] = []
        if self._naming.is_spent:
            return []
        try:
            for part in OpenBatch(data).scan():
                self._naming.charge(part.work)
                if self._naming.is_spent:
                    return []
                found += _with_bad_time(part, rules, self._runtime.now_us() // 1000)
        except Corrupt:
            return []
        return found


def _without_key(part: RecordColumns) -> Iterable[int]:
    if None not in part.keys:
        return ()
    return [index for index, key in zip(part.indexes, part.keys, strict=True) if key is None]


def _with_bad_time(part: RecordColumns, rules: BatchRules, now_ms: int) -> Iterable[int]:
    oldest_ms = -inf if rules.before_max_ms is None else now_ms - rules.before_max_ms
    return [
        index
        for index, time_ms in zip(part.indexes, part.times_ms, strict=True)
        if NO_TIME != time_ms < oldest_ms or time_ms > now_ms + rules.after_max_ms
    ]
