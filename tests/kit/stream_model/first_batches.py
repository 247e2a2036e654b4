"""Kafka producers whose sessions are evicted while they are idle [C770, C772].

Two clients have a weakness each. librdkafka takes the success of a batch for that of all earlier
ones, so none may overtake a batch that went to a former leader. KafkaJS takes back all sequence
numbers of a request after any error, so no request may be half refused. Part "stream-first-batches".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.batch_meta import Body, Create, Records, Term
from woodpecker.streaming.core.features import COUNTING
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.write.admission import Refuse, meta_of
from woodpecker.streaming.core.write.kafka_admission import Again, may_overtake, validate_records

FOREVER = 1 << 40
VCID, PRODUCER = 1, 7


class Partition(NamedTuple):
    """One partition at its leader. Each batch has one message, which is a number.

    Attributes:
        session: the sequence numbers that were written since the last eviction.
        held: the oldest sequence number that the producer's connection has had refused.
    """

    messages: tuple[int, ...] = ()
    session: tuple[int, ...] = ()
    held: int | None = None

    @property
    def held_back(self) -> tuple[int, int] | None:
        """``held``, as the rules take it."""
        return None if self.held is None else (0, self.held)

    def refusing(self, sequence: int) -> Partition:
        """Return the partition after it has told a batch to come again."""
        return self._replace(held=sequence if self.held is None else min(self.held, sequence))


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    judge: Callable[..., Records | Again | Refuse] = validate_records
    checks_request: bool = True
    trusts_check: bool = True


RULES = Rules()


def _records(sequence: int) -> Records:
    return Records(
        count=1, size_bytes=1, newest_ms=0, producer=PRODUCER, epoch=0, sequence=sequence
    )


@cache
def _fold(session: tuple[int, ...]) -> Fold:
    fold = Fold()

    def add(body: Body, **more: int) -> None:
        fold.apply(meta_of(fold, body, tick=fold.last_tick + 1, limit=FOREVER, **more))

    add(Term(incarnation="1", features=COUNTING), term=1)
    add(Create(name="c"), vcid=VCID)
    for sequence in session:
        add(_records(sequence), vcid=VCID)
    return fold


def _offer(
    rules: Rules, to: Partition, sequence: int, message: int, *, is_checked: bool = False
) -> tuple[Partition, bool]:
    """Return the partition after a batch, and whether the batch is acknowledged."""
    held_back = to.held_back or ((0, sequence) if is_checked else None)
    judged = rules.judge(
        _fold(to.session), VCID, _records(sequence), tick=FOREVER, held_back=held_back
    )
    if isinstance(judged, Records):
        return Partition((*to.messages, message), (*to.session, sequence)), True
    if isinstance(judged, Again):
        return to._replace(held=None), True
    return (to.refusing(sequence) if judged.refusal.kind is ErrorCode.LATER else to), False


def _loss(partition: Partition, acknowledged: set[int]) -> str | None:
    if lost := acknowledged - set(partition.messages):
        return f"message {min(lost)} was acknowledged, and is not there"
    is_doubled = len(set(partition.messages)) < len(partition.messages)
    return "a message is there twice" if is_doubled else None


class Pipeline(NamedTuple):
    """librdkafka. Each message has its own number as its sequence number.

    Attributes:
        done: the number of messages that it has reported as delivered.
        sent: the first message that it has never sent.
        astray: those that are on their way to a former leader, which will refuse them.
    """

    partition: Partition = Partition()
    done: int = 0
    sent: int = 0
    astray: frozenset[int] = frozenset()


class PipelineModel(Model[Pipeline]):
    """New batches go to any leader at once, and retries go in order."""

    def __init__(self, messages: int, rules: Rules = RULES) -> None:
        self.messages = messages
        self.rules = rules

    def starts(self) -> list[Pipeline]:
        return [Pipeline()]

    def fault(self, state: Pipeline) -> str | None:
        return _loss(state.partition, set(range(state.done)))

    def moves(self, state: Pipeline) -> Iterator[tuple[str, Pipeline]]:
        partition, new = state.partition, state.sent
        if state.done == new:
            yield "the session is evicted", state._replace(partition=partition._replace(session=()))
        yield "the connection breaks", state._replace(partition=partition._replace(held=None))
        if new < self.messages:
            after = state._replace(sent=new + 1)
            yield f"batch {new} goes astray", after._replace(astray=state.astray | {new})
            yield f"batch {new} arrives", self._arrived(after, new)
        for one in sorted(state.astray):
            yield f"batch {one} comes back", state._replace(astray=state.astray - {one})
        if state.done < new and state.done not in state.astray:
            yield f"batch {state.done} is retried", self._arrived(state, state.done)

    def _arrived(self, state: Pipeline, number: int) -> Pipeline:
        partition, is_acknowledged = _offer(self.rules, state.partition, number, number)
        return state._replace(
            partition=partition, done=number + 1 if is_acknowledged else state.done
        )


class Calls(NamedTuple):
    """KafkaJS. Each call has a message for both partitions, which therefore count alike."""

    partitions: tuple[Partition, ...] = (Partition(), Partition())
    done: frozenset[int] = frozenset()


class CallsModel(Model[Calls]):
    """Calls overlap, so any of them may take the next sequence number."""

    def __init__(self, messages: int, rules: Rules = RULES) -> None:
        self.messages = messages
        self.rules = rules

    def starts(self) -> list[Calls]:
        return [Calls()]

    def fault(self, state: Calls) -> str | None:
        return next(filter(None, (_loss(one, set(state.done)) for one in state.partitions)), None)

    def moves(self, state: Calls) -> Iterator[tuple[str, Calls]]:
        first, second = state.partitions
        yield "the quiet session is evicted", state._replace(partitions=(first, _evicted(second)))
        for call in sorted(set(range(self.messages)) - state.done):
            yield from self._request(state, call)

    def _request(self, state: Calls, call: int) -> Iterator[tuple[str, Calls]]:
        sequence, rules = len(state.done), self.rules
        checked = tuple(
            one.refusing(sequence)
            if may_overtake(_fold(one.session), VCID, _records(sequence), one.held_back)
            else None
            for one in state.partitions
        )
        if rules.checks_request and any(one is not None for one in checked):
            held = tuple(new or old for new, old in zip(checked, state.partitions, strict=True))
            yield f"call {call} is refused whole", state._replace(partitions=held)
            return
        first, second = state.partitions
        offer = partial(_offer, rules, is_checked=rules.checks_request and rules.trusts_check)
        ways = {"is written": second}
        if rules.checks_request:
            ways["is written, and evicts its own session"] = _evicted(second)
        for what, quiet in ways.items():
            partitions, answers = zip(
                *(offer(one, sequence, call) for one in (first, quiet)), strict=True
            )
            done = state.done | {call} if all(answers) else state.done
            yield f"call {call} {what}", Calls(partitions, done)


def _evicted(partition: Partition) -> Partition:
    return partition._replace(session=())


def begins_anywhere(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
    """Mutant: any batch starts a session, as on Kafka."""
    more["held_back"] = 0, records.sequence
    return validate_records(fold, vcid, records, **more)


def begins_after_refusal(fold: Fold, vcid: int, records: Records, **more: Any) -> Any:
    """Mutant: any batch starts a session once its connection has had one refused."""
    judge = begins_anywhere if more["held_back"] else validate_records
    return judge(fold, vcid, records, **more)


def _mutant(name: str, model: type[PipelineModel | CallsModel], **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(model, 3, replace(RULES, **rules)))


FIRST_BATCHES = cases.Part(
    name="stream-first-batches",
    worlds=(
        cases.World(
            name="librdkafka sends 5 batches, some to a former leader",
            make=partial(PipelineModel, 5),
            goal=lambda model, state: state.done == model.messages,
        ),
        cases.World(
            name="KafkaJS makes 4 calls that overlap",
            make=partial(CallsModel, 4),
            goal=lambda model, state: len(state.done) == model.messages,
        ),
    ),
    mutants=(
        _mutant("any batch starts a session", PipelineModel, judge=begins_anywhere),
        _mutant(
            "a batch behind a refused one starts it", PipelineModel, judge=begins_after_refusal
        ),
        _mutant("only the unknown partition is refused", CallsModel, checks_request=False),
        _mutant("a checked request is judged again", CallsModel, trusts_check=False),
    ),
)
