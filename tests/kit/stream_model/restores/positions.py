"""A reader never resumes in a history that is not the one it has read [C130, C131].

Any backup may be restored at any time, including one that is older or newer than the last restore.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup import history
from woodpecker.streaming.core.values import Position

NOW_US, DAY_US = 1_800_000_000_000_000, 86_400_000_000


class Store(NamedTuple):
    """A log. Each entry is its term and the number of restores before it was written."""

    entries: tuple[tuple[int, int], ...]
    forks: tuple[tuple[int, int, int], ...] = ()  # seq, last term and next term

    @property
    def term(self) -> int:
        """The term of the current leader."""
        return self.entries[-1][0]


class State(NamedTuple):
    """``read`` is the store as it was when the reader saved the position at its end."""

    store: Store
    read: Store | None = None
    backups: frozenset[Store] = frozenset()
    restores: int = 0


@dataclass(frozen=True, kw_only=True)
class PositionsModel(Model[State]):
    """One log of up to four entries, two backups and two restores. Mutants replace the fields."""

    term_after_restore: Callable[[Iterable[int], int], int] = history.term_after_restore
    is_cut_off: Callable[[Position, history.Fork], bool] = history.is_cut_off
    copies_forks: bool = True

    def starts(self) -> list[State]:
        return [State(Store(((1, 0),)))]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [{after.store}]"

    def fault(self, state: State) -> str | None:
        if state.read is None:
            return None
        position = Position(len(state.read.entries), term=state.read.term)
        forks = (
            history.Fork(seq=seq, last_term=last, next_term=following, offsets={})
            for seq, last, following in state.store.forks
        )
        is_refused = any(self.is_cut_off(position, fork) for fork in forks)
        if state.store.entries[: position.seq] == state.read.entries:
            return "a position that the log still has is refused" if is_refused else None
        return None if is_refused else "the reader resumes after entries that it never saw"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        store = state.store
        if len(store.entries) < 4:
            for move, term in (("a message", store.term), ("a new leader", store.term + 1)):
                entries = (*store.entries, (term, state.restores))
                yield move, state._replace(store=store._replace(entries=entries))
        if state.read is None:
            yield "the reader saves its position", state._replace(read=store)
        if state.restores == 2:
            return
        if len(state.backups) < 2:
            yield "a backup", state._replace(backups=state.backups | {store})
        for backup in sorted(state.backups):
            count = state.restores + 1
            term = self.term_after_restore([backup.term], NOW_US + count * DAY_US)
            forks = backup.forks if self.copies_forks else ()
            restored = Store(
                (*backup.entries, (term + 1, count)),
                (*forks, (len(backup.entries), backup.term, term)),
            )
            yield "a restore", state._replace(store=restored, restores=count)
