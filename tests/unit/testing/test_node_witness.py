"""The witness of nodes counts toward a quorum only what the segment's writer was told."""

from types import SimpleNamespace

import pytest
from tests.kit.sim.node_witness import NodeWitness

from woodpecker.log.formats.messages import Append, Appended, Fence, Repair, Stored, Voted
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.manifest import Ensemble, Member, Segment
from woodpecker.log.rules.segment_copy import Target

NODES = ("n1", "n2", "n3")
TARGET = Target(log_id="id", segment_id=0, epoch=1, incarnation="first")
APPEND = Append(target=TARGET, name="log"), Appended(number=0)
REPAIR = Repair(target=TARGET, name="log", end=0), Stored(number=0)
FENCE = Fence(target=TARGET, name="log", epoch=2, token="t")
OPEN = Segment(
    id=0,
    kind=Kind.QUORUM,
    state=State.OPEN,
    epoch=1,
    token="t",
    base_seq=0,
    prev_digest=ZERO_DIGEST,
    ensemble=Ensemble(members=tuple(Member(node=n, incarnation="first") for n in NODES), acks=2),
)


@pytest.fixture
def broken():
    return []


@pytest.fixture
def witness(broken):
    return NodeWitness(lambda rule, _: broken.append(rule))


def vote_empty(witness, node, *, complete=True):
    witness.on_request(node, FENCE, memoryview(b""))
    witness.on_reply(node, FENCE, Voted(tip=None, complete=complete))


def drop_segment(witness):
    before = SimpleNamespace(open_segment=OPEN)
    after = SimpleNamespace(log_id="id", name="log", epoch=3, segments=(), is_tombstone=False)
    witness.after_put(before, after)


def test_a_takeover_may_leave_out_what_an_earlier_takeover_has_copied(witness, broken):
    witness.on_reply("n1", *APPEND)
    vote_empty(witness, "n2")
    vote_empty(witness, "n3")
    witness.on_reply("n2", *REPAIR)
    drop_segment(witness)
    assert broken == []


def test_a_takeover_must_keep_what_a_quorum_has_acknowledged_to_the_writer(witness, broken):
    witness.on_reply("n1", *APPEND)
    witness.on_reply("n2", *APPEND)
    vote_empty(witness, "n2", complete=False)
    vote_empty(witness, "n3")
    drop_segment(witness)
    assert broken == ["L25"]


@pytest.mark.parametrize("stored", [APPEND, REPAIR], ids=["append", "repair"])
def test_a_full_vote_must_include_every_stored_block(witness, broken, stored):
    witness.on_reply("n1", *stored)
    vote_empty(witness, "n1")
    assert broken == ["L23"]
