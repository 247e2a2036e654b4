"""The records of coordinators share a turn, and no reply precedes its write."""

import asyncio

import pytest
from tests.unit.streaming.node.test_line import Story

from woodpecker.errors import OutcomeUnknown
from woodpecker.streaming.core.batch_meta import Commit, Term
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.node.sequencer import Sequencer
from woodpecker.testing.virtual import on_virtual_time

FIRST = [("acked", 2), ("a", None), ("a again", None), ("b", None), ("b again", None)]


async def two_blocks_in_flight():
    """Commit for two groups in each block. A repeated commit writes nothing, and only waits."""
    story = Story()
    sequencer, writer = story.sequencer, story.writer
    sequencer.write_entry(Term(incarnation="i", features=LEVEL), term=2)
    await story.resolve(0)
    await story.resolve(1)
    story.told.clear()
    writer.futures.clear()

    def submit(entries, *_):
        writer.next_seq += len(entries)
        return writer.futures[-1]

    writer.submit = submit
    for groups in ("ab", "cd"):
        writer.futures.append(asyncio.get_running_loop().create_future())
        for group in groups:
            commit = Commit(group=group, offsets=((1, Committed(1, -1, "")),))
            sequencer.write_entry(commit, answer=story.answer(group))
            sequencer.after_all(story.answer(f"{group} again"))
    return story


def share_turns_across_blocks(monkeypatch):
    hand_over = Sequencer._hand_over

    def joining(self, turn, *more):
        hand_over(self, turn, *more)
        if len(self._turns) > 1 and self._turns[-2].absorb(turn):
            self._waiting.remove(self._turns.pop())

    monkeypatch.setattr(Sequencer, "_hand_over", joining)


def join_the_oldest_turn(monkeypatch):
    monkeypatch.setattr(
        Sequencer, "after_all", lambda self, one: self._turns[0].answers.append(one)
    )


@pytest.mark.parametrize("mutant", [None, share_turns_across_blocks, join_the_oldest_turn])
@on_virtual_time
async def test_a_block_answers_its_own_commits_in_one_turn_and_no_others(monkeypatch, mutant):
    if mutant is not None:
        mutant(monkeypatch)
    story = await two_blocks_in_flight()
    assert not story.told
    await story.resolve(0)
    assert story.told[: len(FIRST)] == FIRST
    assert (("d again", None) in story.told) == (mutant is not None)


@on_virtual_time
async def test_a_failed_block_fails_the_commits_that_only_waited_for_it():
    story = await two_blocks_in_flight()
    await story.resolve(0)
    await story.resolve(1, OutcomeUnknown("?"))
    assert story.told == [
        *FIRST, OutcomeUnknown, ("c", ErrorCode.UNKNOWN), ("c again", ErrorCode.MOVED),
        ("d", ErrorCode.UNKNOWN), ("d again", ErrorCode.MOVED),
    ]  # fmt: skip
