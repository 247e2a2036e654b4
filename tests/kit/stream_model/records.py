"""A Kafka producer, a reader by offset and a group's commits, over owners of one log that replace one another.

The log becomes durable batch by batch; what an owner had in flight when it was replaced is lost. Each answer may
be lost, and then the client sends again. Part "stream-records".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from msgspec import structs
from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.logs import EMPTY, Logs

from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Commit, Create, Records, Term
from woodpecker.streaming.core.features import COUNTING
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.write.admission import Refuse, meta_of
from woodpecker.streaming.core.write.kafka_admission import Again, validate_records

FOREVER = 1 << 40
VCID, PRODUCER, GROUP = 1, 7, "g"
COUNTS = (2, 1, 1)  # records of the producer's batches
FIRST = tuple(sum(COUNTS[:at]) for at in range(len(COUNTS)))  # their sequences


class Owner(NamedTuple):
    """One life: the log as it has sequenced it, and what of that it knows to be durable."""

    view: int
    acked: int
    held: int = -1  # on the producer's connection: first sequence that was refused for the moment


class Sent(NamedTuple):
    """One batch of the producer. ``to``: the owner whose answer it waits for; -1: it has to be sent."""

    to: int = -1
    rests_on: int = (
        EMPTY  # the answer is given when this is durable; EMPTY: it is refused for the moment
    )
    offset: int = -1  # in the answer
    is_done: bool = False
    is_new: bool = False  # it has never been sent, and need not wait for earlier batches


class State(NamedTuple):
    """Everything. The last owner is the newest one."""

    log: int
    owners: tuple[Owner, ...]
    batches: tuple[Sent, ...]
    shown: int  # the log up to the end that a reader was shown
    committing: tuple[int, int] | None  # by which owner, and what has to be durable
    committed: int  # acknowledged
    wanted: int  # what a new member must get at least; -1: nobody asks
    asked: int  # owner that has proven itself since; -1: none
    cuts: int
    refusals: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    judge: Callable[..., Records | Again | Refuse] = validate_records
    new_fold: Callable[[], Fold] = Fold
    shows_acked: bool = True
    proves: bool = True
    waits_for_log: bool = True


RULES = Rules()


def forgets_refused(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
    """Mutant: what follows a batch that was refused for the moment is taken."""
    return validate_records(fold, vcid, records, **{**more, "held_back": (0, records.sequence)})


def begins_anywhere(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
    """Mutant: any batch starts a session, unless this connection has had one refused."""
    judge = validate_records if more["held_back"] else forgets_refused
    return judge(fold, vcid, records, **more)


def written_before(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
    """Mutant: the same, and what lies below the beginning of a session counts as written."""
    session = fold.kafka_sessions.of(vcid, records.producer)
    if session is not None and records.sequence < session.results[0].sequence:
        return Again(offset=session.results[0].offset)
    return forgets_refused(fold, vcid, records, **more)


def every_time_anew(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
    """Mutant: a repeat is written again."""
    found = validate_records(fold, vcid, records, **more)
    return records if isinstance(found, Again) else found


class CountsBatches(Fold):
    """Mutant: a batch is one message."""

    def apply(self, meta: BatchMeta) -> None:
        before = self.offsets.get(meta.column.vcid)
        super().apply(meta)
        if before is not None and isinstance(meta.column.body, Records):
            self.offsets[meta.column.vcid] = structs.replace(before, next=before.next + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A world."""

    owners: int = 2
    batches: int = 2
    cuts: int = 0
    refusals: int = 0
    commits: int = 0
    is_eager: bool = False  # new batches go to any owner, wherever the earlier ones are

    def __str__(self) -> str:
        return (
            f"{self.owners} owners, {self.batches} batches, {self.cuts} cuts, {self.refusals} refusals, "
            f"{self.commits} commits{', an eager producer' if self.is_eager else ''}"
        )


