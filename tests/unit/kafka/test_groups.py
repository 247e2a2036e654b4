"""What the next coordinator of a group knows when the last one ended in the middle of a rebalance."""

from dataclasses import replace

import pytest
from msgspec import structs

from woodpecker.kafka.groups.rules import ClassicRules
from woodpecker.kafka.groups.values import (
    Beat,
    Event,
    Join,
    Leave,
    LiveGroup,
    Phase,
    Record,
    Reply,
    Sync,
    Tick,
    next_ms,
    restored,
)
from woodpecker.kafka.wire.errors import Error

SESSION_MS = 20_000
NAMES = ("a", "b", "c")


class Coordinator:
    """One after the other: each knows what the one before recorded."""

    def __init__(self) -> None:
        self.group = LiveGroup()
        self.now_ms = 0.0
        self.recorded = None
        self.answers: dict[int, object] = {}

    def take(self, event: Event) -> object:
        """The answer, if there is one yet."""
        rules = ClassicRules(self.group, first_wait_ms=0)
        effects = rules.step([event], self.now_ms)
        self.group = rules.group
        for effect in effects:
            match effect:
                case Record(generation=generation):
                    self.recorded = generation
                case Reply(call=call, answer=answer):
                    self.answers[call] = answer
        return self.answers.get(getattr(event, "call", -1))

    def join(self, call: int, member: str) -> object:
        event = Join(
            call=call,
            member=member,
            fresh_id=member or NAMES[call],
            id_first=False,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=60_000,
            protocol_type="consumer",
            protocols=(("range", b""),),
        )
        return self.take(event)

    def end(self) -> None:
        """The next one takes the group up."""
        self.group, self.answers = restored(self.recorded, self.now_ms), {}


@pytest.fixture
def three() -> Coordinator:
    """Three members share the partitions."""
    made = Coordinator()
    for call in range(3):
        made.join(call, "")
    made.join(10, "a")  # it was alone in the first generation
    for call, member in enumerate(NAMES):
        made.take(Sync(call=20 + call, member=member, generation=made.group.generation))
    assert made.group.phase is Phase.STABLE
    assert set(made.group.members) == set(NAMES)
    return made


def leaves(group: Coordinator) -> None:
    assert group.take(Leave(call=30, member="b")) is Error.NONE


def dies(group: Coordinator) -> None:
    members = group.group.members
    silent = structs.replace(members["b"], dead_ms=group.now_ms)
    group.group = replace(group.group, members={**members, "b": silent})
    group.take(Tick())


@pytest.mark.parametrize("goes", [leaves, dies])
def test_nobody_waits_for_a_member_that_has_gone(three: Coordinator, goes) -> None:
    number = three.group.generation
    goes(three)
    three.end()
    assert next_ms(three.group) == three.now_ms
    three.take(Tick())
    # Those that had not heard of the rebalance hear of it, and may commit until they join.
    beat = Beat(call=40, member="a", generation=number)
    assert three.take(beat) is Error.REBALANCE_IN_PROGRESS
    assert three.join(41, "a") is None
    three.join(42, "c")
    assert {three.answers[call].error for call in (41, 42)} == {Error.NONE}
    assert three.group.generation == number + 1
    assert set(three.group.members) == {"a", "c"}
