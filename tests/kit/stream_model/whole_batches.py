"""A client hands out each transaction once and whole, wherever its stream breaks [C800, C801].

A state is the list of events so far, which is played on the client's own ``Consumer``.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from tests.kit.model.checker import Model

from woodpecker.streaming.client.read.consumer import Asked, Consumer
from woodpecker.streaming.core.values import ANYTHING, NO_STOP, Position, Start, StartForm
from woodpecker.streaming.frames import Data, Messages, Started

State = tuple[str, ...]
SENDS, TAKES, BREAKS = "the leader sends a part", "the program reads", "the stream breaks"
TRANSACTIONS = [[(1, 0), (1, 1)], [(2, 0), (2, 1)]]  # the seq and the index of each message
MESSAGES = [message for transaction in TRANSACTIONS for message in transaction]
MOST_BREAKS = 2


class KeepingParts(Consumer):
    """A mutant that keeps the parts of an unfinished batch when its stream breaks."""

    def on_detached(self) -> None:
        self.is_on = False


class DroppingAllParts(Consumer):
    """A mutant that also drops the parts of a batch whose end has arrived."""

    def on_detached(self) -> None:
        super().on_detached()
        self._joined = []


@dataclass(frozen=True, kw_only=True)
class JoiningModel(Model[State]):
    """Two transactions of two parts, and two broken streams. Mutants replace the fields."""

    consumer: type[Consumer] = Consumer
    marks_parts: bool = True

    def starts(self) -> list[State]:
        return [()]

    def fault(self, state: State) -> str | None:
        lists, unsent = self._play((*state, *[TAKES] * len(MESSAGES)))
        if lists != TRANSACTIONS[: len(lists)]:
            return f"the program gets {lists}"
        return None if unsent or lists == TRANSACTIONS else "a transaction is never handed out"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if self._play(state)[1]:
            yield SENDS, (*state, SENDS)
        if state[-1:] == (SENDS,) or state[-2:] == (SENDS, TAKES):
            yield TAKES, (*state, TAKES)
        if state.count(BREAKS) < MOST_BREAKS:
            yield BREAKS, (*state, BREAKS)

    def _play(self, events: State) -> tuple[list[list[tuple[int, int]]], int]:
        """Return the lists that the program has got, and how many parts the leader still has."""
        start = Start(form=StartForm.POSITION)
        asked = Asked(vcid=1, start=start, stop=NO_STOP, where=ANYTHING, ticks=False, whole=True)
        consumer, lists = self.consumer(1, asked, 1 << 20), []
        unsent: list[tuple[int, int]] = []
        for event in (BREAKS, *events):
            if event == BREAKS:
                consumer.on_detached()
                start = consumer.subscribe().start
                begin = Position(start.value, start.index)
                consumer.on_started(
                    Started(consumer=1, position=begin, tail=begin, marks_ends=True)
                )
                unsent = [message for message in MESSAGES if Position(*message) >= begin]
            elif event == SENDS:
                seq, index = unsent.pop(0)
                more = self.marks_parts and (seq, index + 1) in MESSAGES
                consumer.on_data(
                    Data(
                        consumer=1, seqs=[seq], indexes=[index], ticks=[seq], cost_bytes=1,
                        messages=Messages(payloads=[b""]), more=more,
                    )
                )  # fmt: skip
            else:
                while (delivery := consumer.take()) is not None and not delivery.messages:
                    pass
                if delivery is not None:
                    positions = [message.position for message in delivery.messages]
                    lists.append([(one.seq, one.index) for one in positions])
        return lists, len(unsent)
