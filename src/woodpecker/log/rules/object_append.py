"""The append pipeline of one writer on one ``object`` segment.

Blocks are created concurrently at keys 0, 1, 2 and so on, and acknowledged strictly in order.
``step(pipeline, event)`` returns the new pipeline and the effects. The driver carries out the
effects and reports events.

- If a create does not clearly succeed, the object is read. If it is ours, the block is stored.
  Otherwise the manifest decides. If the segment is CLOSED or SEALED at the end E, a block with a
  number <= E is stored, and any other is fenced. If the segment is OPEN and ours and the key is
  empty, the same create is repeated. In all other cases the block is fenced.
- If a mark is seen at k, and a manifest read that starts afterwards still shows the segment OPEN,
  the blocks from k on are not in the log, because E can only end up below k.
- Once our own end mark is sent, nothing is ever sent at or above its number.
- Nothing is sent after the first failure. Earlier blocks may still turn out to be stored, and are
  then acknowledged.
"""

from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from woodpecker.log.rules.ids import State


class Found(StrEnum):
    """What lies at a key after an unclear create."""

    MINE = "mine"
    MARK = "mark"  # somebody else's end mark
    FOREIGN = "foreign"  # neither ours nor a mark
    NOTHING = "nothing"


class Fate(Struct, frozen=True, kw_only=True, gc=False):
    """The segment in the manifest: ``state`` is None if it is gone, ``end_block`` set if closed."""

    state: State | None
    mine: bool
    end_block: int | None = None


class Submit(Struct, frozen=True, kw_only=True, gc=False):
    """The driver has block ``number`` ready to be created."""

    number: int


class Finish(Struct, frozen=True, kw_only=True, gc=False):
    """The writer closes the segment with an end mark at ``number``. All blocks are acknowledged."""

    number: int


class Stored(Struct, frozen=True, kw_only=True, gc=False):
    """The create at ``number`` answered "written"."""

    number: int


class Unclear(Struct, frozen=True, kw_only=True, gc=False):
    """The create at ``number`` ended otherwise: key exists, timeout, broken connection, 409 or 5xx."""

    number: int


class Judged(Struct, frozen=True, kw_only=True, gc=False):
    """The object at ``number`` was read, then (unless it is ours) the manifest."""

    number: int
    found: Found
    fate: Fate | None = None  # None iff found is MINE


Event = Submit | Finish | Stored | Unclear | Judged


class Create(Struct, frozen=True, kw_only=True, gc=False):
    """Create the block or end mark at ``number``. A repeat uses the same bytes."""

    number: int


class Judge(Struct, frozen=True, kw_only=True, gc=False):
    """Read the object at ``number``, then the manifest unless it is ours, and report Judged."""

    number: int


class Acknowledge(Struct, frozen=True, kw_only=True, gc=False):
    """Blocks [first, until) are durable, as are all before them."""

    first: int
    until: int


class Fail(Struct, frozen=True, kw_only=True, gc=False):
    """Blocks [first, until) are fenced off; from ``not_written_from`` on they are surely not in the log."""

    first: int
    until: int
    not_written_from: int | None


class Marked(Struct, frozen=True, kw_only=True, gc=False):
    """Our end mark is stored."""


Effect = Create | Judge | Acknowledge | Fail | Marked


class Pipeline(Struct, frozen=True, kw_only=True, gc=False):
    """State: [0, acked) acknowledged, [0, sent) handed to the store, nothing from ``limit`` on."""

    sent: int = 0
    acked: int = 0
    stored: frozenset[int] = frozenset()  # out of order, waiting for an earlier one
    mark: int | None = None  # number of our end mark, once sent
    limit: int | None = None  # first number that failed

    @property
    def failed(self) -> bool:
        """Whether a block has failed, after which nothing more is sent."""
        return self.limit is not None


def step(pipeline: Pipeline, event: Event) -> tuple[Pipeline, tuple[Effect, ...]]:
    """Advance by one event."""
    match event:
        case Submit(number=number):
            assert number == pipeline.sent and pipeline.mark is None, "blocks are sent in order"
            if pipeline.failed:
                return pipeline, ()
            return replace(pipeline, sent=number + 1), (Create(number=number),)
        case Finish(number=number):
            assert number == pipeline.sent == pipeline.acked, "a close drains first"
            if pipeline.failed:
                return pipeline, ()
            return replace(pipeline, mark=number), (Create(number=number),)
        case Stored(number=number):
            return _stored(pipeline, number)
        case Unclear(number=number):
            return pipeline, (() if _is_over(pipeline, number) else (Judge(number=number),))
        case Judged(number=number, found=found, fate=fate):
            return _judged(pipeline, number, found, fate)


def _is_over(pipeline: Pipeline, number: int) -> bool:
    return pipeline.limit is not None and number >= pipeline.limit


def _stored(pipeline: Pipeline, number: int) -> tuple[Pipeline, tuple[Effect, ...]]:
    if _is_over(pipeline, number):
        return pipeline, ()
    if number == pipeline.mark:
        return pipeline, (Marked(),)
    stored = pipeline.stored | {number}
    until = pipeline.acked
    while until in stored:
        until += 1
    if until == pipeline.acked:
        return replace(pipeline, stored=stored), ()
    later = frozenset(n for n in stored if n >= until)
    after = replace(pipeline, acked=until, stored=later)
    return after, (Acknowledge(first=pipeline.acked, until=until),)


def _judged(
    pipeline: Pipeline, number: int, found: Found, fate: Fate | None
) -> tuple[Pipeline, tuple[Effect, ...]]:
    if _is_over(pipeline, number):
        return pipeline, ()
    if found is Found.MINE:
        return _stored(pipeline, number)
    assert fate is not None, "the manifest is read whenever the object is not ours"
    if fate.end_block is not None:
        if number <= fate.end_block:
            return _stored(pipeline, number)
        return _fail(pipeline, number, fate.end_block + 1)
    if fate.state is State.OPEN and fate.mine and found is Found.NOTHING:
        if pipeline.failed:
            return _fail(pipeline, number, None)  # nothing is sent after a fault
        return pipeline, (Create(number=number),)
    proven = fate.state is State.OPEN and found is Found.MARK
    return _fail(pipeline, number, number if proven else None)


def _fail(
    pipeline: Pipeline, number: int, not_written_from: int | None
) -> tuple[Pipeline, tuple[Effect, ...]]:
    until = pipeline.limit if pipeline.limit is not None else pipeline.sent
    if number == pipeline.mark:
        until = number + 1
    fail = Fail(first=number, until=until, not_written_from=not_written_from)
    return replace(pipeline, limit=number), (fail,)
