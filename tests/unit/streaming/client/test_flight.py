"""One session's batches, against a node drawn by chance: order, once each, and what is told of the outcome."""

from collections import deque

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.write.in_flight import (
    CUT_BYTES,
    IN_FLIGHT,
    BatchVerdict,
    Draft,
    InFlightWindow,
    judge,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal


def _draft(name: str = "x", **meta: object) -> Draft:
    draft = Draft(messages=[Message(name.encode())], size_bytes=100, deadline_ms=1e9)
    for fact, value in meta.items():
        setattr(draft, fact, value)
    return draft


def _refusal(kind: ErrorCode, **meta: int) -> Refusal:
    return Refusal(kind=kind, message="a test says so", **meta)  # type: ignore[arg-type]


VERDICTS = [
    # class, was cut, may renew, verdict
    (ErrorCode.MOVED, False, True, BatchVerdict.REROUTE),
    (ErrorCode.UNKNOWN, True, True, BatchVerdict.REROUTE),
    (ErrorCode.LATER, True, True, BatchVerdict.AGAIN),
    (ErrorCode.UNAVAILABLE, False, True, BatchVerdict.AGAIN),
    (ErrorCode.GAP, True, False, BatchVerdict.AGAIN),
    (ErrorCode.EXPIRED, False, True, BatchVerdict.RENEW),
    (ErrorCode.EXPIRED, False, False, BatchVerdict.END),
    (ErrorCode.ABORTED, False, True, BatchVerdict.DROP),
    (ErrorCode.ABORTED, True, True, BatchVerdict.DROP),
    (ErrorCode.STALE_PRODUCER, False, True, BatchVerdict.END),
    (ErrorCode.GONE, False, True, BatchVerdict.END),
    (ErrorCode.INVALID, False, True, BatchVerdict.DROP),
    (ErrorCode.CONDITION, False, True, BatchVerdict.DROP),
    (ErrorCode.INVALID, True, False, BatchVerdict.END),
    (ErrorCode.GONE, True, False, BatchVerdict.END),
]


@pytest.mark.parametrize(("kind", "was_cut", "may_renew", "verdict"), VERDICTS)
def test_what_a_refusal_means(
    kind: ErrorCode, was_cut: bool, may_renew: bool, verdict: BatchVerdict
) -> None:
    assert judge(_draft(was_cut=was_cut), _refusal(kind), may_renew=may_renew) is verdict


def test_open_drafts_take_what_belongs_to_them() -> None:
    plain = _draft(is_open=True)
    assert plain.takes(_draft(is_open=True))
    assert not plain.takes(_draft())
    assert not plain.takes(_draft(is_open=True, txn=1))
    assert not plain.takes(_draft(is_open=True, ephemeral=True))
    assert not plain.takes(_draft(is_open=True, size_bytes=CUT_BYTES))
    body = _draft(is_open=True, txn=1, begin=True)
    assert body.takes(_draft(is_open=True, txn=1))
    assert body.takes(_draft(txn=1, commit=True))
    assert not body.takes(_draft(txn=1, abort=True))
    assert not _draft(txn=1).takes(_draft(txn=1, commit=True))
    body.add(_draft(txn=1, commit=True))
    assert body.commit
    assert body.begin
    assert not body.is_open


def test_an_open_draft_waits_while_something_is_in_flight() -> None:
    window = InFlightWindow()
    first, second, third = (_draft(is_open=is_open) for is_open in (False, True, False))
    window.put(first)
    window.put(second)
    assert window.next_draft(0) is first
    window.sent(first)
    assert window.next_draft(0) is None
    window.put(third)
    assert window.next_draft(0) is second  # nothing can join it any more


def test_a_gap_below_what_was_acknowledged_means_that_the_session_is_forgotten() -> None:
    window = InFlightWindow()
    for _ in range(2):
        window.put(_draft())
        draft = window.next_draft(0)
        assert draft is not None
        window.sent(draft)
    assert window.on_ack(0) is not None
    assert window.on_ack(0) is None  # again
    gap = _refusal(ErrorCode.GAP, expected=0)
    draft, verdict = window.on_refused(1, gap, 0, is_anonymous=True)
    assert verdict is BatchVerdict.RENEW
    assert window.next_draft(0) is None
    window.begin(0)
    assert window.next_draft(0) is draft
    assert draft is not None
    assert draft.sequence == 0


class _World:
    """A node with a log, and a wire that may be cut; every batch has a name of its own.

    What was under way on a stream that was cut may still come to the node, at any time later: it has buffers.
    """

    def __init__(self, *, is_anonymous: bool) -> None:
        self.window = InFlightWindow()
        self.is_anonymous = is_anonymous
        self.log: list[str] = []
        self.session = 0
        self.known: dict[int, list[str]] = {0: []}  # what each session has written
        self.up: deque[tuple[int, int, str]] = deque()
        self.down: deque[tuple[int, Refusal | None]] = deque()
        self.ghosts: deque[tuple[int, int, str]] = deque()
        self.put: list[str] = []
        self.acked: list[str] = []
        self.never: list[str] = []
        self.unknown: list[str] = []
        self.is_over = False
        self.now_ms = 0.0

    def step(self, action: int) -> None:
        if self.is_over:
            self._ghost()
            return
        match action:
            case 0:
                name = str(len(self.put))
                self.put.append(name)
                self.window.put(_draft(name, deadline_ms=self.now_ms + 500))
            case 1 | 2:
                self._send()
            case 3:
                self._judge(None)
            case 4:
                self._judge(ErrorCode.LATER)
            case 5:
                self._judge(ErrorCode.INVALID)
            case 6 | 7:
                self._answer()
            case 8:
                self._cut()
            case 9:
                self.now_ms += 60
            case 10:
                self._ghost()
            case 11:
                late, is_unknown = self.window.late(self.now_ms)
                self.never += [_name(draft) for draft in late]
                if is_unknown:
                    self._end()
        self._look_for_a_hole()

    def _send(self) -> None:
        if self.window.is_forgotten and self.window.is_quiet:
            self.session += 1
            self.known[self.session] = []
            self.window.begin(0)
        draft = self.window.next_draft(self.now_ms)
        if draft is not None:
            assert not draft.is_out
            assert all(
                d.is_out
                for d in self.window.flying
                if draft.sequence < 0 or d.sequence < draft.sequence
            )
            self.window.sent(draft)
            self.up.append((draft.sequence, self.session, _name(draft)))
        assert len(self.window.flying) <= IN_FLIGHT
        sequences = [draft.sequence for draft in self.window.flying]
        assert sequences == sorted(set(sequences))

    def _judge(self, against: ErrorCode | None) -> None:
        """The node takes the next frame: its session is asked first."""
        if not self.up:
            return
        sequence, session, name = self.up.popleft()
        known = self.known[session]
        if sequence < len(known):
            assert known[sequence] == name, "another batch under the number of one that is written"
            self.down.append((sequence, None))
        elif sequence > len(known):
            self.down.append((sequence, _refusal(ErrorCode.GAP, expected=len(known))))
        elif against is not None:
            self.down.append((sequence, _refusal(against, after_ms=50)))
        else:
            self._write(session, name)
            self.down.append((sequence, None))

    def _ghost(self) -> None:
        if self.ghosts:
            sequence, session, name = self.ghosts.popleft()
            if sequence == len(self.known[session]):
                self._write(session, name)

    def _write(self, session: int, name: str) -> None:
        assert name not in self.log, "written twice"
        self.known[session].append(name)
        self.log.append(name)

    def _answer(self) -> None:
        if not self.down:
            return
        sequence, refusal = self.down.popleft()
        if refusal is None:
            draft = self.window.on_ack(sequence)
            if draft is not None:
                self.acked.append(_name(draft))
            return
        draft, verdict = self.window.on_refused(
            sequence, refusal, self.now_ms, is_anonymous=self.is_anonymous
        )
        assert draft is not None
        if verdict is BatchVerdict.DROP:
            self.never.append(_name(draft))
        elif verdict is BatchVerdict.END:
            self._end()
        else:
            assert verdict is BatchVerdict.AGAIN

    def _cut(self) -> None:
        self.ghosts += self.up
        self.up.clear()
        self.down.clear()
        assert self.window.on_break() == []

    def _look_for_a_hole(self) -> None:
        if self.window.is_stuck and not self.window.leave_hole(may_renew=self.is_anonymous):
            self._end()

    def _end(self) -> None:
        self.is_over = True
        for draft in self.window.end():
            (self.unknown if draft.is_out or draft.was_cut else self.never).append(_name(draft))

    def settle(self) -> None:
        """Nothing breaks any more."""
        for _ in range(10_000):
            if self.window.is_empty:
                break
            self.now_ms += 100
            self._send()
            self._judge(None)
            self._answer()
            self._look_for_a_hole()
        else:
            raise AssertionError("it never settles")
        while self.ghosts:
            self._ghost()


def _name(draft: Draft) -> str:
    return draft.messages[0].payload.decode()


A_GHOST_BEHIND_A_HOLE = [0, 0, 1, 1, 4, 6, 8, 9, 1, 5, 6, 1, 3, 10]
A_GHOST_BEFORE_THE_REPEAT = [0, 0, 1, 8, 1, 4, 10]
A_HOLE_AND_THEN_A_CUT = [0, 0, 1, 1, 5, 6, 8, 1, 3, 10]


@pytest.mark.deep
@settings(max_examples=1000, deadline=None)
@example(A_GHOST_BEHIND_A_HOLE, True)
@example(A_GHOST_BEHIND_A_HOLE, False)
@example(A_HOLE_AND_THEN_A_CUT, True)
@example(A_GHOST_BEFORE_THE_REPEAT, True)
@given(st.lists(st.integers(0, 11), max_size=200), st.booleans())
def test_written_once_in_order_and_told_truly(actions: list[int], is_anonymous: bool) -> None:
    world = _World(is_anonymous=is_anonymous)
    for action in actions:
        world.step(action)
    world.settle()
    assert len(set(world.acked)) == len(world.acked)
    assert set(world.acked) <= set(world.log)
    assert not set(world.never) & set(world.log), "told that it is not written"
    assert world.log == sorted(world.log, key=int)
    told = world.acked + world.never + world.unknown
    assert sorted(told, key=int) == world.put
