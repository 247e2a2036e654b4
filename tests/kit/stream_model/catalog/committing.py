"""Commits share their questions, while their topic is deleted and created again [C641].

No offset may be acknowledged for a topic that had been replaced when its commit arrived. Each
incarnation of the topic has a number, which stands for the vcids of its partitions.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import catalog

INCARNATIONS, COMMITS, PARTITIONS = 3, 3, 2
COORDINATOR, STORE = "the coordinator", "the store"


class Question(NamedTuple):
    """A shared question. ``commits`` has the incarnation at the arrival of each."""

    to: str
    commits: frozenset[int]
    answer: int = 0  # until it is asked


class State(NamedTuple):
    """The topic, the member's copy of it, and the questions that are not finished."""

    topic: int = 1
    copy: int = 1
    arrived: int = 0
    questions: frozenset[Question] = frozenset()
    problem: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    has_same_partitions: Callable[..., bool] = catalog.has_same_partitions
    joins_open_question: bool = False
    reads_store: bool = True


RULES = Rules()


class CommittingModel(Model[State]):
    """One member under ``rules``."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [topic {after.topic}, copy {after.copy}]"

    def fault(self, state: State) -> str | None:
        return state.problem

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.topic < INCARNATIONS:
            yield "the topic is created again", state._replace(topic=state.topic + 1)
        if state.arrived < COMMITS:
            counted = state._replace(arrived=state.arrived + 1)
            yield "a commit arrives", self._join(counted, COORDINATOR, frozenset([state.topic]))
        for one in state.questions:
            rest = state._replace(questions=state.questions - {one})
            if one.answer:
                yield f"{one.to} names topic {one.answer}", self._receive(rest, one)
            else:
                asked = rest.questions | {one._replace(answer=state.topic)}
                yield f"{one.to} is asked", rest._replace(questions=asked)
            if one.to == COORDINATOR:
                yield "the coordinator is silent", self._give_up(rest, one)

    def _join(self, state: State, to: str, commits: frozenset[int]) -> State:
        joined = {
            one
            for one in state.questions
            if one.to == to and (not one.answer or self.rules.joins_open_question)
        }
        grown = {one._replace(commits=one.commits | commits) for one in joined}
        questions = (state.questions - joined) | (grown or {Question(to, commits)})
        return state._replace(questions=questions)

    def _give_up(self, state: State, question: Question) -> State:
        if self.rules.reads_store:
            return self._join(state, STORE, question.commits)
        return _acknowledge(state, question, state.copy)

    def _receive(self, state: State, question: Question) -> State:
        if question.to == COORDINATOR:
            # The model in copying.py shows that a late reply undoes nothing.
            copy = max(state.copy, question.answer)
            return _acknowledge(state._replace(copy=copy), question, copy)
        copied, stored = (state.copy, PARTITIONS), (question.answer, PARTITIONS)
        is_same = self.rules.has_same_partitions(copied, stored)
        return _acknowledge(state, question, state.copy if is_same else question.answer)


def _acknowledge(state: State, question: Question, topic: int) -> State:
    if topic >= max(question.commits):
        return state
    return state._replace(problem="an offset was acknowledged for the topic's predecessor")
