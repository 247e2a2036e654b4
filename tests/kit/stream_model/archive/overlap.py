"""Several rounds of one leader are in flight at once [C430, C431].

There is one channel. A round begins, ends its gathering, uploads and is recorded in four moves.
Takeovers, checkpoints and deletion are left to ``model.py``, so the log may be trimmed at once.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.archive import stories
from tests.kit.stream_model.archive.model import FOREVER
from tests.kit.stream_model.archive.stories import FIRST_SEQ, VCID, Message
from tests.kit.stream_model.logs import EMPTY, Logs

from woodpecker.streaming.core.archive import pacing, timing
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.expiry import Expiry, limits_of
from woodpecker.streaming.core.archive.overlap import Part, Unrecorded
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension
from woodpecker.streaming.core.batch_meta import Body, Create, Delete, ExactCut, Keep, Term
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.read.start import moves_start
from woodpecker.streaming.core.removal import NOT_HELD
from woodpecker.streaming.core.splits.records import Cede
from woodpecker.streaming.core.splits.slots import Cession, slot_of
from woodpecker.streaming.core.write.admission import meta_of
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

BEHIND_MS = 2_000  # how far a consumer lags, and the step of the clock
CHANGES: dict[str, Body] = {
    "is trimmed": ExactCut(before=FIRST_SEQ + 1, offset=1, removed_end=(FIRST_SEQ, 1)),
    "loses its retention age": Keep(retention_age_s=None),
    "is deleted": Delete(),
    "is split off": Cede(
        cession=Cession(parent="p0", child="p1", below=VCID + 1, slots=(slot_of(VCID),))
    ),
}


class Stage(Enum):
    """How far a round has come. It holds its object in memory until that is uploaded."""

    GATHERING = auto()
    UPLOADING = auto()
    UPLOADED = auto()


class Round(NamedTuple):
    """The fields of a ``Part``. While it gathers, ``is_abandoned`` is that of the previous part."""

    extension: Extension
    cut: ExactCut | None = None
    limits: tuple[int | None, int | None] | None = None
    is_abandoned: bool = False
    stage: Stage = Stage.GATHERING
    begun_ms: int = 0


class State(NamedTuple):
    """Everything. ``written_ms`` has the time of each batch of the story so far."""

    log: int
    rounds: tuple[Round, ...] = ()
    written_ms: tuple[int, ...] = ()
    trimmed: int = 0
    is_changed: bool = False
    now_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A world, in which any round may fail.

    Attributes:
        change: the key in ``CHANGES`` of what may happen to the channel once.
        is_held: whether a subscription holds all messages.
        has_follower: whether time passes, and a consumer reads each message after ``BEHIND_MS``.
    """

    story: str = "three messages"
    change: str = ""
    expires: bool = False
    is_held: bool = False
    has_follower: bool = False
    tail_bytes: int = DEFAULTS.tail_bytes

    def __str__(self) -> str:
        flags = {
            f"a channel that {self.change}": self.change,
            "expiry": self.expires,
            "a subscription": self.is_held,
            "a consumer that lags": self.has_follower,
            "little memory": self.tail_bytes < DEFAULTS.tail_bytes,
        }
        return ", ".join(["overlapping rounds", self.story, *filter(flags.get, flags)])


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    add: Callable[[Unrecorded, Part, Part | None], None] = Unrecorded.add
    may_record: Callable[[Unrecorded, Part], bool] = Unrecorded.may_record
    abandon: Callable[[Unrecorded, Part], None] = Unrecorded.abandon
    record_delay_ms: Callable[..., float] = timing.record_delay_ms
    most_uploads: Callable[[StreamSettings], int] = pacing.most_uploads
    cuts_see_unrecorded: bool = True
    reads_from_low: bool = True
    records_low: bool = True


RULES = Rules()
Moves = Iterator[tuple[str, State]]


