"""Two clients change a log's options and note them, and any earlier metadata may return [C580].

Current metadata must never be blamed. Once both clients are done, the last note must have the
current options, and every earlier state with other noted options must be blamed.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.log.rules.staleness import lacks_options


class Client(NamedTuple):
    """Its next step, the options that it wants or has read, and what else it has read."""

    step: str
    options: str
    number: int = 0
    listed: tuple[int, str] = (0, "")


class State(NamedTuple):
    """The first note is that of the log's name."""

    clients: tuple[Client, ...]
    options: str = "a"
    number: int = 0
    note: tuple[int, str] = (0, "a")
    earlier: frozenset[tuple[int, str]] = frozenset()


@dataclass(frozen=True, kw_only=True)
class OptionNotesModel(Model[State]):
    """The fields are the rules that a mutant may replace."""

    raises_number: bool = True
    reads_again: bool = True

    def starts(self) -> list[State]:
        return [State((Client("alter", "b"), Client("alter", second))) for second in "ac"]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for at, client in enumerate(state.clients):
            if client.step != "done":
                moved, after = self._step(client, state)
                clients = (*state.clients[:at], moved, *state.clients[at + 1 :])
                yield f"client {at}: {client.step}", after._replace(clients=clients)

    def _step(self, client: Client, state: State) -> tuple[Client, State]:
        match client.step:
            case "alter":
                # A change that is undone before it has been noted leaves no trace.
                if state.note == (state.number, state.options):
                    state = state._replace(earlier=state.earlier | {state.note})
                client, state = client._replace(step="list"), state._replace(options=client.options)
            case "list":
                client = client._replace(step="read the number", listed=state.note)
            case "read the number":
                client = client._replace(step="read the manifest", number=state.number)
            case "read the manifest":
                is_noted = client.listed == (client.number, state.options)
                client = client._replace(
                    step="done" if is_noted else "raise", options=state.options
                )
            case "raise" if client.number != state.number:
                client = client._replace(step="list")
            case "raise":
                client = client._replace(step="note", number=client.number + 1)
                state = state._replace(number=state.number + self.raises_number)
            case "note":
                state = state._replace(note=max(state.note, (client.number, client.options)))
                client = client._replace(step="read again" if self.reads_again else "done")
            case _:
                client = client._replace(step="done" if client.options == state.options else "list")
        return client, state

    def fault(self, state: State) -> str | None:
        def is_blamed(number: int, options: str) -> bool:
            return lacks_options(
                noted=state.note[0], recorded=number, are_equal=options == state.note[1]
            )

        if is_blamed(state.number, state.options):
            return "current metadata is called old"
        if any(client.step != "done" for client in state.clients):
            return None
        if state.note[1] != state.options:
            return "the last note has old options"
        if any(one[1] != state.options and not is_blamed(*one) for one in state.earlier):
            return "old options are overlooked"
        return None