class RecordsModel(Model[State]):
    """A world of ``setup`` under ``rules``."""

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self.setup = setup
        self.rules = rules
        self.logs = Logs(rules.new_fold)

    def starts(self) -> list[State]:
        log = self._term(EMPTY, 1)
        log = self._add(log, Create(name="c"), VCID)
        return [
            State(
                log=log,
                owners=(Owner(log, log),),
                batches=(Sent(is_new=self.setup.is_eager),) * self.setup.batches,
                shown=log,
                committing=None,
                committed=0,
                wanted=-1,
                asked=-1,
                cuts=self.setup.cuts,
                refusals=self.setup.refusals,
            )
        ]

    def tell(self, before: State, move: Any, after: State) -> str:
        return f"{' '.join(map(str, move))}   [log ends at {self.logs.end(after.log)}]"

    def _add(self, log: int, body: Body, vcid: int = 0, term: int = 0) -> int:
        fold = self.logs.fold(log)
        tick = fold.last_tick + 1
        return self.logs.add(
            log, meta_of(fold, body, tick=tick, limit=FOREVER, vcid=vcid, term=term)
        )

    def _term(self, log: int, term: int) -> int:
        return self._add(log, Term(incarnation=str(term), features=COUNTING), term=term)

    # --- rules ---

    def fault(self, state: State) -> str | None:
        """Offsets stand for one record for ever; what is acknowledged is there, once, in its order."""
        if self.logs.shared(state.shown, state.log) not in (state.shown, state.log):
            return "a reader was shown an offset that stands for another record now"
        written: dict[int, int] = {}
        next_offset, last = 0, -1
        for meta in self.logs.batches(state.log):
            body = meta.column.body
            if not isinstance(body, Records):
                continue
            if meta.column.offset != next_offset:
                return f"two records have the offset {meta.column.offset}"
            if body.sequence <= last:
                return "a batch is there twice, or behind one that was sent after it"
            written[body.sequence] = meta.column.offset
            next_offset, last = next_offset + body.count, body.sequence
        for at, batch in enumerate(state.batches):
            if batch.is_done and written.get(FIRST[at]) != batch.offset:
                return f"batch {at} was acknowledged at offset {batch.offset}, and is not there"
        return None

    # --- moves ---

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        if state.owners[-1].view != state.log:
            log = self.logs.towards(state.log, state.owners[-1].view)
            yield ("the log takes a batch",), state._replace(log=log)
        if len(state.owners) < self.setup.owners:
            view = self._term(state.log, len(state.owners) + 1)
            after = state._replace(log=view, owners=(*state.owners, Owner(view, view)))
            yield ("a new owner takes the log over",), after
        for number, owner in enumerate(state.owners):
            acked = self.logs.shared(owner.view, state.log)
            if acked != owner.acked:
                heard = self._with(state, number, owner._replace(acked=acked))
                yield ("owner", number, "hears what is durable"), heard
            yield from self._read(state, number, owner)
            if self.setup.commits:
                yield from self._commit(state, number, owner)
        yield from self._producer(state)

    def _with(self, state: State, number: int, owner: Owner) -> State:
        owners = state.owners
        return state._replace(owners=(*owners[:number], owner, *owners[number + 1 :]))

    def _is_newest(self, state: State, number: int) -> bool:
        return number == len(state.owners) - 1

    def _read(self, state: State, number: int, owner: Owner) -> Iterator[tuple[Any, State]]:
        end = owner.acked if self.rules.shows_acked else owner.view
        if self.logs.shared(end, state.shown) == state.shown != end:
            yield ("owner", number, "shows all there is"), state._replace(shown=end)

    # --- the producer ---

    def _producer(self, state: State) -> Iterator[tuple[Any, State]]:
        for at, batch in enumerate(state.batches):
            if batch.is_done:
                continue
            if batch.to >= 0:
                yield from self._answer(state, at, batch)
                continue
            before = [one for one in state.batches[:at] if not one.is_done]
            may_overtake = batch.is_new and not any(one.is_new for one in before)
            for number in range(len(state.owners)):
                if may_overtake or all(one.to == number for one in before):
                    yield from self._send(state, at, number)
        if state.cuts and any(batch.to >= 0 for batch in state.batches):
            batches = tuple(one if one.to < 0 else Sent() for one in state.batches)
            owners = tuple(owner._replace(held=-1) for owner in state.owners)
            cut = state._replace(batches=batches, owners=owners, cuts=state.cuts - 1)
            yield ("the producer's connections break",), cut

    def _put(self, state: State, at: int, batch: Sent) -> State:
        batches = state.batches
        return state._replace(batches=(*batches[:at], batch, *batches[at + 1 :]))

    def _send(self, state: State, at: int, number: int) -> Iterator[tuple[Any, State]]:
        owner, sequence = state.owners[number], FIRST[at]
        held = sequence if owner.held < 0 else min(sequence, owner.held)
        refused = self._with(state, number, owner._replace(held=held))
        refused = self._put(refused, at, Sent(number))
        if state.refusals:
            later = refused._replace(refusals=state.refusals - 1)
            yield ("owner", number, "has no room for batch", at), later
        records = Records(
            count=COUNTS[at],
            size_bytes=1,
            newest_ms=0,
            producer=PRODUCER,
            epoch=0,
            sequence=sequence,
        )
        judged = self.rules.judge(
            self.logs.fold(owner.view),
            VCID,
            records,
            tick=FOREVER,
            held_back=None if owner.held < 0 else (0, owner.held),
        )
        what = ("owner", number, "gets batch", at)
        match judged:
            case Records():
                view = self._add(owner.view, judged, VCID)
                offset = self.logs.batches(view)[-1].column.offset
                after = self._with(state, number, owner._replace(view=view, held=-1))
                yield what, self._put(after, at, Sent(number, view, offset))
            case Again(offset=offset):
                yield what, self._put(state, at, Sent(number, owner.view, offset))
            case Refuse(refusal=refusal) if refusal.kind is ErrorCode.LATER:
                yield (*what, "and refuses it for the moment"), refused
            case Refuse():
                yield from self._refuse(state, at, number, refused, what)

    def _refuse(
        self, state: State, at: int, number: int, refused: State, what: Any
    ) -> Iterator[tuple[Any, State]]:
        """A gap, said when it is proven: a client that left none gives up."""
        if not self._is_newest(state, number):
            yield (*what, "and finds out that it was replaced"), refused
        elif any(not one.is_done for one in state.batches[:at]):
            yield (*what, "behind a gap"), self._put(state, at, Sent(number))
        else:
            raise Broken("an orderly producer is told of a gap, and gives up", move=what)

    def _answer(self, state: State, at: int, batch: Sent) -> Iterator[tuple[Any, State]]:
        owner = state.owners[batch.to]
        if batch.rests_on == EMPTY:
            yield ("the producer hears that batch", at, "was refused"), self._put(state, at, Sent())
        elif self.logs.shared(owner.acked, batch.rests_on) == batch.rests_on:
            done = batch._replace(is_done=True, to=-1, rests_on=EMPTY)
            yield ("batch", at, "is acknowledged"), self._put(state, at, done)
        elif self.logs.shared(state.log, batch.rests_on) not in (state.log, batch.rests_on):
            yield ("batch", at, "fails: the owner was replaced"), self._put(state, at, Sent())

    # --- the group ---

    def _commit(self, state: State, number: int, owner: Owner) -> Iterator[tuple[Any, State]]:
        """One member commits 1, 2, ...; a new one asks where to begin."""
        is_lost = self.logs.shared(owner.view, state.log) not in (owner.view, state.log)  # it ends
        if state.committing is None and state.committed < self.setup.commits and not is_lost:
            offsets = ((VCID, Committed(offset=state.committed + 1, leader_epoch=-1, metadata="")),)
            view = self._add(owner.view, Commit(group=GROUP, offsets=offsets))
            after = self._with(state, number, owner._replace(view=view))
            yield ("owner", number, "gets a commit"), after._replace(committing=(number, view))
        elif state.committing is not None and state.committing[0] == number:
            yield from self._commit_answer(state, owner, state.committing[1])
        if state.wanted < 0:
            yield ("a new member asks for offsets",), state._replace(wanted=state.committed)
        elif state.asked != number and self._is_newest(state, number):
            yield ("owner", number, "proves that it leads"), state._replace(asked=number)
        if state.wanted >= 0 and (state.asked == number or not self.rules.proves):
            self._begin(state, number, owner)
            yield ("owner", number, "answers the member"), state._replace(wanted=-1, asked=-1)

    def _commit_answer(
        self, state: State, owner: Owner, rests_on: int
    ) -> Iterator[tuple[Any, State]]:
        is_durable = self.logs.shared(owner.acked, rests_on) == rests_on
        if is_durable or not self.rules.waits_for_log:
            done = state._replace(committing=None, committed=state.committed + 1)
            yield ("the commit is acknowledged",), done
        elif self.logs.shared(state.log, rests_on) not in (state.log, rests_on):
            yield ("the commit fails: the owner was replaced",), state._replace(committing=None)

    def _begin(self, state: State, number: int, owner: Owner) -> None:
        group = self.logs.fold(owner.view).groups.get(GROUP)
        found = 0 if group is None else dict(group.offsets)[VCID].offset
        if found < state.wanted:
            raise Broken(
                f"{state.wanted} was committed, a new member begins at {found}",
                move=("owner", number, "answers the member"),
            )


