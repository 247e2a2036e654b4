"""The append pipeline of one writer on one ``quorum`` segment.

Every block goes to all N replicas, each through its own pipeline. ``step(pipeline, event)`` returns
the new state and the effects for the driver.

- A block is acknowledged when A replicas have it and all earlier blocks on disk. The highest such
  block is the LAC. Replicas accept blocks in order, so an acknowledged number covers all earlier
  ones, and the numbers only grow.
- A slow or dead replica delays nobody. Its missing blocks are resent if it returns with the same
  incarnation. A replica that can never accept another block of this segment is *lost*, but the
  blocks that it has still count.
- [L24] A lost replica's acknowledgements no longer count if it has lost records. Otherwise a block
  would count as being on A disks although the writer knows that one of them is empty.
- A ``FENCED`` or ``GONE`` response says nothing about the outcome. The writer stops sending and
  reads the manifest. If the log is still ours, an operator or the nodes [L58] have fenced that
  replica, which is lost, and the writer continues. Otherwise the writer is fenced. If the segment
  is then CLOSED or SEALED at the end E, everything up to E is in the log, and the rest never will
  be. If it is not, the outcome is unknown. Acknowledgements that arrive meanwhile still count,
  because a fence cover intersects every set of A replicas.
- If fewer than A replicas can still accept blocks, nothing more can be confirmed (``can_confirm``).
  The driver then closes the segment as a takeover would, while the blocks in flight wait until
  their timeout.
"""

from msgspec import Struct
from msgspec.structs import replace

from woodpecker.log.rules.ids import NO_BLOCK, State
from woodpecker.log.rules.quorum import confirmed


class Pipeline(Struct, frozen=True, kw_only=True, gc=False):
    """The writer's state. ``acked`` and ``lost`` use the replicas' indexes."""

    acks: int
    acked: tuple[int, ...]
    lost: frozenset[int] = frozenset()
    sent: int = NO_BLOCK  # last block handed over
    lac: int = NO_BLOCK
    is_judging: bool = False  # a manifest read is under way: nothing is sent
    has_ended: bool = False


def start(members: int, acks: int) -> Pipeline:
    """Return the pipeline of a segment that was just opened."""
    return Pipeline(acks=acks, acked=(NO_BLOCK,) * members)


class Submit(Struct, frozen=True, kw_only=True, gc=False):
    """The next block is ready to be sent."""

    number: int


class Acked(Struct, frozen=True, kw_only=True, gc=False):
    """Replica ``member`` has block ``number`` and all earlier ones on disk."""

    member: int
    number: int


class Lost(Struct, frozen=True, kw_only=True, gc=False):
    """Replica ``member`` accepts no more blocks of this segment: it is retired or a new
    incarnation.

    With ``has_forgotten``, it has lost records, so its acknowledgements no longer count.
    """

    member: int
    has_forgotten: bool = False


class Stopped(Struct, frozen=True, kw_only=True, gc=False):
    """Replica ``member`` responded with FENCED or GONE."""

    member: int


class Judged(Struct, frozen=True, kw_only=True, gc=False):
    """The result of a manifest read that began after ``Stopped``.

    ``state`` is None if the segment is gone, and ``mine`` says whether we still own the log.
    """

    member: int
    state: State | None
    mine: bool
    end_block: int | None = None


class TimedOut(Struct, frozen=True, kw_only=True, gc=False):
    """The oldest block has waited for ``append_timeout_ms``; or the writer is being abandoned."""


Event = Submit | Acked | Lost | Stopped | Judged | TimedOut


class Send(Struct, frozen=True, kw_only=True, gc=False):
    """Send the pending blocks to every replica that is not lost."""


class Acknowledge(Struct, frozen=True, kw_only=True, gc=False):
    """All blocks up to ``number`` are confirmed; readers may be told."""

    number: int