class OverlapModel(Model[State]):
    """A world of ``setup`` under ``rules``."""

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self.setup = setup
        self.rules = rules
        self._settings = replace(DEFAULTS, tail_bytes=setup.tail_bytes)
        self._story = stories.STORIES[setup.story]
        self._logs = Logs()
        self._judged: dict[tuple[int, int], str | None] = {}

    def starts(self) -> list[State]:
        log = self._add(EMPTY, Term(incarnation="i", features=LEVEL))
        age_s = 1 if self.setup.expires else None
        return [State(self._add(log, Create(name="ch", retention_age_s=age_s)))]

    def _add(self, log: int, body: Body) -> int:
        fold = self._logs.fold(log)
        meta = meta_of(fold, body, tick=fold.next_seq + 1, limit=FOREVER, term=1, vcid=VCID)
        return self._logs.add(log, meta)

    def _unrecorded(self, state: State) -> tuple[Unrecorded, list[Part]]:
        """Build the leader's table, and return it with the part of each round."""
        unrecorded = Unrecorded(self._logs.fold(state.log))
        parts = [Part(one.extension, one.cut, one.limits, one.is_abandoned) for one in state.rounds]
        for one, part in zip(state.rounds, parts, strict=True):
            if one.stage is not Stage.GATHERING and not one.is_abandoned:
                unrecorded.add(part, None)
        return unrecorded, parts

    def _read(self, log: int, read_from: int, start: int) -> list[Message]:
        """Return the committed messages from ``start`` on that a reader at ``read_from`` gets."""
        batches = self._logs.batches(log)
        found = set(map(stories.message_of, stories.deliveries(batches, read_from, start)))
        return [one for one in stories.committed(batches) if one in found]

    # ------------------------------------------------------------------------------- invariants

    def fault(self, state: State) -> str | None:
        fold = self._logs.fold(state.log)
        objects = sum(one.stage is not Stage.UPLOADED for one in state.rounds)
        if objects * self._settings.archive_object_bytes > self.setup.tail_bytes:
            return "the objects in flight take more memory than the tail buffers"
        if VCID not in fold.vchannels:
            return None
        kept = fold.archives.of(VCID)
        copied_ms = state.written_ms[: kept.end_offset] if self.setup.has_follower else ()
        if any(state.now_ms <= at_ms + BEHIND_MS for at_ms in copied_ms):
            return "a consumer must ask the store for a message that memory has"
        first = next((one for one in state.rounds if not one.is_abandoned), None)
        if first is not None and first.extension.from_seq != kept.end_seq:
            return "C430: new rounds continue a part that can never be recorded"
        if (state.log, state.trimmed) not in self._judged:
            self._judged[state.log, state.trimmed] = self._misread(state.log, state.trimmed)
        return self._judged[state.log, state.trimmed]

    def _misread(self, log: int, trimmed: int) -> str | None:
        fold, batches = self._logs.fold(log), self._logs.batches(log)
        kept, start = fold.archives.of(VCID), fold.offsets[VCID].start
        got = stories.messages_in(kept.slices, batches)
        got += self._read(log, max(archive.log_low(fold, VCID), trimmed), kept.end_seq)
        committed = stories.committed(batches)
        removed = [one for one in committed if one.offset < start]
        if removed + [one for one in got if one.offset >= start] != committed:
            return f"S1: a consumer gets {got} of {committed}, and the start is {start}"
        if removed and self.setup.is_held:
            return "C123: a message is removed although a subscription holds it"
        if removed and fold.starts[VCID] != (removed[-1].seq, 1):
            return "C122: the start does not say where the removed messages end"
        return None

    # ------------------------------------------------------------------------------------ moves

    def moves(self, state: State) -> Moves:
        rounds = state.rounds
        if VCID in self._logs.fold(state.log).vchannels:
            yield from self._surroundings(state)
        if rounds and rounds[-1].stage is Stage.GATHERING:
            yield "the newest round has gathered", self._gathered(state)
        else:
            yield from self._beginnings(state)
        for at, one in enumerate(rounds):
            if one.stage is Stage.UPLOADING:
                after = (*rounds[:at], one._replace(stage=Stage.UPLOADED), *rounds[at + 1 :])
                yield f"round {at} in flight is uploaded", state._replace(rounds=after)
        if rounds and rounds[0].stage is Stage.UPLOADED and not self._must_wait(state):
            yield "the oldest round has its turn", self._ended(state, has_failed=False)
        if rounds and rounds[0].stage is Stage.UPLOADING:
            yield "the oldest round fails", self._ended(state, has_failed=True)

    def _surroundings(self, state: State) -> Moves:
        told, change = len(state.written_ms), self.setup.change
        if told < len(self._story):
            log, times = self._add(state.log, self._story[told]), (*state.written_ms, state.now_ms)
            yield "a producer writes", state._replace(log=log, written_ms=times)
        if change and state.rounds and not state.is_changed:
            log = self._add(state.log, CHANGES[change])
            yield f"the channel {change}", state._replace(log=log, is_changed=True)
        if (point := archive.needed_from(self._logs.fold(state.log))) > FIRST_SEQ:
            yield f"the log is trimmed to {point}", state._replace(trimmed=point)
        if self.setup.has_follower and state.now_ms < 3 * BEHIND_MS:
            yield "time passes", state._replace(now_ms=state.now_ms + BEHIND_MS)

    def _beginnings(self, state: State) -> Moves:
        fold = self._logs.fold(state.log)
        objects = sum(one.stage is Stage.UPLOADING for one in state.rounds)
        has_room = objects < self.rules.most_uploads(self._settings)
        if not has_room or VCID not in fold.uncopied or len(state.rounds) == len(self._story):
            return
        unrecorded, _ = self._unrecorded(state)
        after = unrecorded.newest(VCID)
        before = fold.archives.of(VCID) if after is None else after.extension
        batches, end = self._logs.batches(state.log), stories.stable_seq(fold)
        offset = max(meta.column.offset for meta in batches[:end]) + 1
        if offset <= before.end_offset:
            return
        read_from = fold.uncopied[VCID]
        if after is not None and not self.rules.reads_from_low:
            read_from = before.end_seq
        found = self._read(state.log, max(read_from, state.trimmed), before.end_seq)
        messages = [one for one in found if one.seq < end]
        low = batches[end].column.low if end < len(batches) else fold.low
        bounds = VCID, before.end_seq, end, offset, low if self.rules.records_low else end
        slices = (stories.slice_of(end, messages),) if messages else ()
        new = Round(Extension(*bounds, slices), begun_ms=state.now_ms)
        yield "a round begins to copy", state._replace(rounds=(*state.rounds, new))
        earlier = unrecorded if self.rules.cuts_see_unrecorded else Unrecorded(fold)
        removed_end = max([earlier.removed_end(VCID), *((one.seq, 1) for one in messages)])
        cut, limits = (
            ExactCut(before=end, offset=offset, removed_end=removed_end),
            limits_of(fold, VCID),
        )
        expiry = Expiry(tick=FOREVER, held_seq=FIRST_SEQ if self.setup.is_held else NOT_HELD)
        if any(limits) and expiry.covers(cut, end):
            new = Round(Extension(*bounds), cut, limits, begun_ms=state.now_ms)
            yield "a round begins to skip", state._replace(rounds=(*state.rounds, new))

    def _gathered(self, state: State) -> State:
        *earlier, one = state.rounds
        unrecorded, _ = self._unrecorded(state)
        part = Part(one.extension)
        self.rules.add(unrecorded, part, Part(one.extension, is_abandoned=one.is_abandoned))
        one = one._replace(stage=Stage.UPLOADING, is_abandoned=part.is_abandoned)
        return state._replace(rounds=(*earlier, one))

    def _must_wait(self, state: State) -> bool:
        one = state.rounds[0]
        tail = timing.Buffered(seqs=range(self._logs.end(state.log)), size_bytes=1, free_bytes=0)
        age_ms = state.now_ms - one.begun_ms
        delay_ms = self.rules.record_delay_ms(one.extension.end_seq, age_ms, tail, self._settings)
        return self.setup.has_follower and delay_ms > 0

    def _ended(self, state: State, *, has_failed: bool) -> State:
        """Record or abandon the oldest round."""
        unrecorded, (oldest, *parts) = self._unrecorded(state)
        continued = unrecorded.newest(VCID)
        if not has_failed and self.rules.may_record(unrecorded, oldest):
            return state._replace(log=self._recorded(state.log, oldest), rounds=state.rounds[1:])
        self.rules.abandon(unrecorded, oldest)
        if parts and state.rounds[-1].stage is Stage.GATHERING and continued is not None:
            parts[-1] = continued
        later = zip(state.rounds[1:], parts, strict=True)
        rounds = tuple(one._replace(is_abandoned=part.is_abandoned) for one, part in later)
        return state._replace(rounds=rounds)

    def _recorded(self, log: int, part: Part) -> int:
        fold = self._logs.fold(log)
        if VCID not in fold.vchannels:
            raise Broken("a round extends a channel that has left the log")
        if part.cut is not None and moves_start(fold, VCID, part.cut):
            if not any(limits_of(fold, VCID)):
                raise Broken("messages expire in a channel without a retention")
            log = self._add(log, part.cut)
        objects = {one.token: ArchiveObject(one.token, 1, 0, 1) for one in part.extension.slices}
        (record,) = archive.records_of([part.extension], objects)
        return self._add(log, record)
