"""What a model of kind ``quorum`` is made of: the rules under test, and how much may happen.

``Rules`` are the real functions of ``core/`` and, where a rule lives in a driver, its habit. A mutant is
``replace(RULES, on_fence=something_else)``. ``Setup`` bounds the world: sizes, and which faults occur.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from woodpecker.log.rules import quorum_append, quorum_recovery, segment_copy, silent_writers
from woodpecker.log.rules.manifest import Segment
from woodpecker.log.rules.quorum_append import Effect, Event, Pipeline
from woodpecker.log.rules.quorum_recovery import Decided, Undecided
from woodpecker.log.rules.segment_copy import (
    BlockIn,
    CopyState,
    Decision,
    FenceMark,
    Identity,
    Target,
    Vote,
)
from woodpecker.log.rules.silent_writers import Report

# Who ends the segment by a recovery: a new writer, one of the replicas, or the segment's writer.
RIVAL, REPLICA, ITSELF = "rival", "replica", "writer"


def _drained(pipeline: Pipeline) -> int | None:
    return pipeline.lac if 0 <= pipeline.lac == pipeline.sent else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """Each rule of the protocol that the model can be run without."""

    # log/rules/segment_copy.py
    on_append: Callable[[Identity, int, CopyState | None, Target, BlockIn], Decision] = (
        segment_copy.on_append
    )
    on_repair: Callable[[Identity, int, CopyState | None, Target, BlockIn, int], Decision] = (
        segment_copy.on_repair
    )
    on_fence: Callable[[Identity, int, CopyState | None, Target, FenceMark], Decision] = (
        segment_copy.on_fence
    )
    answers_writer: Callable[[CopyState], bool] = segment_copy.answers_writer
    is_voting: Callable[[CopyState], bool] = segment_copy.is_voting
    vote: Callable[[Identity, CopyState], Vote] = segment_copy.vote
    readable: Callable[[CopyState, int | None], int] = segment_copy.readable
    new_floor: Callable[[int, int], int] = segment_copy.new_floor
    # log/rules/quorum_append.py
    step: Callable[[Pipeline, Event], tuple[Pipeline, tuple[Effect, ...]]] = quorum_append.step
    # log/rules/quorum_recovery.py
    decide: Callable[[int, int, Mapping[int, Vote]], Decided | Undecided] = quorum_recovery.decide
    to_repair: Callable[[int, Decided, Mapping[int, Vote]], tuple[int, ...]] = (
        quorum_recovery.to_repair
    )
    is_safe: Callable[[int, Decided, int], bool] = quorum_recovery.is_safe
    # log/rules/silent_writers.py
    confirmed_by: Callable[[int, Mapping[int, Report]], int] = silent_writers.confirmed_by
    may_close_for: Callable[[Segment], bool] = silent_writers.may_close_for

    # habits when replicas close: the epoch stays, and the writer prefers the recorded end to its own
    keeps_owner: bool = True
    writers_end: Callable[[int, int], int] = lambda _own, recorded: recorded
    # habits of the node: a repeated block is answered at once if it is on the disk, else with its sync
    answers_repeated: Callable[[CopyState, int], bool] = lambda copy, number: number <= copy.synced
    acks_before_sync: bool = False
    has_repaired: Callable[[CopyState, int], bool] = lambda copy, number: number <= copy.synced
    journals_fences: bool = True
    drops_before_floor_is_synced: bool = False
    # habits of the writer: where a live close ends (None: not yet), and what follows the choice
    end_of_live_close: Callable[[Pipeline], int | None] = _drained
    sends_after_choosing_end: bool = False
    # habit of the floor, given the first segment that is not SEALED and the id of the next one
    floor_of: Callable[[int, int], int] = lambda lowest_unsealed, _: lowest_unsealed
    # habits of sealing: does this copy hold enough; is an object found at the key the right one
    may_seal: Callable[[int, int], bool] = lambda held, end: held >= end
    adopts: Callable[[int, int], bool] = lambda uploaded, end: uploaded == end
    # habit of the reader: what it is shown beside the node's own answer
    reader_counts_copies: bool = False


RULES = Rules()


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """How big the world is, and what may go wrong in it."""

    members: int = 3
    acks: int = 2
    blocks: int = 2  # that the writer would like to write
    takers: int = 1  # attempts to take over, racing
    closes: bool = False  # the writer may close its segment alive
    splits: bool = (
        False  # accepting and syncing are two steps; a node may crash between, and restart
    )
    damages: int = 0  # disks that are lost, or lose their newest record, in total: at most A - 1
    loses_disks: bool = True  # a damage may be: empty disk, new incarnation
    cuts_tails: bool = (
        False  # a damage may be: the newest record on the disk is cut off at a restart
    )
    rots: bool = False  # a damage may be: the newest record of the copy became unreadable
    drops: bool = False  # sealing; nodes then forget the copy below the floor
    uploads: bool = False  # a recoverer may have the sealed object written before its CAS
    reads: bool = False  # readers; remembers the last block that anybody was shown
    tells: bool = False  # members have heard of the newest LAC whenever they vote
    strays: int = 0  # members that somebody fences by hand, without a take-over
    checks_copies: bool = False  # A copies of what is acknowledged, none on a disk known to be lost
    asks: bool = False  # replicas ask each other, and advance the LAC
    closers: tuple[str, ...] = ()  # who the first takers are; the others are rivals
    old_writer: bool = False  # the writer ends when its segment is closed, and announces nothing

    def closer(self, taker: int) -> str:
        """Who this taker is."""
        return self.closers[taker] if taker < len(self.closers) else RIVAL

    def __str__(self) -> str:
        words = {"closes": "live close", "splits": "crashes", "drops": "sealing and floor",
                 "uploads": "upload before the CAS", "reads": "readers", "tells": "LAC known",
                 "asks": "replicas ask each other", "old_writer": "writer of 0.5.0"}  # fmt: skip
        damages = {"loses_disks": "lost", "cuts_tails": "cut", "rots": "rotten"}
        kinds = [word for name, word in damages.items() if getattr(self, name)]
        parts = [
            f"{self.members}/{self.acks} W{self.blocks}",
            f"{self.takers} taker{'s' if self.takers != 1 else ''}",
            *[word for name, word in words.items() if getattr(self, name)],
            *[f"recovery by the {closer}" for closer in self.closers],
            *([f"{self.damages} disk {' or '.join(kinds)}"] if self.damages else []),
            *([f"{self.strays} fenced by hand"] if self.strays else []),
            *(["A copies known at each acknowledgement"] if self.checks_copies else []),
        ]
        return ", ".join(parts)
