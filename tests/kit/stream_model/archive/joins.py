"""A join copies block after block, while its leader dies, the channel is trimmed and the log splits.

One channel begins with two slices, each in its own object. Rewriting a slice without its trimmed
head is a join of one part. Splits are atomic here, as ``splits/handover.py`` shows them to be.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.splits.family import Family, Log, reports_of
from tests.kit.stream_model.splits.folds import (
    ROOT,
    fold_of,
    with_channels,
    written,
)

from woodpecker.streaming.core.archive import freeing
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.records import (
    DEFAULT_POLICY,
    ArchiveObject,
    ChangeArchives,
    Extension,
    Replacement,
    Slice,
)
from woodpecker.streaming.core.batch_meta import Body, Cut, Records
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits import needs
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.node.archive.checked_blocks import Kept, kept_in

VCID = 2  # the first split moves it
FIRST_SEQ, MESSAGES = 4, 4
# The first trim ends within a block, and the second drops a whole part.
STARTS = (2, 3)
COPYING, UPLOADED, CHECKED = range(3)


class Block(NamedTuple):
    """Messages under one checksum, which matches unless ``is_refused``."""

    offsets: range
    is_damaged: bool = False
    is_refused: bool = False

    @property
    def end_offset(self) -> int:
        return self.offsets.stop

    @property
    def end_seq(self) -> int:
        return FIRST_SEQ + self.offsets.stop

    def damaged(self) -> Block:
        return Block(self.offsets, is_damaged=True, is_refused=True)


class Stored(NamedTuple):
    """An object with one slice, and the leader and the log that wrote it."""

    token: int
    leader: int
    log: str
    blocks: tuple[Block, ...] = ()

    def described(self) -> ArchiveObject:
        return ArchiveObject(self.token, self.leader, 0, 1)

    def as_slice(self) -> Slice:
        first, end = self.blocks[0].offsets.start, self.blocks[-1].offsets.stop
        seqs = FIRST_SEQ + first, FIRST_SEQ + end
        return Slice(self.token, 0, 1, 0, 0, first, end, *seqs, *seqs, 0, end - first, 1)


PARTS = (
    Stored(1, 0, ROOT, (Block(range(1)), Block(range(1, 3)))),
    Stored(2, 0, ROOT, (Block(range(3, 4)),)),
)


class Join(NamedTuple):
    """A join that has read the indexes. ``left`` has the token and number of each uncopied block."""

    old: tuple[tuple[int, int], ...]
    left: tuple[tuple[int, int], ...]
    new: Stored
    step: int = COPYING


class State(NamedTuple):
    """Everything. The youngest log has the channel, and ``leader`` counts its changes of leader.

    Attributes:
        rotten: the messages that were damaged where they were stored.
        read_to, reads_in: the reader's next offset, and the token of the slice that it looked up.
        backup: the fold that a running backup has copied. It holds all logs.
    """

    family: Family
    objects: frozenset[Stored] = frozenset(PARTS)
    leader: int = 0
    join: Join | None = None
    rotten: range = range(0)
    read_to: int = 0
    reads_in: int = 0
    backup: bytes = b""

    @property
    def log(self) -> Log:
        return self.family.logs[-1]

    @property
    def fold(self) -> Fold:
        return fold_of(self.log.now)

    def blocks_of(self, token: int) -> tuple[Block, ...]:
        """Return an object's blocks, or none if it does not exist."""
        return next((one.blocks for one in self.objects if one.token == token), ())

    def with_log(self, log: Log) -> State:
        return self._replace(family=self.family.with_log(log))

    def after(self, body: Body, vcid: int = 0) -> State:
        return self.with_log(self.log._replace(now=written(self.log.now, body, vcid)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    is_trimmed: Callable[[range, int], bool] = lambda offsets, start: offsets.stop <= start
    is_needed: Callable[..., bool] = needs.is_needed
    counts_as_damage: Callable[..., bool] = Kept.needs
    keeps_checksums: bool = True
    needs_every_block: bool = True
    reads_back: bool = True
    ends_with_its_leader: bool = True
    spares_pending: bool = True
    waits_until_safe: bool = True
    respects_hold: bool = True
    reader_looks_again: bool = True


RULES = Rules()
Moves = Iterator[tuple[str, State]]


@cache
def _first_log() -> bytes:
    log, end = with_channels(), FIRST_SEQ + MESSAGES
    for _ in range(MESSAGES):
        log = written(log, Records(count=1, size_bytes=1, newest_ms=0), VCID)
    extension = Extension(VCID, 0, end, MESSAGES, end, tuple(one.as_slice() for one in PARTS))
    objects = tuple(one.described() for one in PARTS)
    return written(log, ChangeArchives(objects=objects, extensions=(extension,)))


class JoinModel(Model[State]):
    """``beside`` chooses among "kill", "trim", "split", "damage", "reader" and "backup"."""

    def __init__(self, *beside: str, rules: Rules = RULES) -> None:
        self.beside = beside
        self.rules = rules
        # A repeated attempt gets the same token, which keeps the world finite.
        self._tokens: dict[object, int] = {}

    def starts(self) -> list[State]:
        return [State(Family((Log(ROOT, _first_log(), _first_log()),)))]

    def fault(self, state: State) -> str | None:
        if state.backup and (loss := _loss(state, fold_of(state.backup))):
            return f"in the backup, {loss}"
        return _loss(state, state.fold) or self._misjudged_damage(state)

    def _misjudged_damage(self, state: State) -> str | None:
        """A backup or a verification must fail exactly if a retained message is damaged [C576]."""
        kept = kept_in(state.fold, VCID)
        for one in state.fold.archives[VCID].slices:
            for block in state.blocks_of(one.token):
                is_retained = block.offsets[-1] >= kept.offset
                if block.is_refused and self.rules.counts_as_damage(kept, block) != is_retained:
                    return f"a check from offset {kept.offset} misjudges damage in {block.offsets}"
        return None

    def is_tidy(self, state: State) -> bool:
        """Whether only one object is left, without a trimmed block. This must stay within reach."""
        ends = [one.blocks[0].offsets.stop for one in state.objects]
        return bool(state.rotten) or (len(ends) == 1 and ends[0] > state.fold.offsets[VCID].start)

    def moves(self, state: State) -> Moves:
        yield from self._begin(state) if state.join is None else self._continue(state, state.join)
        yield from self._leaders(state)
        yield from self._sweeps(state)
        for start in STARTS if "trim" in self.beside else ():
            if state.fold.offsets[VCID].start < start:
                cut = Cut(before=FIRST_SEQ + start, offset=start)
                yield f"a user trims to {start}", state.after(cut, VCID)
        if "damage" in self.beside and (part := PARTS[0]) in state.objects:
            objects = state.objects - {part} | {_damaged(part)}
            yield "a part rots", state._replace(objects=objects, rotten=part.blocks[-1].offsets)
        if "reader" in self.beside and state.read_to < MESSAGES:
            yield "the reader continues", self._read(state)
        if "backup" in self.beside and state.backup:
            yield "the backup ends", state._replace(backup=b"")
        elif "backup" in self.beside:
            yield "a backup holds and copies the logs", state._replace(backup=state.log.now)

    def _begin(self, state: State) -> Moves:
        slices, start = state.fold.archives.of(VCID).slices, state.fold.offsets[VCID].start
        old = tuple(one.location for one in slices)
        left = tuple(
            (one.token, number)
            for one in slices
            for number, block in enumerate(state.blocks_of(one.token))
            if not self.rules.is_trimmed(block.offsets, start)
        )
        token = self._tokens.setdefault((state.leader, left), len(self._tokens) + len(PARTS) + 1)
        if (len(old) > 1 or left[0][1]) and not state.blocks_of(token):
            join = Join(old, left, Stored(token, state.leader, state.log.name))
            yield "a join reads the indexes", state._replace(join=join)

    def _continue(self, state: State, join: Join) -> Moves:
        ended, new = state._replace(join=None), join.new
        yield "the join fails, or its process is killed", ended
        if join.left:
            yield from self._copy(state, join)
        elif join.step == COPYING and new.blocks:
            after = state._replace(join=join._replace(step=UPLOADED))
            yield "the upload is completed", after._replace(objects=state.objects | {new})
            if "damage" in self.beside:
                objects = state.objects | {_damaged(new)}
                yield "the upload is stored with damage", after._replace(objects=objects)
        elif join.step == UPLOADED and (new in state.objects or not self.rules.reads_back):
            yield "the object is read back", state._replace(join=join._replace(step=CHECKED))
        elif join.step == CHECKED:
            change = Replacement(VCID, join.old, (new.as_slice(),))
            is_leader = new.leader == state.leader or not self.rules.ends_with_its_leader
            if is_leader and archive.may_replace(state.fold, change, DEFAULT_POLICY):
                (record,) = archive.records_of([change], {new.token: new.described()})
                yield "the join is recorded", ended.after(record)

    def _copy(self, state: State, join: Join) -> Moves:
        token, number = join.left[0]
        found = state.blocks_of(token)[number : number + 1]
        if not self.rules.keeps_checksums:
            found = tuple(one._replace(is_refused=False) for one in found)
        sound = tuple(one for one in found if not one.is_refused)
        if sound or not self.rules.needs_every_block:
            new = join.new._replace(blocks=join.new.blocks + sound)
            yield "a block is copied", state._replace(join=Join(join.old, join.left[1:], new))

    def _leaders(self, state: State) -> Moves:
        """A leader that was replaced may continue its join for any number of steps."""
        log, splits = state.log, state.family.splits
        if log.safe != log.now:
            yield "the log is sealed", state.with_log(log._replace(safe=log.now))
        if splits and log.reported != log.safe:
            yield "the child reports", state.with_log(log._replace(reported=log.safe))
        replaced = state._replace(leader=state.leader + 1)
        if "kill" in self.beside and state.leader == len(splits):
            yield "a new leader takes over", replaced
            yield "the buffer is lost", replaced.with_log(log._replace(now=log.safe))
        if "split" in self.beside and not splits and not state.backup:
            yield "the log is split", replaced._replace(family=state.family.split())

    def _sweeps(self, state: State) -> Moves:
        if state.backup and self.rules.respects_hold:
            return
        layout, reports = LayoutRecord(splits=state.family.splits), reports_of(state.family.logs)
        pending = 0
        if state.join and state.join.new.leader == state.leader and self.rules.spares_pending:
            pending = state.join.new.token
        for log in state.family.logs:
            fold = fold_of(log.now)
            safe = fold_of(log.safe if self.rules.waits_until_safe else log.now).next_seq
            for one in sorted(state.objects) if freeing.may_delete(fold.next_seq, safe) else ():
                if (
                    one.log == log.name
                    and one.token not in (pending, *fold.archive_objects)
                    and not self.rules.is_needed(layout, log.name, reports, one.token, one.leader)
                ):
                    after = state._replace(objects=state.objects - {one})
                    yield f"{log.name} deletes object {one.token}", after

    def _read(self, state: State) -> State:
        kept, start = state.fold.archives.of(VCID), state.fold.offsets[VCID].start
        if not state.reads_in:
            read_to = max(state.read_to, start)
            token = kept.slices[kept.at_offset(read_to)].token
            return state._replace(read_to=read_to, reads_in=token)
        blocks = state.blocks_of(state.reads_in)
        if not blocks and state.read_to >= start and not self.rules.reader_looks_again:
            raise Broken("the reader reports a retained message as lost")
        block = next((one for one in blocks if one.offsets.stop > state.read_to), None)
        if block is None:
            return state._replace(reads_in=0)
        if state.read_to not in block.offsets:
            raise Broken(f"S1: the reader skips offset {state.read_to}")
        return state._replace(read_to=block.offsets.stop)


def _damaged(stored: Stored) -> Stored:
    return stored._replace(blocks=(*stored.blocks[:-1], stored.blocks[-1].damaged()))


def _loss(state: State, fold: Fold) -> str | None:
    start = fold.offsets[VCID].start
    blocks = [block for one in fold.archives[VCID].slices for block in state.blocks_of(one.token)]
    found = [offset for block in blocks for offset in block.offsets if offset >= start]
    if found != list(range(start, MESSAGES)):
        return f"the channel starts at {start}, and its slices have the offsets {found}"
    for block in blocks:
        if block.is_damaged and not block.is_refused:
            return "a damaged block has a matching checksum"
        if block.is_damaged and block.offsets != state.rotten:
            return "a sound block was replaced by a damaged copy"
    return None
