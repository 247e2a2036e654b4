"""A condition never holds wrongly, and a retry gets its first verdicts. Part "stream-conditions".

The leader is the real fold, table and rules [C1230 to C1236]. A state is the story that led to it.
After each story, every bookmark is tried with every key, and compared with a plain list of writes.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

from msgspec import structs
from tests.kit.model import cases
from tests.kit.model.checker import Model
from tests.kit.stream_model import key_guards

from woodpecker.streaming.codec import rows
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.backup.history import Fork, History
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables import producers
from woodpecker.streaming.core.txn.records import Marker
from woodpecker.streaming.core.write import admission
from woodpecker.streaming.core.write import conditions as rules
from woodpecker.streaming.core.write.condition_columns import ALL_KEYS, Conditions, Verdict
from woodpecker.streaming.core.write.recent_keys import RecentKeys, end_at
from woodpecker.streaming.settings import DEFAULTS

VCID, NEIGHBOUR, LEAST, LIMIT = 1, 2, 2, 1_000
A, B, C, EVERY = b"a", b"b", b"c", b""

Story = tuple[str, ...]
Place = tuple[int, int]
Patch = tuple[Any, str, Any]


class Write(NamedTuple):
    """What may have changed a key, or every key. ``is_exact`` is False if it may count for all."""

    place: Place
    key: bytes
    is_exact: bool = True


class Leader:
    """Writes batches as a Produce stream does, and keeps the plain facts beside them."""

    def __init__(self, digest: Callable[[bytes], int] = hash) -> None:
        self.fold, self.history, self.digest = Fold(), History(), digest
        self.table: RecentKeys | None = None
        self.log: list[tuple[kinds.BatchMeta, Sequence[bytes]]] = []
        self.writes: list[Write] = []
        self.terms: dict[int, int] = {}  # by seq, that of the leader that reported it
        self.cut = self.forgotten = self.kafka_began = -1
        self.txn_keys: list[bytes] = []
        self.is_txn_known = self.is_kafka_known = False
        self.kafka_keys: list[bytes] = []
        self.take_over()
        for vcid in (VCID, NEIGHBOUR):
            self.record(kinds.Create(name=f"c{vcid}"), vcid)

    def record(self, body: kinds.Body, vcid: int = VCID, term: int = 0) -> int:
        """Write a batch whose keys the table is not told, and return its seq."""
        fold = self.fold
        meta = admission.meta_of(
            fold, body, tick=fold.last_tick + 1, limit=LIMIT, vcid=vcid, term=term
        )
        self.apply(meta, ())
        return meta.seq

    def apply(self, meta: kinds.BatchMeta, keys: Sequence[bytes]) -> None:
        self.fold.apply(meta)
        self.log.append((meta, keys))
        self.terms |= dict.fromkeys(range(meta.seq + 1, meta.end + 1), self.fold.term)

    def take_over(self) -> None:
        """Continue from a checkpoint, without a table."""
        if self.log:
            self.fold = decode_checkpoint(encode_checkpoint(self.fold))
        self.table, self.is_txn_known, self.is_kafka_known = None, False, False
        self.record(kinds.Term(incarnation="i", features=LEVEL), 0, self.fold.term + 1)

    def current(self) -> RecentKeys:
        if self.table is None:
            self.table = rules.new_table(self.fold, VCID, LEAST, self.digest)
            self.forgotten = self.fold.next_seq - 1
        self.table.follow(rules.last_write(self.fold, VCID))
        return self.table

    def send(
        self, keys: Sequence[bytes], conditions: Conditions | None = None, **asked: Any
    ) -> producers.Result:
        """Judge and write a native batch, and return its result, which may be that of a repeat."""
        fold, producer = self.fold, asked.pop("producer", "plain")
        following = fold.sessions[producer].last_sequence + 1 if producer in fold.sessions else 0
        fields = {"sequence": following, "vcid": VCID, "count": len(keys), "grant_tick": 0, **asked}
        admit = admission.judge(
            fold, admission.Asked(producer=producer, epoch=0, **fields), tick=fold.last_tick + 1,
            pressure=admission.Pressure(), settings=DEFAULTS,
        )  # fmt: skip
        if isinstance(admit, admission.Repeat):
            return admit.result
        assert isinstance(admit, admission.Admit), admit
        if conditions is not None and (verdicts := self.verdicts(conditions, keys)):
            keys = [keys[at] for at in rules.kept_messages(conditions, verdicts, len(keys))]
            admit = rules.with_verdicts(admit, verdicts, count=len(keys), size_bytes=0, type_="")
        table = self.current() if self.table is not None and admit.vcid == VCID else None
        meta = admission.data_meta(fold, admit, tick=fold.last_tick + 1, limit=LIMIT)
        self.apply(meta, keys)
        if table is not None:
            table.note(meta, keys, fold.open)
        if admit.vcid == VCID and admit.data.number < 0:
            self.writes += [Write((meta.seq + at, 0), key) for at, key in enumerate(keys)]
        return fold.sessions[producer].results[-1]

    def verdicts(self, conditions: Conditions, keys: Sequence[bytes]) -> list[Verdict]:
        assert rules.malformed(conditions, len(keys), 0) is None
        assert rules.misplaced(self.fold, VCID, self.history, conditions) is None
        return rules.judge_calls(self.fold, VCID, self.history, self.current(), conditions, keys)

    # --- what others do ---

    def add_to_transaction(self, key: bytes) -> None:
        begin, session = not self.txn_keys, self.fold.sessions.get("txn")
        number = (-1 if session is None else session.last_number) + begin
        self.is_txn_known = self.table is not None and (begin or self.is_txn_known)
        self.txn_keys.append(key)
        self.is_txn_known &= len(self.txn_keys) <= LEAST
        self.send([key], producer="txn", number=number, begin=begin)

    def end_transaction(self, *, commit: bool) -> None:
        number = self.fold.sessions["txn"].last_number
        seq = self.send([], producer="txn", number=number, commit=commit, abort=not commit).seq
        keys, self.txn_keys = self.txn_keys, []
        if commit:
            self.writes += [Write((seq, at), key, self.is_txn_known) for at, key in enumerate(keys)]

    def kafka_batch(self, keys: Sequence[bytes], *, is_transactional: bool = False) -> None:
        fields: dict[str, Any] = {"count": len(keys), "size_bytes": 1, "newest_ms": 1}
        table = self.table and self.current()
        if is_transactional:
            self.is_kafka_known = bool(table) and (self.kafka_began < 0 or self.is_kafka_known)
            self.kafka_keys += keys
            self.is_kafka_known &= all(keys) and len(self.kafka_keys) <= LEAST
            seq = self.record(kinds.TxnRecords(number=1, transactional_id="t", **fields))
            self.kafka_began = seq if self.kafka_began < 0 else self.kafka_began
        else:
            seq = self.record(kinds.Records(**fields))
        if table is not None:
            hashes = [*map(self.digest, keys)] if all(keys) else []
            table.note_records(seq, hashes, self.kafka_began if is_transactional else -1)
        self.writes += [
            Write((seq, at), key if all(keys) else EVERY) for at, key in enumerate(keys)
        ]

    def kafka_marker(self, *, commit: bool) -> None:
        marker = Marker(producer=-1, number=1, is_commit=commit, first_seq=self.kafka_began)
        table = self.table and self.current()
        seq, keys, self.kafka_began, self.kafka_keys = self.record(marker), self.kafka_keys, -1, []
        if table is not None:
            table.note_marker(seq, marker)
        self.writes += [Write((seq, 0), key, self.is_kafka_known) for key in keys if commit]

    def barrier(self) -> None:
        seq = self.record(kinds.Broadcast(id=len(self.log), floor=0))
        self.writes.append(Write((seq, 0), EVERY))

    def grow(self) -> None:
        self.cut = self.record(kinds.Grow(count=len(self.log)))

    def restore(self) -> None:
        term, self.cut = self.fold.term, self.fold.next_seq
        self.history = History(
            (Fork(seq=self.cut, last_term=term, next_term=term + 1, offsets={}),)
        )
        self.take_over()

    def shrink(self) -> None:
        self.current().shrink()
        self.forgotten = self.fold.next_seq - 1
        self.is_txn_known = self.is_kafka_known = False


def conditions_at(leader: Leader, *places: Place, read: bytes | None = None) -> Conditions:
    """Return conditions for calls of one message each."""
    count, (seqs, indexes) = len(places), zip(*places, strict=True)
    return Conditions(
        firsts=range(count), counts=[1] * count, seqs=seqs, indexes=indexes,
        terms=[leader.terms[seq] for seq in seqs], vcids=[VCID] * count, created_ticks=[0] * count,
        read_counts=[0 if read is None else 1 if read else ALL_KEYS] * count,
        reads=[read] * count if read else (),
    )  # fmt: skip


@dataclass(frozen=True)
class _Move:
    act: Callable[[Leader], object]
    is_possible: Callable[[Leader], object] = bool


MOVES = {
    "a is written": _Move(lambda it: it.send([A])),
    "b is written": _Move(lambda it: it.send([B])),
    "b and c are written": _Move(lambda it: it.send([B, C])),
    "a message without a key precedes c": _Move(lambda it: it.send([EVERY, C])),
    "another partition gets a": _Move(lambda it: it.send([A], vcid=NEIGHBOUR)),
    "a barrier arrives": _Move(Leader.barrier),
    "a transaction gets a": _Move(lambda it: it.add_to_transaction(A)),
    "a transaction gets b": _Move(lambda it: it.add_to_transaction(B)),
    "it commits": _Move(partial(Leader.end_transaction, commit=True), lambda it: it.txn_keys),
    "it aborts": _Move(partial(Leader.end_transaction, commit=False), lambda it: it.txn_keys),
    "a Kafka batch arrives": _Move(lambda it: it.kafka_batch([B, A])),
    "a Kafka batch lacks a key": _Move(lambda it: it.kafka_batch([B, EVERY])),
    "a Kafka transaction writes a": _Move(lambda it: it.kafka_batch([A], is_transactional=True)),
    "a Kafka transaction writes b": _Move(lambda it: it.kafka_batch([B], is_transactional=True)),
    "its marker commits": _Move(
        partial(Leader.kafka_marker, commit=True), lambda it: it.kafka_began >= 0
    ),
    "its marker aborts": _Move(
        partial(Leader.kafka_marker, commit=False), lambda it: it.kafka_began >= 0
    ),
    "partitions are added": _Move(Leader.grow),
    "the store is restored": _Move(Leader.restore),
    "memory is short": _Move(Leader.shrink, lambda it: it.table is not None),
    "the table begins": _Move(Leader.current, lambda it: it.table is None),
    "the leader changes": _Move(Leader.take_over, lambda it: it.table is not None),
}


@contextmanager
def _patched(patches: Sequence[Patch]) -> Iterator[None]:
    with ExitStack() as stack:
        for owner, name, value in patches:
            stack.enter_context(patch.object(owner, name, value))
        yield


class VerdictModel(Model[Story]):
    """Every story of up to ``length`` of these moves, with and without a table at first."""

    def __init__(
        self, words: Sequence[str], length: int = 4, patches: Sequence[Patch] = (),
        digest: Callable[[bytes], int] = hash,
    ) -> None:  # fmt: skip
        self._names = [name for name in MOVES if any(word in name for word in words)]
        self._length, self._patches, self._digest = length, patches, digest

    def starts(self) -> list[Story]:
        return [("the table begins",), ("a is written",)]

    def _leader(self, story: Story) -> Leader:
        leader = Leader(self._digest)
        for name in story:
            MOVES[name].act(leader)
        return leader

    def moves(self, state: Story) -> Iterator[tuple[str, Story]]:
        if len(state) <= self._length:
            leader = self._leader(state)
            yield from ((n, (*state, n)) for n in self._names if MOVES[n].is_possible(leader))

    def fault(self, state: Story) -> str | None:
        with _patched(self._patches):
            leader = self._leader(state)
            end = leader.fold.next_seq
            after = {(seq, index + 1) for (seq, index), _, _ in leader.writes}
            for since in sorted({(3, 0), (leader.cut, 0), (end, 0), *after} - {(-1, 0)}):
                for key, read in ((A, None), (C, B), (C, EVERY)):
                    found = leader.verdicts(conditions_at(leader, since, read=read), [key])
                    if text := self._wrong(leader, since, {key, read}, found):
                        return f"{text}, for the keys {key!r} and {read!r} since {since}"
        return None

    def _wrong(
        self, leader: Leader, since: Place, keys: set[bytes | None], found: list[Verdict]
    ) -> str | None:
        later = [write for write in leader.writes if write.place >= since]
        causes = [write for write in later if EVERY in keys or write.key in {EVERY, *keys}]
        is_blind = since <= (leader.cut, 0) or (
            leader.kafka_began >= 0 and (leader.kafka_began, 0) < since
        )
        if not found:
            return "an update is lost" if causes or is_blind else None
        if found[0][1] < 0:
            is_old = any(write.place[0] <= leader.forgotten for write in later)
            is_evicted = len(later) > LEAST <= len({write.key for write in later})
            return None if is_blind or is_old or is_evicted else "a needless conflict"
        if self._digest is hash:
            later = [write for write in later if write in causes or not write.is_exact]
        return None if found[0][1:] in [write.place for write in later] else "a wrong cause"


class RetryModel(Model[Story]):
    """One batch is sent again and again, while another producer writes and leaders change.

    Its calls write a, b and a. The last one can never be written together with the first.
    """

    KEYS = (A, B, A)
    MOST = {"a is written": 1, "b is written": 1, "the batch arrives": 2, "a crash": 2}  # noqa: RUF012

    def __init__(
        self, length: int = 5, patches: Sequence[Patch] = (), *, waits: bool = True
    ) -> None:
        self._length, self._patches, self._waits = length, patches, waits

    def starts(self) -> list[Story]:
        return [()]

    def moves(self, state: Story) -> Iterator[tuple[str, Story]]:
        for name in (*self.MOST, "all becomes durable") if len(state) < self._length else ():
            if state.count(name) < self.MOST.get(name, 2) and state[-1:] != (name,):
                yield name, (*state, name)

    def fault(self, state: Story) -> str | None:
        with _patched(self._patches):
            # A last retry ends every story.
            leader, answers = self._run((*state, "the batch arrives", "all becomes durable"))
        if len({(one.seq, one.count, one.conflicts) for one in answers}) > 1:
            return "a retry has other verdicts than the first answer"
        verdicts = rules.verdicts_in(answers[0].conflicts) if answers[0].conflicts else []
        lost = {number for number, _, _ in verdicts}
        own = [
            key
            for meta, keys in leader.log
            for key in keys
            if getattr(meta.column.body, "producer", "") == "client" and meta.column.offset >= 0
        ]
        if own != [key for number, key in enumerate(self.KEYS) if number not in lost]:
            return f"the log has {own}, although the calls {lost} had conflicts"
        written = [write.key for write in leader.writes if write.place[0] < answers[0].end]
        if any(written.count(key) > 1 for key in own):
            return "an update is lost"
        places = {write.place: write.key for write in leader.writes}
        wrong = [n for n, seq, at in verdicts if seq >= 0 and places.get((seq, at)) != self.KEYS[n]]
        return "a wrong cause" if wrong else None

    def _run(self, story: Story) -> tuple[Leader, list[producers.Result]]:
        leader, answers, waiting = Leader(), list[producers.Result](), list[producers.Result]()
        conditions, durable = conditions_at(leader, *[(3, 0)] * 3), len(leader.log)
        leader.current()
        for name in story:
            if name == "the batch arrives":
                result = leader.send(self.KEYS, conditions, producer="client", sequence=0)
                (waiting if self._waits else answers).append(result)
            elif name == "all becomes durable":
                answers, waiting, durable = [*answers, *waiting], [], len(leader.log)
            elif name == "a crash":
                leader, waiting = _after_crash(leader, durable), []
                durable = len(leader.log)
            else:
                MOVES[name].act(leader)
        return leader, answers


def _after_crash(old: Leader, durable: int) -> Leader:
    """Return a leader with the durable batches, and with the next one, which was not acknowledged."""
    new = Leader()
    kept = old.log[: durable + (len(old.log) > durable + 1)]
    for meta, keys in kept[len(new.log) :]:
        new.apply(meta, keys)
    new.writes = [write for write in old.writes if write.place[0] < new.fold.next_seq]
    new.take_over()
    return new


# --- worlds and mutants ---

EVICTION = ("is written", "are written", "memory", "another")
TAKEOVERS = ("a is", "b is", "table begins", "leader", "another", "added", "restored")
KEYLESS = ("a is", "b is", "without a key", "barrier", "Kafka batch", "table begins")
NATIVE = ("a is", "transaction gets", "it commits", "it aborts", "table begins", "leader", "memory")
KAFKA = ("b is", "Kafka transaction", "marker", "table begins", "leader")
_doubts, _note, _judge = rules.doubts_of, RecentKeys.note, rules.judge_calls
_note_write, _note_records = Fold._note_write, RecentKeys.note_records


def _without_doubt(**fields: int) -> Patch:
    return rules, "doubts_of", lambda *given: structs.replace(_doubts(*given), **fields)


def _drop_quietly(table: RecentKeys) -> None:
    table._old = {}


def _note_at_once(
    table: RecentKeys, meta: kinds.BatchMeta, keys: Sequence[bytes], _: object
) -> None:
    table.add(keys, meta.seq)
    if not keys:
        table.last = max(table.last, (meta.seq + 1 << 32) - 1)


def _add_only_keys(table: RecentKeys, keys: Sequence[bytes], seq: int) -> None:
    table._put([hash(key) for key in keys], (seq << 32) + 1, 1 << 32)


def _note_any_transaction(table: RecentKeys, meta: Any, keys: Any, open_txns: Any) -> None:
    if meta.column.body.txn >= 0:
        table._open.setdefault(meta.column.body.txn, [])
    _note(table, meta, keys, open_txns)
    if meta.column.body.commit:
        table.last = end_at(meta.end - 1, meta.column.body.entries)


def _skip_markers(fold: Fold, meta: kinds.BatchMeta, body: kinds.Body, count: int) -> None:
    if not isinstance(body, Marker):
        _note_write(fold, meta, body, count)


def _note_any_kafka_transaction(table: RecentKeys, seq: int, hashes: Any, txn: int) -> None:
    table._open.setdefault(~txn, [])
    _note_records(table, seq, hashes, txn)


def _note_last_record(table: RecentKeys, seq: int, hashes: Any, txn: int) -> None:
    _note_records(table, seq, [*hashes[-1:]] * len(hashes), txn)


def _judge_alone(*given: Any) -> list[Verdict]:
    with patch.object(RecentKeys, "add"):
        return _judge(*given)


def _ignore_cuts(fold: Fold, vcid: int, history: History, table: RecentKeys) -> rules.Doubts:
    return structs.replace(_doubts(fold, vcid, history, table), below=table.floor)


def _table_from(floor: Callable[[Fold], int]) -> Patch:
    def new_table(fold: Fold, vcid: int, least: int, digest: Any) -> RecentKeys:
        return RecentKeys(floor(fold), rules.last_write(fold, vcid), least=least, digest=digest)

    return rules, "new_table", new_table


def _mutant(name: str, words: Sequence[str], *patches: Patch) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(VerdictModel, words, 4, patches))


def _world(name: str, words: Sequence[str], length: int = 3, **more: Any) -> list[cases.World]:
    return [
        cases.World(
            name=f"conditions with {name}", make=partial(VerdictModel, words, length, **more)
        ),
        cases.World(
            name=f"conditions with {name}, in longer stories",
            make=partial(VerdictModel, words, length + 2, **more),
            is_large=True,
        ),
    ]


def _without_verdicts(result: producers.Result) -> tuple[Any, ...]:
    return structs.astuple(result)[:-1]


CONDITIONS = cases.Part(
    name="stream-conditions",
    worlds=(
        *_world("a table that forgets", EVICTION),
        *_world("keys whose hashes collide", EVICTION, digest=lambda key: 1 + (key == C)),
        *_world("new leaders, growths and restores", TAKEOVERS),
        *_world("barriers and writes without keys", KEYLESS),
        *_world("native transactions", NATIVE),
        *_world("Kafka transactions", KAFKA, 4),
        cases.World(
            name="conditions with any three events",
            make=partial(VerdictModel, [""], 3),
            is_large=True,
        ),
        *key_guards.WORLDS,
        cases.World(name="retries of conditions across failovers", make=partial(RetryModel, 4)),
        cases.World(name="many retries of conditions", make=partial(RetryModel, 7), is_large=True),
    ),
    mutants=(
        _mutant(
            "forgotten keys count as unchanged", EVICTION, (RecentKeys, "_drop_old", _drop_quietly)
        ),
        _mutant("a new table proves every bookmark", TAKEOVERS, _table_from(lambda _: 0)),
        _mutant(
            "a new table begins at the end of the shared log",
            TAKEOVERS,
            _table_from(lambda fold: fold.next_seq << 32),
        ),
        _mutant("a bookmark survives a growth", TAKEOVERS, (rules, "doubts_of", _ignore_cuts)),
        _mutant("a bookmark survives a restore", TAKEOVERS, _without_doubt(first_term=0)),
        _mutant("a barrier counts for no key", KEYLESS, (RecentKeys, "follow", lambda *_: None)),
        _mutant(
            "a message without a key counts for none", KEYLESS, (RecentKeys, "add", _add_only_keys)
        ),
        _mutant(
            "a transaction counts when it is sent", NATIVE, (RecentKeys, "note", _note_at_once)
        ),
        _mutant(
            "a transaction counts only for the keys that the table saw",
            NATIVE,
            (RecentKeys, "note", _note_any_transaction),
        ),
        _mutant(
            "a bookmark may pass an open Kafka transaction", KAFKA, _without_doubt(above=1 << 62)
        ),
        _mutant(
            "the commit of a Kafka transaction counts for no key",
            KAFKA,
            (Fold, "_note_write", _skip_markers),
        ),
        _mutant(
            "a Kafka batch counts only for its last key",
            KEYLESS,
            (RecentKeys, "note_records", _note_last_record),
        ),
        _mutant(
            "a Kafka transaction counts only for the keys that the table saw",
            KAFKA,
            (RecentKeys, "note_records", _note_any_kafka_transaction),
        ),
        *key_guards.MUTANTS,
        cases.Mutant(
            name="the calls of a batch do not count against each other",
            make=partial(RetryModel, 4, [(rules, "judge_calls", _judge_alone)]),
        ),
        cases.Mutant(
            name="a checkpoint drops verdicts",
            make=partial(RetryModel, 4, [(rows, "_result_row", _without_verdicts)]),
        ),
        cases.Mutant(
            name="a conflict is answered before it is durable",
            make=partial(RetryModel, 4, waits=False),
        ),
    ),
)
