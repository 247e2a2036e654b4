"""Counts the memory that only a full garbage collection of this process can free."""


class Garbage:
    """Whoever drops a large structure with reference cycles adds its size here."""

    def __init__(self) -> None:
        self.size_bytes = 0


GARBAGE = Garbage()
