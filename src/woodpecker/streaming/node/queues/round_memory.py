"""Holds memory for one round of a queue's deliveries, until the workers' outboxes count them."""

from woodpecker.streaming.node.memory import Reservation


class RoundMemory(Reservation):
    """Only a round's first handout waits in line. Further ones take what is spare."""

    def extend(self, size_bytes: int, more_bytes: int) -> bool:
        """Return whether a round of this size may grow. If not, ``on_turn`` starts the next one."""
        if not size_bytes or self.is_waiting:
            return self.ask(more_bytes)
        if not (is_covered := self.grow(size_bytes + more_bytes)):
            self._on_turn()
        return is_covered
