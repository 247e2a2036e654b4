"""Reads the keys of Kafka's batches for the partitions that have conditional writes.

Without its keys, a batch would conflict with every condition [C1232], and could bring a key of
another partition [C1239]. The batches of all other partitions stay unopened.
"""

from collections.abc import Generator, Sequence

from msgspec import Struct

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt
from woodpecker.kafka.batches import Connection
from woodpecker.observability.names import Counter
from woodpecker.streaming.codec.kafka_records import OpenBatch
from woodpecker.streaming.core.batch_meta import Records, TxnRecords
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.tables.key_guards import KeyGuard
from woodpecker.streaming.core.write import key_guards
from woodpecker.streaming.core.write.recent_keys import LEAST_KEYS, RecentKeys
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.sequencer import WriteRecords, moved

# The retry of a batch that was sent away must come within this time, and gets the final refusal.
SEND_AWAY_MS = 10_000.0


class BatchKeys(Struct):
    """What a leader has read of one batch.

    Attributes:
        hashes: one for each record, or none if a record has no key or they are too many.
        count: the number of partitions by which its keys were checked, or 0.
        refusal: why the partition's guard keeps it out, if it does.
        since_ms: from when a reservation may have delayed it.
    """

    hashes: Sequence[int]
    count: int
    refusal: Refusal | None
    since_ms: float


class KeyReader:
    """Connects the batches of one leader to its guards, tables of keys and reservations."""

    def __init__(self, leader: PchannelLeader) -> None:
        self.work = WorkBudget(leader.context.scheduler)
        self._leader, self._sequenced, self._tables = leader, leader.sequenced, leader.key_tables
        self._guards, self._now_ms = leader.sequenced.key_guards, leader.runtime.monotonic_ms

    @property
    def is_needed(self) -> bool:
        """Whether any partition of the log has conditional writes."""
        return bool(self._tables.by_vcid or self._guards)

    def lacks(self, vcid: int, keys: BatchKeys | None) -> bool:
        """Return whether a batch must be read, for the first time or because of added partitions."""
        count = self._guards[vcid].count if vcid in self._guards else 0
        if keys is None:
            return count > 1 or vcid in self._tables.by_vcid
        return keys.count != count

    def reading(
        self, vcid: int, data: bytes, connection: Connection
    ) -> Generator[int, None, BatchKeys]:
        """Read a batch, and yield the work of each step."""
        guard, hashes, refusal = self._guards.get(vcid), list[int](), None
        try:
            batch = OpenBatch(data)
            is_known = batch.head.count <= LEAST_KEYS
            for part in batch.scan():
                stray = guard and key_guards.first_stray(part.keys, guard.number, guard.count)
                # The partition may have been deleted between two steps.
                if guard and stray and vcid in self._guards:
                    refusal = self._refusal(vcid, guard, stray, connection)
                    break
                if is_known := is_known and all(part.keys):
                    hashes += map(hash, part.keys)
                yield part.work + key_guards.work_of(part.keys)
        except Corrupt as error:
            is_known, refusal = False, Refusal(kind=ErrorCode.INVALID, message=str(error))
        count = guard.count if guard else 0
        return BatchKeys(hashes if is_known else (), count, refusal, self._now_ms())

    def _refusal(self, vcid: int, guard: KeyGuard, key: bytes, connection: Connection) -> Refusal:
        topic, has_grown = self._sequenced.topic_and_growth(vcid)
        refusal = key_guards.stray_refusal(topic, guard, key, key_guards.KAFKA_ADVICE)
        # Only this error makes a client fetch the metadata now, and not some minutes later.
        if has_grown and self._now_ms() >= connection.sent_away_ms + SEND_AWAY_MS:
            connection.sent_away_ms = self._now_ms()
            return moved(refusal.message)
        return refusal

    def delay_ms(self, vcid: int, keys: BatchKeys | None) -> float:
        """Return how long a batch waits for a reservation before it asks again, or 0 [C1264]."""
        if keys is None or keys.refusal is not None:
            return 0
        delay_ms = self._leader.reservations.delay_ms(
            vcid,
            "",
            keys.hashes,
            began_ms=keys.since_ms,
            since_ms=keys.since_ms,
            now_ms=self._now_ms(),
        )
        if delay_ms:
            self._leader.counts.add(Counter.STREAM_RESERVATIONS, result="delayed")
        return delay_ms

    def write(
        self, write: WriteRecords, records: Records, vcid: int, data: bytes, keys: BatchKeys
    ) -> int:
        """Sequence a batch, tell the partition's table its keys, and return its offset."""
        if vcid not in self._tables.by_vcid:
            return write(records, vcid, data)
        table, seq = self._tables.current(vcid), self._sequenced.next_seq
        offset, txn = write(records, vcid, data), None
        if isinstance(records, TxnRecords):
            txn = self._sequenced.open_transaction(vcid, records.producer)
        self._tables.tell(RecentKeys.note_records, table, seq, keys.hashes, txn.seq if txn else -1)
        return offset
