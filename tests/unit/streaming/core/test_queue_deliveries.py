"""The rules of delivery, together with the row that their records build."""

import random

import pytest
from tests.seeds import seeds

from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.core.batch_meta import StreamColumn
from woodpecker.streaming.core.queues import rules
from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.core.queues.records import (
    Disposition,
    QueueProgress,
    QueueRow,
    QueueSettings,
    Rejection,
    Return,
    in_parts,
)
from woodpecker.streaming.core.queues.rules import WorkerTerms
from woodpecker.streaming.core.queues.spans import Spans, merged, missing
from woodpecker.streaming.core.tables.queues import QueueTable, finished_ranges, progressed
from woodpecker.streaming.node.sequencer import COLUMN_MAX_BYTES

ACK, NACK, REJECT, EXTEND, RELEASE = Disposition
WAIT_MS = 1_000


def offsets(rows):
    return [offset for row in rows for offset in range(row[0], row[1])]


class World:
    """A queue over messages with the given keys, with the workers 1 and 2, and Kafka's 3."""

    def __init__(self, keys, **settings):
        self.keys = keys
        self.now = 1
        settings = QueueSettings(ack_wait_ms=WAIT_MS, **settings)
        self.row = QueueRow(settings=settings, generation=1, first=0)
        self.lead(inherited_end=0)

    def lead(self, inherited_end):
        until = self.now + rules.RECLAIM_MS
        self.state = Deliveries(self.row, inherited_end=inherited_end, reclaim_until_ms=until)
        for worker in (1, 2, 3):
            self.state.attach(worker, WorkerTerms(needs_lock=worker == 3))

    def take(self, worker, count=100):
        """Return the offsets that the worker gets, with their delivery counts."""
        state, got = self.state, {}
        state.set_credit(worker, count)
        while worker in state.credit:
            if offer := state.offer():
                _, first, end, _ = offer
                got |= dict.fromkeys(range(first, end), state.lock(worker, first, end, self.now))
            elif (first := state.next_unread) < len(self.keys):
                state.admit(first, first + 1, keys=self.keys[first : first + 1])
            else:
                break
        state.set_credit(worker, 0)
        return got

    def say(self, worker, disposition, *which, **more):
        ranges = merged((one, one + 1) for one in which)
        self.state.hear(worker)
        return offsets(self.state.settle(worker, disposition, ranges, self.now, **more))

    def wait(self, time_ms):
        self.now += time_ms
        self.state.expire(self.now)

    def write(self):
        for record in in_parts(self.state.progress(1, "q")):
            self.row = progressed(self.row, record)
            self.state.confirm(record)


def test_workers_take_turns():
    state = World([None] * 9).state
    state.admit(0, 9)
    state.set_credit(1, 9)
    state.set_credit(2, 2)
    turns = []
    while offer := state.offer():
        turns.append(offer[0])
        state.lock(offer[0], offer[1], offer[1] + 1, 0)
    assert turns == [1, 2, 1, 2, 1, 1, 1, 1, 1]


def test_delivering_extending_and_releasing_write_nothing():
    world = World([None] * 2)
    world.take(1)
    world.wait(WAIT_MS - 1)
    assert world.say(1, EXTEND, 0) == world.say(1, RELEASE, 1) == []
    world.wait(WAIT_MS - 1)
    assert world.take(2) == {1: 1}
    assert not world.state.has_progress


def test_only_a_native_acknowledgement_counts_without_the_lock():
    world = World([None] * 2)
    world.take(1, 1)
    world.wait(WAIT_MS)
    assert world.take(2, 1) == {0: 2}
    for disposition in (NACK, REJECT, EXTEND, RELEASE):
        assert world.say(1, disposition, 0) == [0]
    assert world.say(3, ACK, 0) == [0]
    assert world.say(1, ACK, 0, 1) == [1], "offset 1 was never delivered"
    world.say(2, NACK, 0)
    world.write()
    assert (world.row.first, world.take(2)) == (1, {1: 1})


def test_a_delay_and_its_count_survive_the_leader():
    world = World([None])
    world.take(1)
    world.say(1, NACK, 0, delay_ms=60_000)
    world.write()
    world.lead(1)
    world.wait(59_999)
    assert world.take(1) == {}
    world.wait(1)
    assert world.take(1) == {0: 2}


