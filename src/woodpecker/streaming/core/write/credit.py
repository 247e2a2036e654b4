"""How many bytes a leader lets one Produce stream have unanswered.

Every stream has the usual credit. That cannot fill the window of a log in a bucket, so the
streams that use theirs share what the log's queue can hold, which grows with that window. They leave
a part of the queue to lighter producers, give way to whatever else is queued, and get no more than
the log writes in less than a second.

The usual credit is smaller if the queue is, because one stream would otherwise fill it so far
that all producers of the log are slowed or refused.
"""

from woodpecker.streaming.core.write.admission import SPARED_SHARE

# On a slow link, a wider credit would only make everybody wait longer.
LONGEST_QUEUE_S = 0.75
STEP_BYTES = 2 << 20  # smaller changes are not worth a frame
LEAST_BYTES = 4 << 20  # a full block


def usual_credit(most_bytes: int, *, queue_bytes: int) -> int:
    """Return the credit with which a stream begins, and below which it never falls."""
    return min(most_bytes, max(LEAST_BYTES, int(queue_bytes * (1 - SPARED_SHARE))))


def is_busy(unanswered_bytes: int, usual_bytes: int, *, was_busy: bool) -> bool:
    """Return whether a stream uses enough of its credit to get a share of the queue."""
    return unanswered_bytes > usual_bytes // (4 if was_busy else 2)


def proven_rate(bytes_s: float, *, before_bytes_s: float, burst_bytes_s: float) -> float:
    """Return how much of a period's rate the log can be trusted to keep up.

    Blocks that share a slow link are acknowledged in bursts, so a period can count bytes that were
    sent before it began. A rise counts if the period before confirms it, or if no burst explains it.

    Args:
        burst_bytes_s: what a usual credit, acknowledged at once, adds to the period's rate.
    """
    return max(min(bytes_s, before_bytes_s), bytes_s - burst_bytes_s)


def shared_bytes(*, queue_bytes: int, borrowed_bytes: int, written_bytes_s: float) -> int:
    """Return what the busy streams of a log may have unanswered together.

    Args:
        borrowed_bytes: what the log's window has got from the budget of memory.
    """
    room_bytes = queue_bytes * (1 - SPARED_SHARE) + borrowed_bytes
    return int(min(room_bytes, written_bytes_s * LONGEST_QUEUE_S))


def credit_of(usual_bytes: int, shared: int, *, streams: int, others_bytes: int) -> int:
    """Return the credit of one of the busy ``streams``, while others have queued ``others_bytes``."""
    own_bytes = min(shared // streams, shared - others_bytes)
    return usual_bytes + max(0, own_bytes - usual_bytes) // STEP_BYTES * STEP_BYTES
