"""The sessions of idempotent Kafka producers."""

from __future__ import annotations

from woodpecker.streaming.core.batch_meta import BatchMeta, Records, TableLimits
from woodpecker.streaming.core.offsets import KafkaSession, session_after
from woodpecker.streaming.core.tables.base import PerChannelTable
from woodpecker.streaming.core.tables.participants import OpenTxnTable

# Recent sessions are never evicted, because their producers may still retry. They may fill the
# table to this multiple of its limit. Only admission reads this number. The fold of every version
# accepts any number of recent sessions, so it can change without changing a fold [C10].
OVERFLOW = 4


class KafkaProducerTable(PerChannelTable[int, KafkaSession]):
    """Holds the sessions by (vcid, producer id), longest idle first.

    An evicted session leaves no trace, so its producer may continue at any sequence number. A
    session with an open transaction is never evicted.
    """

    def add_batch(
        self, meta: BatchMeta, records: Records, limits: TableLimits, open_txns: OpenTxnTable
    ) -> None:
        """Record the batch of an idempotent producer in its session."""
        key = meta.column.vcid, records.producer
        session = self.pop(key, None)
        if session is None:
            self._make_room(meta.tick, limits, open_txns)
            self.put(key, session_after(None, meta, records))
        else:
            self[key] = session_after(session, meta, records)

    def has_room(self, tick: int, limits: TableLimits) -> bool:
        """Return whether a batch at ``tick`` may start a new session."""
        if len(self) < OVERFLOW * limits.sessions:
            return True
        return next(iter(self.values())).last_tick < tick - limits.session_young_us

    def _make_room(self, tick: int, limits: TableLimits, open_txns: OpenTxnTable) -> None:
        """Evict the expired sessions, and the longest idle ones while the table is full."""
        # Collect first: a new iterator for each eviction would step over all the deleted rows.
        evicted: list[tuple[int, int]] = []
        for key, idlest in self.items():
            age_us = tick - idlest.last_tick
            is_full = len(self) - len(evicted) >= limits.sessions
            must_yield = is_full and age_us > limits.session_young_us
            if age_us <= limits.session_forget_us and not must_yield:
                break
            if open_txns.of(*key) is None:
                evicted.append(key)
        for key in evicted:
            self.remove(key)
