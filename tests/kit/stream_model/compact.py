"""Age never deletes messages of a compacted topic [C37]. Part "stream-compact".

The coordinator changes the age in the log first and the topic's record second, and may crash in
between. The leader may trim at any time. The topic may have been stored by release 81fc9c8.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import topic_attributes
from woodpecker.streaming.core.channels.topic_attributes import (
    POLICY,
    PREFIX,
    RETENTION,
    Attributes,
)

Stored = tuple[Attributes, int | None]

COMPACT: Attributes = ((PREFIX + POLICY, "compact"),)
DELETE: Attributes = ((PREFIX + POLICY, "compact,delete"),)
REQUESTS: dict[str, tuple[Attributes, int | None]] = {
    "compact": (COMPACT, None),
    "delete": (DELETE, None),
    "retention": (((PREFIX + RETENTION, "5000"),), 5),
}


class State(NamedTuple):
    """The topic's record, the age in its log, and what the coordinator and the leader are doing."""

    record: Stored
    log_age_s: int | None
    may_delete: bool  # the last policy that was stored, or one asked for since, includes delete
    to_store: tuple[Stored, bool] | None = None  # the second step, and whether it ends may_delete
    is_checked: bool = False
    has_deleted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    changed: Callable[..., Stored] = topic_attributes.changed
    must_set_ages: Callable[..., bool] = topic_attributes.must_set_ages
    blocks_trim: Callable[[Attributes], bool] = topic_attributes.never_expires


RULES = Rules()


class CompactModel(Model[State]):
    """One topic under ``rules``."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        return [State((COMPACT, 2), 2, may_delete=False), State((DELETE, 2), 2, may_delete=True)]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [record {after.record}, age in the log {after.log_age_s}]"

    def fault(self, state: State) -> str | None:
        return "age deleted messages of a compacted topic" if state.has_deleted else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.to_store is None:
            for name, (given, age_s) in REQUESTS.items():
                yield f"a client sets {name}", self._begin(state, given, age_s)
            if topic_attributes.needs_repair(*state.record):
                yield "the coordinator repairs", self._begin(state, (), None)
        else:
            record, is_compact = state.to_store
            may_delete = state.may_delete and not is_compact
            done = state._replace(record=record, to_store=None, may_delete=may_delete)
            yield "the coordinator writes the record", done
            yield "the coordinator crashes", state._replace(to_store=None)
        yield "another leader takes over", state._replace(is_checked=False)
        if state.log_age_s is not None and not self.rules.blocks_trim(state.record[0]):
            yield "the leader checks the policy", state._replace(is_checked=True)
        if state.log_age_s is not None and state.is_checked:
            yield "the leader trims by age", state._replace(has_deleted=not state.may_delete)

    def _begin(self, state: State, given: Attributes, new_age_s: int | None) -> State:
        after = self.rules.changed(*state.record, given=given, without=(), new_age_s=new_age_s)
        must_set = self.rules.must_set_ages(state.record[1], after[1], dict(given))
        is_told = must_set or new_age_s is not None
        return state._replace(
            log_age_s=after[1] if is_told else state.log_age_s,
            may_delete=state.may_delete or given == DELETE,
            to_store=(after, given == COMPACT),
        )


def _keeps_age(attributes: Attributes, age_s: int | None, **change: Attributes) -> Stored:
    """Mutant: a change of the policy leaves the age as it is."""
    return tuple((dict(attributes) | dict(change["given"])).items()), age_s


def _mutant(name: str, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    return cases.Mutant(name=name, make=partial(CompactModel, changed))


COMPACTED = cases.Part(
    name="stream-compact",
    worlds=(cases.World(name="one topic, any changes and crashes", make=CompactModel),),
    mutants=(
        _mutant("the leader trims without checking the policy", blocks_trim=lambda _: False),
        _mutant("compact leaves the age in force", changed=_keeps_age),
        _mutant("only a changed age is written", must_set_ages=lambda old, new, _: old != new),
    ),
)
