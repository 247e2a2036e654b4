"""Chooses where a backup without a cut ends the log of each pchannel, before it copies any.

``streaming/core/backup/ends.py`` has the rules. This only reads, so no server takes part or waits.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import ExportExtent, take_snapshot
from woodpecker.log.handle import Log
from woodpecker.log.read.reader_start import acknowledged_tail
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.backup.ends import Step, extended, stage_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord
from woodpecker.streaming.core.tables.transactional_ids import TransactionalIdTable
from woodpecker.streaming.core.txn.records import IdRecord
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read.log_batch import pieces_of
from woodpecker.streaming.node.upkeep.checkpoints import ReplayProgress, fold_rest, read_checkpoint

TAILS_AT_ONCE, SCANS_AT_ONCE = 64, 4
MOST_ROUNDS = 10

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyPlan:
    """What to copy of one log.

    Attributes:
        checkpoints: those that were listed before the snapshot was taken, newest first.
        snapshot: the log as it was before any log's end was chosen.
        end: the seq at which the copy ends.
    """

    checkpoints: tuple[CheckpointRef, ...]
    snapshot: ExportExtent
    end: int


async def plan_alone(env: Environment, log: Log) -> CopyPlan:
    """Plan a copy that ends at the log's present tail, regardless of other logs."""
    stored = await StreamRecords(env.catalog.store, env.runtime).load(CHECKPOINTS.key(log.log_id))
    checkpoints = (stored.record or CheckpointsRecord()).checkpoints
    snapshot = await take_snapshot(env, log.name, log.log_id)
    return CopyPlan(checkpoints=checkpoints, snapshot=snapshot, end=snapshot.tail)


async def plan_together(
    env: Environment, logs: Sequence[Log], first: Sequence[CopyPlan]
) -> dict[str, CopyPlan]:
    """Extend copies, by log name, so that they have each transaction whole or not at all [C220].

    Raises: Unavailable, and the errors of reading a log.
    """
    scans = [_Scan(log, plan, env.runtime) for log, plan in zip(logs, first, strict=True)]
    ends = await _choose_ends(env, scans)
    return {
        log.name: replace(plan, end=ends[log.name]) for log, plan in zip(logs, first, strict=True)
    }


async def _choose_ends(env: Environment, scans: Sequence[_Scan]) -> dict[str, int]:
    async def read_tails() -> dict[str, int]:
        await in_pool(lambda scan: scan.find_tail(env), scans, TAILS_AT_ONCE)
        return {scan.log.name: scan.tail for scan in scans}

    ends = await read_tails()
    for _ in range(MOST_ROUNDS):
        if len(scans) == 1 or await read_tails() == ends:
            return ends
        await in_pool(_Scan.read_to_tail, scans, SCANS_AT_ONCE)
        before, ends = ends, extended(ends, [step for scan in scans for step in scan.steps])
        if ends == before:
            return ends
    raise Unavailable(
        "the backup found no point at which all Kafka transactions are whole, because producers "
        "keep committing before their writes are answered. Back up again, or pause those producers"
    )


class _Scan:
    """Collects the steps of transactions in one log, from its snapshot on."""

    def __init__(self, log: Log, first: CopyPlan, runtime: Runtime) -> None:
        self.log = log
        self.tail = self._next_seq = first.end
        self.steps: list[Step] = []
        self._first = first
        self._runtime = runtime
        self._rows: TransactionalIdTable | None = None

    async def find_tail(self, env: Environment) -> None:
        self.tail = max(self.tail, await acknowledged_tail(env, self.log.name, self.log.log_id))

    async def read_to_tail(self) -> None:
        name = self.log.name
        if self._next_seq == self.tail:
            return
        async with self.log.read_batches(self._next_seq, self.tail) as batches:
            async for batch in batches:
                for piece in pieces_of(batch, name):
                    meta, body = piece.meta, piece.meta.column.body
                    if isinstance(body, IdRecord):
                        (await self._load_rows()).apply(body, meta.seq, meta.tick)
                    if found := stage_of(body, self._rows or {}):
                        self.steps.append(Step(name, batch.end_seq, *found))
                self._next_seq = batch.end_seq

    async def _load_rows(self) -> TransactionalIdTable:
        """Fold the log on first use, because a coordinator's records name only the id."""
        if self._rows is None:
            first = self._first
            fold = await fold_at(self.log, first.end, first.checkpoints, self._runtime)
            if fold is None:
                raise overtaken(self.log.name, "contains no usable checkpoint")
            self._rows = fold.transactional_ids
        return self._rows


async def fold_at(
    log: Log, end: int, checkpoints: Sequence[CheckpointRef], runtime: Runtime
) -> Fold | None:
    """Return the fold at the seq ``end``, or None if the log no longer yields it."""
    within: list[CheckpointRef | None] = [ref for ref in checkpoints if ref.seq <= end]
    for ref in within or [None]:
        try:
            fold = Fold() if ref is None else await read_checkpoint(log, ref, runtime)
            await fold_rest(log, fold, end, ReplayProgress())
        except (Corrupt, NotFound) as error:
            # Without a hold, the log or the checkpoint may be gone by now.
            _log.warning("the copy of log %s cannot be checked: %s", log.name, error)
        else:
            return fold
    return None


def overtaken(log: str, fault: str) -> Unavailable:
    """Return the error for a copy that needs something which has been deleted meanwhile."""
    return Unavailable(
        f"the copy of log {log!r} {fault}. A backup can keep the data it "
        "needs from being deleted only if it may write to the store and every member is upgraded. Check both and "
        "back up again, or back up when there are fewer writes"
    )