def is_all_written(_model: RecordsModel, state: State) -> bool:
    """The producer has got everything through."""
    return all(batch.is_done for batch in state.batches)


def _world(setup: Setup, *, is_large: bool = False) -> cases.World:
    make = partial(RecordsModel, setup)
    return cases.World(name=str(setup), make=make, is_large=is_large, goal=is_all_written)


def _mutant(name: str, setup: Setup, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    return cases.Mutant(name=name, make=partial(RecordsModel, setup, changed))


REFUSED = Setup(owners=1, refusals=1)
COMMITS = Setup(batches=0, commits=2)
EAGER = Setup(is_eager=True)

RECORDS = cases.Part(
    name="stream-records",
    worlds=(
        _world(Setup(cuts=1)),
        _world(replace(REFUSED, cuts=1, batches=3)),
        _world(Setup(refusals=1)),
        _world(COMMITS),
        _world(replace(EAGER, cuts=1, refusals=1)),
        _world(replace(EAGER, batches=3, cuts=1, refusals=1), is_large=True),
        _world(Setup(owners=3, batches=3, cuts=1, refusals=1), is_large=True),
    ),
    mutants=(
        _mutant("readers see what is not durable", Setup(), shows_acked=False),
        _mutant("a batch counts as one message", Setup(), new_fold=CountsBatches),
        _mutant("a repeat is written again", Setup(cuts=1), judge=every_time_anew),
        _mutant("the second batch overtakes the first", REFUSED, judge=forgets_refused),
        _mutant(
            "the second batch overtakes the first at a new owner", EAGER, judge=begins_anywhere
        ),
        _mutant("below the beginning counts as written", REFUSED, judge=written_before),
        _mutant("commits answered before they are durable", COMMITS, waits_for_log=False),
        _mutant("a replaced owner tells offsets", COMMITS, proves=False),
    ),
)
