"""Decides how many connections of Kafka's clients one process takes."""

from typing import NamedTuple

from woodpecker.base.text import counted

CONNECTION_BYTES, TLS_CONNECTION_BYTES = 16 << 10, 48 << 10
# Connections use the memory that is left beside the budget, which is two thirds of its size.
BUDGET_SHARE = 0.5
# Each client needs several connections, and waits forever if its first ones have taken all the room.
FEWEST_BY_MEMORY = 256
# The store, the other members and native clients need descriptors too.
SPARED_SHARE, SPARED_MOST = 0.25, 2_000


class ConnectionLimit(NamedTuple):
    """The number of connections, and what to tell the operator once it is reached."""

    most: int
    reason: str


def connection_limit(budget_bytes: int, open_files: int, *, has_tls: bool) -> ConnectionLimit:
    """Return the limit of a process with this budget of memory and this limit on open files."""
    each_bytes = TLS_CONNECTION_BYTES if has_tls else CONNECTION_BYTES
    by_memory = max(int(budget_bytes * BUDGET_SHARE) // each_bytes, FEWEST_BY_MEMORY)
    by_files = open_files - min(int(open_files * SPARED_SHARE), SPARED_MOST)
    if by_files < by_memory:
        remedy = f"of its {open_files} open files. Raise that limit (ulimit -n), or add members"
    else:
        remedy = "of its memory. Give it more, or add members"
    most = min(by_files, by_memory)
    return ConnectionLimit(
        most, f"this process holds {counted(most, 'connection')}, the limit {remedy}"
    )
