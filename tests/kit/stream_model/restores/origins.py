"""A position is accepted only by a partition that has all the messages before it [C802].

Channels are created in two stores, written, backed up, and restored as further channels.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.history import Fork, History
from woodpecker.streaming.core.values import PartitionId, Position

GAP = 5  # a restored log begins after the longest log of its channel
MOST_CHANNELS, MOST_MESSAGES = 3, 3


class Partition(NamedTuple):
    """Each message is its seq and the term in which it was written. No two logs share a term."""

    vcid: int
    created: int
    term: int
    end: int = 0
    messages: tuple[tuple[int, int], ...] = ()
    originals: tuple[tuple[int, int], ...] = ()
    ancestors: tuple[tuple[int, int], ...] = ()  # the term and the restored end of each
    begin: int = 0

    @property
    def history(self) -> History:
        """The fork with which a restored log begins."""
        if not self.ancestors:
            return History()
        fork = Fork(
            seq=self.begin, last_term=self.ancestors[-1][0], next_term=self.term, offsets={},
            originals={self.vcid: dict(self.originals)},
        )  # fmt: skip
        return History((fork,))


class State(NamedTuple):
    """``read`` is a partition as it was when the reader saved the position at its end."""

    partitions: tuple[Partition, ...]
    read: Partition | None = None
    backup: Partition | None = None


@dataclass(frozen=True, kw_only=True)
class OriginsModel(Model[State]):
    """Up to three channels and three messages. Mutants replace the fields."""

    origin_of: Callable[[Partition], PartitionId] = lambda one: PartitionId(
        one.vcid, 0, one.created
    )
    restored_end: Callable[[Partition], int] = lambda backup: backup.end
    inherits: bool = True

    def starts(self) -> list[State]:
        return [State((Partition(vcid=1, created=1, term=1),))]

    def fault(self, state: State) -> str | None:
        if (read := state.read) is None:
            return None
        position = Position(read.end, term=read.term).of(self.origin_of(read))
        for one in state.partitions:
            history, own = one.history, PartitionId(one.vcid, 0, one.created)
            refusal = history.refusal_of_origin(position, own, "c") or history.refusal(position)
            has_it = one.term == read.term or read.end <= dict(one.ancestors).get(read.term, -1)
            if has_it and refusal is not None:
                return "a position that the partition has is refused"
            before = tuple(message for message in one.messages if message[0] < read.end)
            if refusal is None and (before != read.messages or one.created != read.created):
                return "the reader resumes after messages that it never saw, or that are gone"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        partitions, term = state.partitions, len(state.partitions) + 1
        for at, one in enumerate(partitions):
            if len({message for each in partitions for message in each.messages}) < MOST_MESSAGES:
                grown = one._replace(end=one.end + 1, messages=(*one.messages, (one.end, one.term)))
                changed = (*partitions[:at], grown, *partitions[at + 1 :])
                yield f"a message in channel {at}", state._replace(partitions=changed)
            if state.read is None:
                yield f"the reader saves its position in channel {at}", state._replace(read=one)
            yield f"a backup of channel {at}", state._replace(backup=one)
        if len(partitions) == MOST_CHANNELS:
            return
        for vcid, where in ((term, "this store"), (1, "another store")):
            new = Partition(vcid=vcid, created=term, term=term)
            yield f"a new channel in {where}", state._replace(partitions=(*partitions, new))
        if (backup := state.backup) is not None:
            earlier = backup.history.originals_of(backup.vcid) if self.inherits else {}
            restored = backup._replace(
                vcid=term, term=term, begin=backup.end + GAP, end=backup.end + GAP,
                originals=(*earlier.items(), (backup.vcid, self.restored_end(backup))),
                ancestors=(*backup.ancestors, (backup.term, backup.end)),
            )  # fmt: skip
            yield "a restore", state._replace(partitions=(*partitions, restored))
