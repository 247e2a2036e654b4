"""A subscription covers the partitions that are added [C150] [C151] [C152]. Part "stream-growth".

The coordinator adds one partition at a time, and may crash after any step. Meanwhile a client
creates and deletes one subscription, one partition after another and with a new filter each time.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model
from tests.kit.stream_model import key_order, moved_keys

from woodpecker.streaming.core.channels import inheritance
from woodpecker.streaming.core.records import Life, VchannelRecord

NAME = "s"
MOST_PARTITIONS = 4
MOST_CREATIONS = 2


class State(NamedTuple):
    """The channel, and the next step of the coordinator and of the client. "" means idle."""

    record: VchannelRecord
    original: int  # the number of partitions that the channel was created with
    known: int  # the number that the client knows
    filters: tuple[int, ...] = (0,) * MOST_PARTITIONS  # 0 where there is no subscription
    coordinator: str = ""
    copied: int = 0  # the filter that the coordinator has read
    client: tuple[tuple[str, int], ...] = ()  # its remaining steps, each with a partition
    promise: str = "none"  # where the subscription belongs when those are done
    creations: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    of_whole_channel: Callable[..., Mapping[str, int]] = inheritance.of_whole_channel
    outdated: Callable[..., list[str]] = inheritance.outdated
    scoped: Callable[..., VchannelRecord] = inheritance.scoped
    needs_cover: Callable[[VchannelRecord], bool] = inheritance.needs_cover
    copies_first: bool = True
    client_waits: bool = True
    client_extends: bool = True
    client_asks_again: bool = True


RULES = Rules()


class GrowthModel(Model[State]):
    """One channel and one subscription under ``rules``."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        record = VchannelRecord(name="c", vcid=1, pchannel="p0", state=Life.ACTIVE)
        new = [State(replace(record, partitions=n, covered=n), n, n) for n in (1, 2)]
        # An earlier version has grown this channel from two partitions to three.
        old = State(replace(record, partitions=3), 2, 3, creations=1)
        return [
            *new,
            old._replace(filters=(1, 1, 0, 0), promise="whole once covered"),
            old._replace(filters=(1, 0, 0, 0), promise="single"),
        ]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [{after.record.partitions} partitions, filters {after.filters}]"

    def fault(self, state: State) -> str | None:
        is_pending = state.promise == "whole once covered" and self.rules.needs_cover(state.record)
        if state.client or is_pending:
            return None
        count = state.record.partitions
        reach = {"none": 0, "single": 1}.get(state.promise, count)
        expected = (state.creations,) * reach + (0,) * (count - reach)
        found = state.filters[:count]
        return None if found == expected else f"the partitions have {found}, not {expected}"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        yield from self._coordinator_moves(state)
        yield from self._client_step(state) if state.client else self._client_calls(state)

    def _coordinator_moves(self, state: State) -> Iterator[tuple[str, State]]:
        record, count = state.record, state.record.partitions
        idle = state._replace(coordinator="", copied=0)
        if state.coordinator:
            yield "the coordinator crashes", idle
        match state.coordinator:
            case "":
                found = [_listed(one) for one in state.filters[:count]]
                wanted = self.rules.of_whole_channel(record, found, range(state.original))
                read = state._replace(copied=wanted.get(NAME, 0))
                if count < MOST_PARTITIONS:
                    step = "prepare" if self.rules.copies_first else "publish"
                    yield "a growth reads the subscriptions", read._replace(coordinator=step)
                if self.rules.needs_cover(record):
                    yield "the second pass reads them", read._replace(coordinator="cover")
            case "prepare":
                own = state.filters[count]
                if self.rules.outdated(_listed(own), _listed(state.copied)):
                    own = 0
                after = _with(state, count, own or state.copied)
                yield "it prepares the new partition", after._replace(coordinator="publish")
            case "publish":
                yield "it publishes", idle._replace(record=replace(record, partitions=count + 1))
            case "cover":
                gaps = [at for at in range(1, count) if state.copied and not state.filters[at]]
                for at in gaps:
                    yield f"it copies to partition {at}", _with(state, at, state.copied)
                if not gaps:
                    yield "it is done", idle._replace(record=inheritance.covered(record, count))

    def _client_calls(self, state: State) -> Iterator[tuple[str, State]]:
        if state.promise != "none":
            steps = (("delete", 0), ("settle", 0))
            yield "the client deletes", state._replace(client=steps, promise="none")
        elif state.creations < MOST_CREATIONS:
            state = state._replace(creations=state.creations + 1)
            whole = (*(("create", at) for at in reversed(range(state.known))), ("settle", 0))
            yield "the client subscribes", state._replace(client=whole, promise="whole")
            single = (("confine", 0), ("create", 0))
            yield "it subscribes to partition 0", state._replace(client=single, promise="single")

    def _client_step(self, state: State) -> Iterator[tuple[str, State]]:
        (step, at), count = state.client[0], state.record.partitions
        state = state._replace(client=state.client[1:])
        if step in ("create", "delete"):
            value = 0 if step == "delete" else state.filters[at] or state.creations
            yield f"the client {step}s in partition {at}", _with(state, at, value)
            return
        if step == "settle" and state.promise == "whole" and state.known == count:
            yield "no coordinator answers", state._replace(promise="whole once covered")
        if state.coordinator and self.rules.client_waits:
            return
        record = self.rules.scoped(state.record, NAME, is_single=step == "confine")
        if step == "settle":
            action, first = ("delete", 1) if state.promise == "none" else ("create", state.known)
            known = count if self.rules.client_extends else state.known
            steps = [(action, number) for number in range(first, known)]
            if steps and action == "create" and self.rules.client_asks_again:
                steps.append(("settle", 0))
            state = state._replace(known=known, client=tuple(steps))
        yield "the coordinator answers the client", state._replace(record=record)


def _listed(value: int) -> dict[str, int]:
    return {NAME: value} if value else {}


def _with(state: State, at: int, value: int) -> State:
    return state._replace(filters=(*state.filters[:at], value, *state.filters[at + 1 :]))


def _never_clears(record: VchannelRecord, name: str, *, is_single: bool) -> VchannelRecord:
    return inheritance.scoped(record, name, is_single=True) if is_single else record


def _mutant(name: str, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    return cases.Mutant(name=name, make=partial(GrowthModel, changed))


GROWTH = cases.Part(
    name="stream-growth",
    worlds=(
        cases.World(name="one subscription, any growths and crashes", make=GrowthModel),
        *key_order.WORLDS,
        moved_keys.WORLD,
    ),
    mutants=(
        *key_order.MUTANTS,
        *moved_keys.MUTANTS,
        _mutant("partitions are published before they inherit", copies_first=False),
        _mutant("there is no second pass", needs_cover=lambda _: False),
        _mutant("the copies of an interrupted growth stay", outdated=lambda *_: []),
        _mutant("the client does not wait for a growth", client_waits=False),
        _mutant("the client ignores the new count", client_extends=False),
        _mutant("the client asks for the count only once", client_asks_again=False),
        _mutant("a single partition is not recorded", scoped=lambda record, *_, **__: record),
        _mutant("a name stays confined after its deletion", scoped=_never_clears),
        _mutant(
            "a gap in the original partitions is filled",
            of_whole_channel=lambda record, found, _: inheritance.of_whole_channel(
                record, found, ()
            ),
        ),
    ),
)
