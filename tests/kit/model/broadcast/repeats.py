"""A model of one key that is repeated while its two channels are created again [C890].

``model.py`` shows that a broadcast which has begun reaches each target once, so that is one move
here. A coordinator may die between taking the key and beginning.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.records import (
    BroadcastKey,
    BroadcastRecord,
    BroadcastResult,
    Life,
    VchannelRecord,
)

NAMES = ("a", "b")
MOST_IDS, LAST_VCID = 5, 5


class World(NamedTuple):
    """The complete state of the model."""

    vcids: tuple[int, ...] = (1, 2)  # of the channels that have the names now
    copies: tuple[int, ...] = ()  # the vcids to which the message was written
    key: BroadcastKey | None = None
    records: tuple[BroadcastRecord | None, ...] = (None,)  # by id; None has never begun
    has_returned: bool = False  # the last move was a call that succeeded


@dataclass(frozen=True, kw_only=True)
class RepeatModel(Model[World]):
    """Generates the moves and checks each state. Mutants replace the fields."""

    ids_of: Callable[[BroadcastKey], Sequence[int]] = broadcasts.ids_of
    successors: Callable[..., list[VchannelRecord]] = broadcasts.successors
    continued: Callable[..., BroadcastRecord] = broadcasts.continued

    def starts(self) -> list[World]:
        return [World()]

    def fault(self, state: World) -> str | None:
        if len(set(state.copies)) < len(state.copies):
            return "a channel has the message twice"
        if state.has_returned and not set(state.vcids) <= set(state.copies):
            return "a call has returned, and a channel lacks the message"
        return None

    def moves(self, state: World) -> Iterator[tuple[str, World]]:
        state = state._replace(has_returned=False)
        vcid = max(state.vcids) + 1
        for at, name in enumerate(NAMES if vcid <= LAST_VCID else ()):
            vcids = (*state.vcids[:at], vcid, *state.vcids[at + 1 :])
            yield f"{name} is created again", state._replace(vcids=vcids)
        if len(state.records) <= MOST_IDS:
            yield from self._calls(state)

    def _calls(self, state: World) -> Iterator[tuple[str, World]]:
        ids = self.ids_of(state.key) if state.key else ()
        done = next(filter(None, (state.records[number] for number in ids)), None)
        targets = [
            VchannelRecord(name=name, vcid=vcid, pchannel="p0", state=Life.ACTIVE)
            for name, vcid in zip(NAMES, state.vcids, strict=True)
        ]
        if done and not (targets := self.successors(done, targets)):
            yield "a call gets the first result", state._replace(has_returned=True)
            return
        number, pairs = len(state.records), tuple((one.name, one.vcid) for one in targets)
        record = BroadcastRecord(id=number, key="k", targets=pairs, payload=b"")
        if done:
            record = self.continued(done, record, targets)
        state = state._replace(key=BroadcastKey(id=number, before=done.id if done else 0))
        yield "a call takes the key and dies", state._replace(records=(*state.records, None))
        missing = broadcasts.missing(record)
        results = [BroadcastResult(channel=name) for name, _ in missing]
        finished = state._replace(
            copies=(*state.copies, *(vcid for _, vcid in missing)),
            records=(*state.records, broadcasts.settled(record, results, {})),
            has_returned=True,
        )
        yield "a call sends the message", finished
