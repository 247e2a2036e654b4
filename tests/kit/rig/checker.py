"""Compares a history with what the cluster holds. It does no I/O."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise, starmap

from tests.kit.history.violation import Violation
from tests.kit.rig.history import DOOMED, TOMBSTONE, Got, Record, Rows, Sent
from tests.kit.rig.plan import COPIES, EXPIRING, JOBS, ORDERS, QUEUE, STATE, Plan

# A sound job may have bad luck with each of its workers, but that must stay rare.
MOST_UNLUCKY, MOST_UNLUCKY_SHARE = 20, 0.02

Partitions = dict[tuple[str, int], list[Record]]
Findings = Iterator[tuple[str, str, object]]
"""Each finding has the broken rule, whom it concerns, and the case."""


@dataclass(frozen=True, kw_only=True)
class Contents:
    """What new readers find: the committed records by protocol, the topics and groups' offsets."""

    native: Partitions
    kafka: Partitions | None = None
    topics: set[str] = field(default_factory=set)
    offsets: dict[str, int] = field(default_factory=dict)


def violations(plan: Plan, history: Rows, contents: Contents) -> list[Violation]:
    """Return one violation for each rule and each client that it was broken for."""
    cases = defaultdict(list)
    for rule, whom, case in _Checker(plan, history, contents).findings():
        cases[rule, whom].append(case)
    return [
        Violation(rule=rule, text=f"{whom}: {len(found)} cases, such as {found[:3]}")
        for (rule, whom), found in cases.items()
    ]


def promised(history: Rows) -> list[Sent]:
    """Return the messages that were acknowledged, or whose transaction was."""
    acked, committed = {row[:2] for row in history.rows("sent")}, history.values("committed")
    return [
        one
        for one in map(Sent._make, history.rows("sent?"))
        if (one.transaction in committed if one.transaction else (one.topic, one.name) in acked)
    ]


def undelivered(plan: Plan, history: Rows) -> Findings:
    """Find the acknowledged messages that a reader, a worker or a copier has yet to handle."""
    due, got = defaultdict(set), defaultdict(set)
    for sent in promised(history):
        due[sent.topic].add(sent.name)
    for one in starmap(Got, history.rows("got")):
        got[one.topic, one.reader].add(one.name)
    for topic, reader in (pair for client in plan.clients for pair in plan.readers(client)):
        missing = due[topic] - got[topic, reader]
        if topic in COPIES:
            missing |= due[ORDERS] - {name.partition("@")[0] for name in got[topic, reader]}
        yield from (("undelivered", f"{reader} of {topic}", name) for name in missing)
    for name in due[JOBS] - history.values("done") - history.values("dead"):
        yield "lost job", QUEUE, name


def _whom(sent: Sent) -> str:
    return f"{sent.writer.partition('/')[0] or 'acks=1'} in {sent.topic}"


def _changes(whom: str, noted: Sent | Got, stored: Record) -> Findings:
    if noted.headers not in (None, stored.headers):
        yield "headers", whom, (noted, stored)
    if noted.timestamp_ms not in (None, stored.timestamp_ms):
        yield "timestamp", whom, (noted, stored)


