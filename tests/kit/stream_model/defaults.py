"""The default retention applies to exactly the topics that asked for it [C180].

Clients change a topic and the default in any order, and the coordinator updates the topic later.
How an age gets from the topic's record into its logs is left to the model of C132.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model
from tests.kit.stream_model.compact import COMPACT, DELETE, Stored

from woodpecker.streaming.core.channels import default_retention, topic_attributes
from woodpecker.streaming.core.channels.default_retention import FOREVER
from woodpecker.streaming.core.channels.topic_attributes import INHERITED, PREFIX, RETENTION

Change = dict[str, Any]  # the keyword arguments of ``default_retention.changed``
Rule = Callable[[Stored, int, Change], Stored]

CHANGES: dict[str, Change] = {
    "the coordinator updates the topic": {},
    "a client sets compact": {"given": COMPACT},
    "a client sets delete": {"given": DELETE},
    "a client copies another channel's attributes": {"given": ((INHERITED, "1000"),)},
    "a native client removes the age limit": {"new_age_s": 0},
    "a client sets retention.ms=-1": {"given": ((PREFIX + RETENTION, "-1"),), "new_age_s": 0},
    "a client sets retention.ms=9000": {"given": ((PREFIX + RETENTION, "9000"),), "new_age_s": 9},
    "a client deletes retention.ms": {
        "without": (PREFIX + RETENTION,),
        "new_age_s": 0,
        "follow": True,
    },
}


class State(NamedTuple):
    """The topic's record, the default, and the age that the user asked for (None: the default)."""

    record: Stored
    default_ms: int
    asked_s: int | None


def _rule(stored: Stored, default_ms: int, change: Change) -> Stored:
    return default_retention.changed(stored, default_ms, **change)


class DefaultsModel(Model[State]):
    """One topic, which begins as a channel without a limit."""

    def __init__(self, rule: Rule = _rule) -> None:
        self.rule = rule

    def starts(self) -> list[State]:
        return [State(((), None), FOREVER, 0)]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [record {after.record}]"

    def fault(self, state: State) -> str | None:
        (attributes, age_s), wanted_s = state.record, state.asked_s
        if topic_attributes.never_expires(attributes):
            wanted_s = 0
        elif wanted_s is None:
            if default_retention.is_outdated(attributes, state.default_ms):
                return None
            wanted_s = max(state.default_ms, 0) // 1000
        return None if (age_s or 0) == wanted_s else f"the age is {age_s}, not {wanted_s}"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for default_ms in (FOREVER, 1000, 2000):
            yield f"the default becomes {default_ms}", state._replace(default_ms=default_ms)
        for name, change in CHANGES.items():
            asked_s = None if "follow" in change else change.get("new_age_s", state.asked_s)
            record = self.rule(state.record, state.default_ms, change)
            yield name, state._replace(record=record, asked_s=asked_s)


def _unlimited_follows(stored: Stored, default_ms: int, change: Change) -> Stored:
    return _rule(stored, default_ms, change or {"follow": stored[1] is None})


def _keeps_following(stored: Stored, default_ms: int, change: Change) -> Stored:
    return _rule(stored, default_ms, {"follow": INHERITED in dict(stored[0]), **change})


def _inherits_once(stored: Stored, default_ms: int, change: Change) -> Stored:
    attributes, age_s = _rule(stored, default_ms, change)
    return default_retention.without_mark(attributes), age_s


_MUTANTS = {
    "every channel without a limit follows": _unlimited_follows,
    "a topic follows although it was given an age": _keeps_following,
    "a topic keeps the first default": _inherits_once,
}
TOPIC_DEFAULTS = cases.Part(
    name="stream-defaults",
    worlds=(cases.World(name="one topic, any changes", make=DefaultsModel),),
    mutants=tuple(
        cases.Mutant(name=name, make=partial(DefaultsModel, rule))
        for name, rule in _MUTANTS.items()
    ),
)
