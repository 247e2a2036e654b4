"""The moves and invariants of the archive's model, over the real fold and the pure rules.

There is one channel. The owner's records are durable at once, but a lost buffer takes away all that
is not sealed, which covers records that were only sequenced. Each object holds one slice.
"""

from collections.abc import Iterator
from typing import Any

from msgspec import structs
from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.archive import stories
from tests.kit.stream_model.archive.state import (
    RULES,
    Backup,
    Leader,
    Reader,
    Rules,
    Setup,
    State,
    Work,
)
from tests.kit.stream_model.archive.stories import VCID, Message
from tests.kit.stream_model.logs import EMPTY, Logs

from woodpecker.streaming.core.archive import compaction, freeing, retention
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.expiry import Expiry, cut_of
from woodpecker.streaming.core.archive.records import (
    DEFAULT_POLICY,
    ArchiveObject,
    Extension,
    Replacement,
)
from woodpecker.streaming.core.backup.restoring import can_open, missing_objects
from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Create, Cut, Term, TxnRecords
from woodpecker.streaming.core.features import ARCHIVE
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.isolation import Visibility
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord
from woodpecker.streaming.core.write.admission import meta_of

FOREVER = 1 << 40
LAST_MS = 2  # the clock moves once, by the time for which tombstones are kept
UNDATED = -1  # a slice with new tombstones gets its time when it is recorded
Moves = Iterator[tuple[Any, State]]