class _Checker:
    def __init__(self, plan: Plan, history: Rows, contents: Contents) -> None:
        self._plan, self._history, self._contents = plan, history, contents
        self._sent = {(one.topic, one.name): one for one in map(Sent._make, history.rows("sent?"))}
        self._got = list(starmap(Got, history.rows("got")))
        self._promised = set(promised(history))
        # What was read just before it was trimmed is judged as if it were still stored.
        self._stored: Partitions = defaultdict(list)
        for topic, partition, *record in history.rows("trimmed"):
            self._stored[topic, partition].append(Record(*record))
        for place, records in contents.native.items():
            self._stored[place] += records
        self._copies = Counter(
            (topic, one.name) for (topic, _), records in self._stored.items() for one in records
        )

    def findings(self) -> Findings:
        for check in (
            self._topics, self._records, self._losses, self._keys, self._transactions,
            self._copied, self._deliveries, self._repeats, self._jobs, self._fields,
        ):  # fmt: skip
            yield from check()
        rows = self._history.in_order()
        drained = max((n for n, row in enumerate(rows) if row[0] == "drained"), default=0)
        yield from undelivered(self._plan, Rows(rows[:drained]))
        yield from (("errors", client, text) for client, text in self._history.rows("error"))

    def _topics(self) -> Findings:
        history, contents = self._history, self._contents
        for name in history.values("topic") - history.values("deleted topic?") - contents.topics:
            yield "loss", "topics", name
        for name in history.values("deleted topic") & contents.topics:
            yield "resurrected", "topics", name
        for group in history.values("offset?"):
            least, most = history.highest("offset", group), history.highest("offset?", group)
            if not least <= (found := contents.offsets.get(group, 0)) <= most:
                yield "group offset", group, f"{found} is not from {least} to {most}"
        if contents.kafka is not None:
            for place in {*contents.native, *contents.kafka}:
                if contents.native.get(place, []) != contents.kafka.get(place, []):
                    yield "agreement", "Kafka and native readers", place

    def _records(self) -> Findings:
        """Each record was sent to its partition, and is there once and in its writer's order."""
        ranks = {sent: rank for rank, sent in enumerate(self._sent.values())}
        for (topic, partition), records in self._stored.items():
            offsets = [one.offset for one in records if one.offset is not None]
            yield from (("offsets", topic, (partition, b)) for a, b in pairwise(offsets) if a >= b)
            last: dict[str, int] = {}
            for record in records:
                sent = self._sent.get((topic, record.name))
                if sent is None or (sent.partition, sent.key) != (partition, record.key):
                    if (topic, record.name) != (STATE, TOMBSTONE):
                        yield "never sent", topic, record
                elif sent.writer:
                    if self._copies[topic, sent.name] > 1:
                        yield "duplicate", _whom(sent), record
                    elif ranks[sent] < last.get(sent.writer, 0):
                        yield "order", _whom(sent), record
                    last[sent.writer] = ranks[sent]

    def _fields(self) -> Findings:
        """Each message keeps its headers in their order, and its timestamp, whoever chose that."""
        stored = {
            (*place, one.offset, one.name): one
            for place, records in self._stored.items()
            for one in records
        }
        for (topic, *_), one in stored.items():
            if sent := self._sent.get((topic, one.name)):
                yield from _changes(_whom(sent), sent, one)
        for got in self._got:
            if record := stored.get((got.topic, got.partition, got.offset, got.name)):
                yield from _changes(f"{got.reader} of {got.topic}", got, record)

    def _losses(self) -> Findings:
        """Each acknowledged message is stored, at the offset that its producer was told."""
        for sent in self._promised:
            if not self._copies[sent.topic, sent.name] and sent.topic not in (STATE, EXPIRING):
                yield "loss", _whom(sent), sent.name
        places = {
            (topic, one.name, one.offset)
            for (topic, _), records in self._stored.items()
            for one in records
        }
        for topic, name, offset in self._history.rows("sent"):
            if (
                offset is not None
                and self._copies[topic, name]
                and (topic, name, offset) not in places
            ):
                yield "offsets", _whom(self._sent[topic, name]), (name, offset)

    def _keys(self) -> Findings:
        """A compacted key has its last acknowledged value, or one that was sent after it."""
        allowed: dict[str, list[str]] = defaultdict(lambda: [TOMBSTONE])
        for sent in self._sent.values():
            if sent.topic == STATE:
                if sent in self._promised:
                    allowed[sent.key].clear()
                allowed[sent.key].append(TOMBSTONE if sent.kind == TOMBSTONE else sent.name)
        partitions = (self._stored[STATE, number] for number in range(self._plan.partitions))
        newest = {one.key: one.name for records in partitions for one in records}
        for key, names in allowed.items():
            if newest.get(key, TOMBSTONE) not in names:
                yield "resurrected" if names[0] == TOMBSTONE else "loss", f"keys of {STATE}", key

    def _transactions(self) -> Findings:
        """A transaction is visible whole or not at all, and so is the offset that it commits."""
        history = self._history
        parts = [one for one in self._sent.values() if one.transaction]
        visible = {one.transaction for one in parts if self._copies[one.topic, one.name]}
        allowed = history.values("committed?") - history.values("aborted")
        for one in parts:
            if one.transaction in visible and one.transaction not in allowed:
                yield "aborted", _whom(one), one.name
            elif one.transaction in visible and not self._copies[one.topic, one.name]:
                yield "torn", _whom(one), one.name
        for group in history.values("transaction offset"):
            rows = history.rows("transaction offset", group)
            last = max((offset for name, offset in rows if name in visible), default=0)
            if (found := self._contents.offsets.get(group, 0)) != last:
                yield "group offset", group, f"{found} is not {last}"

    def _copied(self) -> Findings:
        """The copies of a partition repeat it from its beginning, each message once."""
        for topic in self._plan.among_topics(*COPIES):
            for number in range(self._plan.partitions):
                copied = [one.name.partition("@")[0] for one in self._stored[topic, number]]
                if copied != [one.name for one in self._stored[ORDERS, number][: len(copied)]]:
                    yield "exactly once", topic, number

    def _deliveries(self) -> Findings:
        """A life reads stored records one after another, and begins without leaving a gap."""
        ranks = {
            (*place, offset, one.name): rank
            for place, records in self._stored.items()
            for rank, one in enumerate(records)
            for offset in (one.offset, None)
        }
        reached: Counter[tuple[str, int]] = Counter()
        last: dict[tuple[str, int, str], int] = {}
        for got in self._got:
            whom = f"{got.reader} of {got.topic}"
            rank = ranks.get((got.topic, got.partition, got.offset, got.name))
            if rank is None:
                yield "delivered but not stored", whom, got
            elif got.reader != QUEUE:
                lane = whom, got.partition
                if rank > reached[lane]:
                    yield "skipped", whom, got
                elif rank != last.get((*lane, got.life), rank - 1) + 1:
                    yield "delivery order", whom, got
                last[*lane, got.life], reached[lane] = rank, max(reached[lane], rank + 1)

    def _repeats(self) -> Findings:
        """A life that began after a message was durably finished never gets it.

        An older worker may still run a job whose lock it has lost, so its repeat proves nothing.
        In an ordered queue, the same holds for a job once the key's next one has been delivered.
        """
        before, dead = self._previous_jobs(), self._history.values("dead")
        opened, done, finished = dict[str, int](), set[str](), dict[tuple[str, str, str], int]()
        followed = dict[str, int]()
        for line, (kind, *row) in enumerate(self._history.in_order()):
            if kind == "opened":
                opened[row[0]] = line
            elif kind == "done":
                done.add(row[0])
            elif kind == "confirmed":
                for name in row[2:]:
                    finished.setdefault((row[0], row[1], name), line)
            elif kind == "got":
                got = Got(*row)
                if finished.get((got.topic, got.reader, got.name), line) < opened[got.life]:
                    yield "delivered after it was finished", f"{got.reader} of {got.topic}", got
                elif got.reader == QUEUE and followed.get(got.name, line) < opened[got.life]:
                    yield "delivery order", QUEUE, got
                if got.reader == QUEUE and (previous := before.get(got.name)):
                    followed.setdefault(previous, line)
                    if previous not in done and previous not in dead:
                        yield "delivery order", QUEUE, got

    def _previous_jobs(self) -> dict[str, str | None]:
        before, newest = {}, dict[str, str]()
        for number in range(self._plan.partitions if self._plan.is_ordered else 0):
            for one in self._stored[JOBS, number]:
                before[one.name], newest[one.key] = newest.get(one.key), one.name
        return before

    def _jobs(self) -> Findings:
        jobs = {one.name: one.kind for one in self._sent.values() if one.topic == JOBS}
        unlucky = [name for name in self._history.values("dead") if jobs.get(name) not in DOOMED]
        if len(unlucky) > max(MOST_UNLUCKY, MOST_UNLUCKY_SHARE * len(jobs)):
            yield from (("sound jobs among the dead letters", QUEUE, name) for name in unlucky)
