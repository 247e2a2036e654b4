"""How many sessions of Kafka producers a log may hold, and which topic waits when they are many.

The fold keeps every session that may still retry, so only admission can bound them. It may look at
the member's memory, because the fold of every version accepts any number of recent sessions [C10].

A log has the room that the member's other logs leave in its part of the memory, and at least
an equal share of that part. If that is less than it holds, as after a failover, its room falls only
as its sessions end, so that its small topics continue.

A topic may start a session while it holds less than four times the room that is still free.
So the topic that holds the most waits first, and always leaves room for the others.

A new session evicts old ones. So one is always admitted if old ones are overdue.

Without new sessions, the leader writes ``Limit`` records for that purpose.
"""

from woodpecker.streaming.core.fold import Fold

SESSION_BYTES = 256  # with five batches, and its place in a table that has just grown
HELD_PER_FREE = 4
# However little memory there is, a log has room for this multiple of the fold's limit. One topic
# can then hold what a whole log could before memory was considered.
LEAST_ROOM = HELD_PER_FREE + 1
# Sessions are overdue once they could have been evicted for this fraction of their protected time.
# Without the delay, a topic that has to wait would take the place of each session that ends.
OVERDUE_DIVISOR = 16
# A log that holds too many sessions keeps this fraction of their number free.
SPARE_DIVISOR = 16
LEAST_SWEPT = 1_000  # Fewer sessions are not worth a write to an idle log.


def room_of_log(
    part_bytes: int, *, held: int, held_by_others: int, logs: int, before: int | None
) -> int:
    """Return how many sessions a log may hold from now on.

    Args:
        logs: how many of the member's logs have sessions, including this one.
        before: the last result, or None if the log has just been opened.
    """
    room, kept = part_bytes // SESSION_BYTES, held + held // SPARE_DIVISOR
    return max(room - held_by_others, room // logs, kept if before is None else min(kept, before))


def room_of(fold: Fold, memory_room: int) -> int:
    """Return the bound of a log's sessions, given the result of ``room_of_log``."""
    return max(memory_room, LEAST_ROOM * fold.limits.sessions)


def needs_sweep(fold: Fold, tick: int) -> bool:
    """Return whether the leader should write a record to evict overdue sessions."""
    table = fold.kafka_sessions
    if len(table) < LEAST_SWEPT:
        return False
    kept_us = table.kept_us(fold.limits)
    return table.has_idle(tick - kept_us - kept_us // OVERDUE_DIVISOR, fold.open_txns)


def crowding(fold: Fold, vcid: int, *, tick: int, memory_room: int) -> int | None:
    """Return None if a channel may start a session, or else how many its topic holds in this log."""
    table = fold.kafka_sessions
    allowed = HELD_PER_FREE * (room_of(fold, memory_room) - len(table))
    if len(table) < allowed:
        return None
    held = sum(map(table.counts.__getitem__, fold.vchannels.of_same_topic(vcid)))
    if held < allowed:
        return None
    young_us = fold.limits.session_young_us
    overdue_tick = tick - young_us - young_us // OVERDUE_DIVISOR
    return None if table.has_idle(overdue_tick, fold.open_txns) else held