def test_a_new_leader_waits_for_workers_to_reclaim():
    world = World([None] * 4)
    world.lead(3)
    assert world.take(2) == {}
    world.wait(rules.RECLAIM_MS - 1)
    assert world.state.reclaim(1, [(1, 2), (4, 5)], world.now, room=9) == ((4, 5),)
    assert world.state.reclaim(2, [(1, 2)], world.now, room=9) == ((1, 2),)
    world.wait(1)
    assert world.take(2) == {0: 1, 2: 1, 3: 1}


@pytest.mark.parametrize("max_deliveries", [2, 3, 5])
def test_a_message_that_crashes_workers_dies_alone(max_deliveries):
    world = World([None] * 6, max_deliveries=max_deliveries, dead_letters="dead")
    while got := world.take(1):
        world.wait(1)
        if 3 in got:
            world.state.detach(1)
            world.state.attach(1, WorkerTerms())
        else:
            world.say(1, ACK, *got)
    world.write()
    reason = f"max_deliveries ({max_deliveries}) reached: its worker disappeared"
    assert world.row.rejected == ((3, 4, Rejection(max_deliveries, reason)),)
    assert (world.row.first, world.row.finished) == (3, ((4, 6),))
    assert world.say(1, ACK, 3) == [3]
    world.state.finish_rejected([(0, 6)])
    world.write()
    assert (world.row.first, world.row.dead, world.row.returned) == (6, 1, ())


def test_the_next_of_a_key_waits_for_a_durable_end_and_for_the_lock():
    world = World([7, 7, 8, None, None], is_ordered=True)
    assert list(world.take(1)) == [0, 2, 3, 4]
    world.say(1, ACK, 2, 3, 4)
    world.wait(WAIT_MS)
    assert world.take(2) == {0: 2}
    world.say(1, ACK, 0)
    assert world.take(1) == {}
    world.write()
    assert world.take(1) == {}, "worker 2 is still running it"
    world.say(2, ACK, 0)
    world.write()
    assert world.take(1) == {1: 1}


def test_progress_of_another_generation_changes_nothing():
    row = QueueRow(settings=QueueSettings(), generation=5, first=0)
    table = QueueTable({(1, "q"): row})
    table.apply(QueueProgress(channel=1, name="q", generation=4, finished=((0, 9),)), 9, {1})
    assert table[1, "q"] == row


def test_room_is_limited_by_queue_and_node_but_never_taken_away_whole():
    assert rules.room_for(99_990, 99_990) == 10
    assert rules.room_for(5_000, 999_999) == 1
    assert rules.room_for(5_000, 1_000_001) == 0
    assert rules.room_for(1, 1_000_001) == rules.LEAST_UNFINISHED - 1


def test_the_largest_records_fit_a_column():
    far = [((1 << 62) + 2 * n, (1 << 62) + 2 * n + 1) for n in range(2_500)]
    whole = QueueProgress(
        channel=1 << 62,
        name="n" * 255,
        generation=1 << 62,
        finished=tuple(far),
        returned=tuple((*one, Return(1 << 62, 1 << 62)) for one in far),
        rejected=tuple((*one, Rejection(1 << 62, "\U0001f600" * 256)) for one in far[:120]),
    )
    parts = list(in_parts(whole))
    for part in parts:
        column = StreamColumn(term=1, limit=1, low=1, body=part)
        assert len(encode_column(column)) < COLUMN_MAX_BYTES
    for field in ("finished", "returned", "rejected"):
        assert tuple(row for part in parts for row in getattr(part, field)) == getattr(whole, field)


@pytest.mark.parametrize("seed", seeds(4, fast=3))
def test_spans_behave_like_a_dictionary(seed):
    draw, spans, plain = random.Random(seed), Spans(), {}
    for _ in range(300):
        first = draw.randrange(30)
        end = first + draw.randrange(8)
        inside = {at: plain[at] for at in range(first, end) if at in plain}
        assert spans.overlaps(first, end) == bool(inside)
        assert offsets(missing(spans.rows, first, end)) == sorted({*range(first, end)} - {*inside})
        for rows in (spans.within(first, end), spans.take(first, end)):
            assert {at: row[2] for row in rows for at in range(*row[:2])} == inside
        plain = {at: value for at, value in plain.items() if at not in inside}
        if first < end and draw.random() < 0.7:
            spans.put(first, end, value := draw.randrange(2))
            plain |= dict.fromkeys(range(first, end), value)
        assert spans.count == len(plain)