class ArchiveModel(Model[State]):
    """A world of ``setup`` under ``rules``."""

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self.setup = setup
        self.rules = rules
        self._story = stories.STORIES[setup.story]
        self._logs = Logs()
        self._judged: dict[tuple[int, int], str | None] = {}

    def starts(self) -> list[State]:
        log = self._add(self._term(EMPTY, 1), Create(name="ch"))
        return [State(leaders=(Leader(1, log, self._logs.end(log)),))]

    def _add(self, log: int, body: Body, term: int = 0) -> int:
        fold = self._logs.fold(log)
        meta = meta_of(fold, body, tick=fold.next_seq + 1, limit=FOREVER, term=term, vcid=VCID)
        return self._logs.add(log, meta)

    def _term(self, log: int, term: int) -> int:
        return self._add(log, Term(incarnation="i", features=ARCHIVE), term)

    # ------------------------------------------------------------------------------- invariants

    def fault(self, state: State) -> str | None:
        log = state.leaders[-1].log
        fold = self._logs.fold(log)
        if missing_objects(fold, set(map(archive.name_of, state.objects))):
            return "the fold lists an object that does not exist"
        seqs = [ref.seq for ref in state.record.refs]
        if not can_open(seqs, earliest=state.trimmed, tail=fold.next_seq):
            return "S9: no checkpoint lies within the log"
        if (log, state.trimmed) not in self._judged:
            self._judged[log, state.trimmed] = self._misread(log, state.trimmed)
        return self._judged[log, state.trimmed]

    def _misread(self, log: int, trimmed: int) -> str | None:
        """Check that a consumer who begins at the start gets all that the channel retains."""
        fold, batches = self._logs.fold(log), self._logs.batches(log)
        kept, start = fold.archives.of(VCID), fold.offsets[VCID].start
        read_from = max(archive.log_low(fold, VCID), trimmed)
        got = stories.messages_in(kept.slices, batches) + [
            stories.message_of(meta)
            for meta in stories.deliveries(batches, read_from, kept.end_seq)
            if self._visibility(fold, meta) is Visibility.COMMITTED
        ]
        got = [one for one in got if one.offset >= start]
        wanted = [one for one in stories.committed(batches) if one.offset >= start]
        if self.setup.compacts:
            is_same = _value_after(got) == _value_after(wanted)
        else:
            is_same = got == wanted
        return None if is_same else f"S1: a consumer gets {got}, and the channel retains {wanted}"

    def _visibility(self, fold: Fold, meta: BatchMeta) -> Visibility:
        body = meta.column.body
        if not isinstance(body, TxnRecords):
            return Visibility.COMMITTED
        return self.rules.visibility(
            meta.seq,
            passed=fold.passed(VCID),
            is_open=fold.open_txns.of(VCID, body.producer) is not None,
            is_aborted=(VCID, body.producer, body.number) in fold.aborted_txns,
        )

    # ------------------------------------------------------------------------------------ moves

    def moves(self, state: State) -> Moves:
        yield from self._owner(state)
        for number, leader in enumerate(state.leaders):
            for move, changed in self._archiving(state, leader):
                leaders = (*state.leaders[:number], changed, *state.leaders[number + 1 :])
                after = state._replace(leaders=leaders)
                if changed.work is not None and leader.work is None:
                    objects = state.objects | {changed.work.stored}
                    after = after._replace(objects=objects, written=state.written + 1)
                yield f"leader {leader.term} {move}", after
            yield from self._freeing(state, leader)
        if self.setup.has_reader:
            yield from self._reader(state)
        if self.setup.has_backup:
            yield from self._backup(state)

    def _owner(self, state: State) -> Moves:
        *others, owner = state.leaders
        end = self._logs.end(owner.log)
        told = sum(meta.column.body in self._story for meta in self._logs.batches(owner.log))
        if told < len(self._story):
            wrote = owner._replace(log=self._add(owner.log, self._story[told]))
            yield "a producer writes", state._replace(leaders=(*others, wrote))
        if owner.safe < end and (self.setup.deletes or self.setup.checkpoints):
            yield "the log is sealed", state._replace(leaders=(*others, owner._replace(safe=end)))
        refs = state.record.refs
        if state.checkpoints < self.setup.checkpoints and not (refs and refs[0].seq >= end):
            yield f"a checkpoint at {end}", self._checkpoint(state, owner)
        if len(others) < self.setup.takeovers:
            yield "a new leader takes over", self._taken_over(state, owner.log)
            if self.setup.loses_buffer and owner.safe < end:
                yield (
                    "the buffer is lost",
                    self._taken_over(state, self._logs.cut(owner.log, owner.safe)),
                )
        if self.setup.compacts and state.now_ms < LAST_MS and state.reader.seq == 0:
            # A consumer may rely on tombstones only if it reads everything within this time.
            yield "delete.retention.ms passes", state._replace(now_ms=LAST_MS)

    def _checkpoint(self, state: State, owner: Leader) -> State:
        fold, kept = self._logs.fold(owner.log), state.record.refs
        ref = CheckpointRef(
            seq=fold.next_seq, low=fold.low, object="", digest="", size=0, term=0,
            copied=archive.needed_from(fold),
        )  # fmt: skip
        newest = (ref, *kept[:1])
        reserve = freeing.reserve_checkpoints(newest, kept[1:], owner.safe)
        record = CheckpointsRecord(checkpoints=newest, reserve=reserve)
        return state._replace(record=record, checkpoints=state.checkpoints + 1)

    def _taken_over(self, state: State, log: int) -> State:
        owner, end = state.leaders[-1], self._logs.end(log)
        new = Leader(owner.term + 1, self._term(log, owner.term + 1), owner.safe)
        refs = tuple(ref for ref in state.record.refs if ref.seq <= end)
        record = CheckpointsRecord(checkpoints=refs[:2], reserve=refs[2:])
        return state._replace(leaders=(*state.leaders, new), record=record)

    # ---------------------------------------------------------------- rounds and replacements

    def _archiving(self, state: State, leader: Leader) -> Iterator[tuple[str, Leader]]:
        fold = self._logs.fold(leader.log)
        first = fold.archives.of(VCID).slices[:1]
        if self.setup.expires and first:
            cut = cut_of(fold, VCID, Expiry(seq=first[0].end_seq))
            assert cut is not None
            yield "raises the start", leader._replace(log=self._add(leader.log, cut))
        if leader.work is not None:
            yield (
                "records its work",
                leader._replace(log=self._recorded(leader, state.now_ms), work=None),
            )
        elif state.written < self.setup.objects:
            stored = ArchiveObject(state.written + 1, leader.term, 0, 1)
            for move, work in (
                *self._rounds(state, leader, stored),
                *self._rewrites(state, leader, stored),
            ):
                yield move, leader._replace(work=work)

    def _rounds(
        self, state: State, leader: Leader, stored: ArchiveObject
    ) -> Iterator[tuple[str, Work]]:
        fold, batches = self._logs.fold(leader.log), self._logs.batches(leader.log)
        before = fold.archives.of(VCID)
        end = stories.stable_seq(fold) if self.rules.stops_at_open else fold.next_seq
        low = fold.uncopied.get(VCID, end)
        if max(low, before.end_seq) >= end or low < state.trimmed:
            return
        messages = [
            stories.message_of(meta)
            for meta in stories.deliveries(batches[:end], low, before.end_seq)
            if self._visibility(fold, meta) in (Visibility.COMMITTED, Visibility.OPEN)
        ]
        offset = max(meta.column.offset for meta in batches[:end]) + 1
        low = batches[end].column.low if end < len(batches) else fold.low
        bounds = VCID, before.end_seq, end, offset, low if self.rules.records_low else end
        slices = (stories.slice_of(stored.token, messages),) if messages else ()
        yield "copies", Work(Extension(*bounds, slices), stored)
        if self.setup.expires and messages:
            cut = Cut(before=end, offset=offset) if self.rules.raises_start else None
            yield "skips expired messages", Work(Extension(*bounds), stored, cut)

    def _rewrites(
        self, state: State, leader: Leader, stored: ArchiveObject
    ) -> Iterator[tuple[str, Work]]:
        """Merge all slices into one, and compact them if the world says so."""
        before = self._logs.fold(leader.log).archives.of(VCID)
        if not before.slices:
            return
        messages = stories.messages_in(before.slices, self._logs.batches(leader.log))
        clean_offset, since_ms = 0, max(one.tombstones_us for one in before.slices)
        if self.setup.compacts:
            newest = messages[-1]
            messages = [
                m for m in messages if not compaction.is_superseded(m.offset, newest.offset)
            ]
            has_expired = compaction.tombstones_expired(
                since_ms, now_ms=state.now_ms, delete_retention_ms=LAST_MS - 1
            )
            if newest.is_tombstone and self.rules.may_drop_tombstone(
                newest.offset, clean_to=before.clean_offset, has_expired=has_expired,
                follows_unreadable=False,
            ):  # fmt: skip
                messages.pop()
            elif newest.is_tombstone and newest.offset >= before.clean_offset:
                since_ms = UNDATED if self.rules.dates_when_recording else state.now_ms
            clean_offset = newest.offset + 1
        slices = (stories.slice_of(stored.token, messages, since_ms),) if messages else ()
        old = tuple(one.location for one in before.slices)
        yield "rewrites the slices", Work(Replacement(VCID, old, slices, clean_offset), stored)

    def _recorded(self, leader: Leader, now_ms: int) -> int:
        assert leader.work is not None
        change, stored, cut = leader.work
        log = leader.log if cut is None else self._add(leader.log, cut)
        if isinstance(change, Extension):
            is_admitted = archive.may_extend(self._logs.fold(log), change)
        else:
            if change.slices and change.slices[0].tombstones_us == UNDATED:
                dated = structs.replace(change.slices[0], tombstones_us=now_ms)
                change = structs.replace(change, slices=(dated,))
            is_admitted = archive.may_replace(self._logs.fold(log), change, DEFAULT_POLICY)
        (record,) = archive.records_of([change], {stored.token: stored})
        return self._add(log, record) if is_admitted else log

    # -------------------------------------------------------------------------------- freeing

    def _freeing(self, state: State, leader: Leader) -> Moves:
        if state.backup is not None and state.backup.is_held and self.rules.respects_hold:
            return
        fold = self._logs.fold(leader.log)
        safe = self.rules.safe(leader, state, fold.next_seq)
        point = freeing.archive_trim_point(state.record, safe)
        if self.setup.trims_in_place:
            # Retention goes on beside a partial archive.
            low = min(self.rules.start_floor(fold), freeing.safe_low(state.record, safe))
            point = max(
                point, retention.trim_point(state.record, cursor_lows=(), retention_low=low)
            )
        if point > state.trimmed:
            yield f"leader {leader.term} trims to {point}", state._replace(trimmed=point)
        if not self.setup.deletes or not freeing.may_delete(fold.next_seq, safe):
            return
        pending = leader.work.stored if leader.work and self.rules.spares_pending else None
        for stored in sorted(state.objects, key=archive.name_of):
            is_unused = stored.token not in fold.archive_objects and stored != pending
            if is_unused and self.rules.may_sweep(stored.leader_tick, leader.term):
                after = state._replace(objects=state.objects - {stored})
                yield f"leader {leader.term} deletes object {stored.token}", after

    # ------------------------------------------------------------------- the reader and the backup

    def _reader(self, state: State) -> Moves:
        log, reader = state.leaders[-1].log, state.reader
        fold, batches = self._logs.fold(log), self._logs.batches(log)
        kept = fold.archives.of(VCID)
        if reader.held:
            meta = batches[reader.seq]
            visibility = self._visibility(fold, meta)
            after = reader._replace(held=False)
            if visibility is Visibility.COMMITTED:
                after = self._got(stories.message_of(meta), batches)
            elif visibility is Visibility.ABORTED:
                after = after._replace(seq=meta.end)
        elif reader.seq < kept.end_seq:
            later = [m for m in stories.messages_in(kept.slices, batches) if m.seq >= reader.seq]
            after = self._got(later[0], batches) if later else reader._replace(seq=kept.end_seq)
        else:
            read_from = max(archive.log_low(fold, VCID), state.trimmed)
            found = next(stories.deliveries(batches, read_from, reader.seq), None)
            if found is None:
                self._check_end(reader, batches)
                return
            after = reader._replace(seq=found.seq, held=True)
        yield "the reader goes on", state._replace(reader=after)

    def _got(self, message: Message, batches: list[BatchMeta]) -> Reader:
        if message not in stories.committed(batches):
            raise Broken("S5: the reader gets a message of an aborted transaction")
        return Reader(seq=message.seq + 1, last=message)

    def _check_end(self, reader: Reader, batches: list[BatchMeta]) -> None:
        got = [] if reader.last is None else [reader.last]
        if _value_after(got) != _value_after(stories.committed(batches)):
            raise Broken("the reader has read everything, and does not have the key's newest state")

    def _backup(self, state: State) -> Moves:
        backup = state.backup
        if backup is None:
            yield "a backup holds the log", state._replace(backup=Backup())
            return
        if backup.is_done:
            return
        if backup.is_held and self.setup.loses_hold:
            yield "the hold expires", state._replace(backup=backup._replace(is_held=False))
        if backup.log < 0:
            copied = backup._replace(log=state.leaders[-1].log)
            yield "the backup copies the log", state._replace(backup=copied)
            return
        missing = missing_objects(
            self._logs.fold(backup.log), set(map(archive.name_of, state.objects))
        )
        if missing and backup.is_held:
            raise Broken("a backup fails although it held the log")
        if missing and not self.rules.checks_backup:
            raise Broken("a backup succeeds without an object that its fold lists")
        yield "the backup ends", state._replace(backup=Backup(is_held=False, is_done=True))


def _value_after(messages: list[Message]) -> int | None:
    """Return the offset of the key's value after these messages, or None if it has none."""
    return None if not messages or messages[-1].is_tombstone else messages[-1].offset