class Judge(Struct, frozen=True, kw_only=True, gc=False):
    """Read the manifest, then report ``Judged``."""

    member: int


class Fail(Struct, frozen=True, kw_only=True, gc=False):
    """The writer has ended: blocks from ``first`` on failed.

    Those from ``not_written_from`` on (None: none) are certainly not in the log.
    """

    first: int
    fenced: bool
    not_written_from: int | None = None


Effect = Send | Acknowledge | Judge | Fail


def step(pipeline: Pipeline, event: Event) -> tuple[Pipeline, tuple[Effect, ...]]:
    """Advance by one event, and return the new pipeline and the effects."""
    if pipeline.has_ended:
        return pipeline, ()
    match event:
        case Acked():
            return _acked(pipeline, event)
        case Submit():
            assert event.number == pipeline.sent + 1
            pipeline = replace(pipeline, sent=event.number)
            return pipeline, () if pipeline.is_judging else (Send(),)
        case Lost():
            return _lost(pipeline, event.member, has_forgotten=event.has_forgotten)
        case Stopped():
            if pipeline.is_judging or event.member in pipeline.lost:
                return pipeline, ()
            return replace(pipeline, is_judging=True), (Judge(member=event.member),)
        case Judged():
            return _judged(pipeline, event)
        case TimedOut():
            return _fail(pipeline, fenced=False)


def _acked(pipeline: Pipeline, event: Acked) -> tuple[Pipeline, tuple[Effect, ...]]:
    if event.member in pipeline.lost:
        return pipeline, ()  # it sent this before it was lost, and may no longer have the block
    acked = list(pipeline.acked)
    number = acked[event.member] = max(acked[event.member], min(event.number, pipeline.sent))
    if number > pipeline.lac and (lac := confirmed(acked, pipeline.acks)) > pipeline.lac:
        return replace(pipeline, acked=tuple(acked), lac=lac), (Acknowledge(number=lac),)
    return replace(pipeline, acked=tuple(acked)), ()


def _lost(
    pipeline: Pipeline, member: int, *, has_forgotten: bool = False
) -> tuple[Pipeline, tuple[Effect, ...]]:
    """Stop sending to a replica. Its synced blocks still count, unless it has lost records."""
    pipeline = replace(pipeline, lost=pipeline.lost | {member})
    if has_forgotten:  # else a block could be confirmed that is on fewer than A disks
        acked = pipeline.acked
        pipeline = replace(pipeline, acked=(*acked[:member], NO_BLOCK, *acked[member + 1 :]))
    return pipeline, ()


def _judged(pipeline: Pipeline, event: Judged) -> tuple[Pipeline, tuple[Effect, ...]]:
    pipeline = replace(pipeline, is_judging=False)
    if event.mine:
        pipeline, effects = _lost(pipeline, event.member)
        return pipeline, effects if pipeline.has_ended else (*effects, Send())
    if event.state in (State.CLOSED, State.SEALED) and event.end_block is not None:
        end = min(event.end_block, pipeline.sent)
        known: tuple[Effect, ...] = ()
        if end > pipeline.lac:
            pipeline, known = replace(pipeline, lac=end), (Acknowledge(number=end),)
        pipeline, failed = _fail(pipeline, fenced=True, not_written_from=end + 1)
        return pipeline, (*known, *failed)
    return _fail(pipeline, fenced=True)


def _fail(
    pipeline: Pipeline, *, fenced: bool, not_written_from: int | None = None
) -> tuple[Pipeline, tuple[Effect, ...]]:
    failed = Fail(first=pipeline.lac + 1, fenced=fenced, not_written_from=not_written_from)
    return replace(pipeline, has_ended=True), (failed,)


def can_confirm(pipeline: Pipeline, number: int) -> bool:
    """Whether block ``number`` can still reach A disks."""
    able = sum(
        index not in pipeline.lost or acked >= number for index, acked in enumerate(pipeline.acked)
    )
    return able >= pipeline.acks
