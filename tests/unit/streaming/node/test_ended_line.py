"""What a line that has ended still says of time and place: nothing that a batch without outcome could contradict."""

from tests.unit.streaming.node.test_line import Story

from woodpecker.errors import OutcomeUnknown
from woodpecker.streaming.core.batch_meta import AbortTxn, Create, Data
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_a_batch_without_outcome_may_still_be_delivered_by_the_next_owner() -> None:
    story = Story()
    sequencer = story.sequencer
    sequencer.write_entry(Create(name="ch"), vcid=1)
    begin = sequencer.write_entry(
        Data(producer="p", epoch=0, sequence=0, txn=2, number=0, begin=True), vcid=1
    )
    for index in range(3):
        await story.resolve(index)
    last = sequencer.write_entry(AbortTxn(txn=begin.seq, reason="late"), vcid=1)
    await story.resolve(3, OutcomeUnknown("no answer"))
    assert sequencer.acked == last.seq
    assert sequencer.signal < last.tick, "it may still come"
    assert sequencer.low == begin.seq, "who resumes at its place needs what was open before it"