@pytest.mark.parametrize("is_ordered", [False, True])
@pytest.mark.parametrize("seed", seeds(12, fast=1))
def test_whatever_workers_do_every_message_ends_once_and_in_order(seed, is_ordered):
    draw = random.Random(seed)
    keys = [draw.choice([None, 1, 2, 3]) for _ in range(40)]
    world = World(
        keys, is_ordered=is_ordered, max_deliveries=4, dead_letters=draw.choice(["", "d"])
    )
    seen, acked = {1: [], 2: [], 3: []}, set()

    def take(worker, count):
        row = world.row
        closed = {*range(row.first), *offsets(finished_ranges(row)), *offsets(row.rejected)}
        locked = set(offsets(world.state.locked))
        got = world.take(worker, count)
        for offset in got:
            assert offset not in closed | locked
            earlier = {at for at in range(offset) if keys[at] == keys[offset]}
            assert not is_ordered or keys[offset] is None or earlier <= closed - locked
        seen[worker] += got
        return got

    for _ in range(200):
        worker, step, state = draw.randint(1, 3), draw.random(), world.state
        some = draw.sample(seen[worker][-6:], min(2, len(seen[worker])))
        if step < 0.3:
            take(worker, draw.randint(1, 4))
        elif step < 0.7:
            disposition = draw.choice([ACK, *Disposition])
            refused = world.say(worker, disposition, *some, delay_ms=draw.choice([0, 500]))
            acked |= set(some) - set(refused) if disposition is ACK else set()
        elif step < 0.8:
            world.write()
            state.finish_rejected([(0, draw.randrange(40))])
        elif step < 0.9:
            world.wait(draw.choice([300, 2_000]))
        elif step < 0.94:
            state.reclaim(worker, merged((at, at + 1) for at in some), world.now, room=9)
        elif step < 0.97:
            state.detach(worker)
            state.attach(worker, WorkerTerms(needs_lock=worker == 3))
        else:
            world.lead(len(keys))
        state = world.state
        maps = (state.ready, state.alone, state.delayed, state.blocked, state.locked)
        everywhere = [at for one in (*maps, state.rejecting, state.rejected) for at in offsets(one)]
        assert len(everywhere) == len(set(everywhere)) == state.unfinished + state.delayed.count
        assert sum(state.held.values()) == state.locked.count
        assert state.copy().state() == state.state()
    for _ in range(100):
        world.wait(2_000)
        got = take(1, 100)
        world.say(1, ACK, *got)
        acked |= set(got)
        world.state.finish_rejected([(0, 40)])
        world.write()
    row = world.row
    assert (row.first, row.finished, row.returned, row.rejected) == (40, (), (), ())
    assert row.dead >= 40 - len(acked)
    assert world.state.unfinished == 0


def test_a_hung_worker_with_credit_does_not_use_up_the_deliveries_of_a_message():
    world = World([None] * 2, max_deliveries=2)
    world.take(1, 1)
    world.wait(WAIT_MS - 1)
    world.take(2, 1)
    world.wait(1)
    assert world.take(1) == {}
    world.say(2, ACK, 1)
    assert world.take(2) == {0: 2}


def test_a_worker_that_let_a_lock_expire_is_not_passed_over_for_long():
    world = World([None] * 2)
    world.take(1, 1)
    world.wait(WAIT_MS)
    assert world.take(1, 1) == {0: 2}, "there is nobody else"
    world.state.set_credit(2, 1)
    world.say(1, NACK, 0)
    world.take(2, 1)
    world.say(2, EXTEND, 0, delay_ms=9 * WAIT_MS)
    assert world.take(1) == {1: 1}, "it has answered since"
    world.wait(WAIT_MS)
    assert world.take(1) == {}
    world.wait(WAIT_MS)
    assert world.take(1) == {1: 2}


def test_a_new_leader_takes_late_acknowledgements_from_a_queue_that_was_at_its_limit(monkeypatch):
    """Their workers are told that they are durable, so refusing them would undo them."""
    monkeypatch.setattr(rules, "QUEUE_UNFINISHED", 3)
    world = World([None] * 6)
    world.take(1)
    world.say(1, ACK, 1, 3, 5)
    world.write()
    world.lead(inherited_end=6)
    assert world.say(1, ACK, 0, 2, 4) == []
    world.write()
    assert world.row.first == 6


def test_a_worker_cannot_make_any_number_of_holes(monkeypatch):
    monkeypatch.setattr(rules, "HOLES_MAX", 3)
    world = World([None] * 9)
    world.lead(inherited_end=9)
    assert world.say(1, ACK, 1, 3, 5, 7) == [5, 7]
