"""Divides a node's memory for Kafka producers' sessions, by ``core/write/session_room.py``."""

from woodpecker.streaming.core.write.session_room import SESSION_BYTES, room_of_log


class SessionMemory:
    """Counts the sessions in all logs of a node. Each leader reports its own once a second."""

    def __init__(self) -> None:
        self._by_log: dict[str, int] = {}
        self._total = 0

    def held_bytes(self) -> int:
        """Return an estimate of the memory that all sessions take."""
        return SESSION_BYTES * self._total

    def report(self, pchannel: str, count: int, part_bytes: int, before: int | None) -> int:
        """Note how many sessions a log has, and return the result of ``room_of_log``."""
        self.forget(pchannel)
        room = room_of_log(
            part_bytes, held=count, held_by_others=self._total, logs=len(self._by_log) + 1,
            before=before,
        )  # fmt: skip
        if count:
            self._by_log[pchannel] = count
            self._total += count
        return room

    def forget(self, pchannel: str) -> None:
        """Stop counting a log that this node no longer leads."""
        self._total -= self._by_log.pop(pchannel, 0)
