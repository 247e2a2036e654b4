"""How many requests to a bucket may be in flight at once, so that they fill the link and no more.

The right number is the bandwidth times the delay, and neither is known. Each finished request therefore
casts a vote. One that was not much slower than the fastest shows that the link has room, and widens the
window if the window was the limit. One that was much slower has waited behind others, and narrows it.
Votes follow the median, so a few very slow requests change nothing.
"""

import math

from msgspec import Struct

from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Segment

REQUEST_BYTES = 4 << 20  # the size of a full block, and of a range that is read
LEAST_SLOTS, USUAL_SLOTS = 2, 8
MOST_WRITING_SLOTS, MOST_READING_SLOTS = 96, 112
# A rewrite reads every byte twice and must keep up, so its writer gets memory for fewer slots.
MOST_SLOTS_WITH_REWRITES = 64

# A request has waited for the link if it took this many times as long as the fastest, or this long.
CROWDED_FACTOR, CROWDED_MS = 4.0, 1_000.0
# On a link this slow, even the usual window would bring requests close to their timeouts.
SLOW_MS = 4_000.0
# The fastest latency is forgotten by this factor per request, in case the path has become longer.
FORGETTING = 1.02
# The weight of one request in the mean latency, and the widest window that sends without pauses.
SMOOTHING, UNPACED_SLOTS = 1 / 64, 64
# A sealed object is uploaded with as many bytes in flight as its writer sent in this time. A part
# takes about a quarter of it, which leaves sealing the time to read the object back.
UPLOAD_MS, UPLOAD_MOST_BYTES = 800, 512 << 20


class Window(Struct, frozen=True, kw_only=True, gc=False):
    """``width`` is the number of slots, with the fraction that votes have left."""

    most_slots: int
    width: float = USUAL_SLOTS
    fastest_ms: float = math.inf
    mean_ms: float = 0.0

    @property
    def slots(self) -> int:
        """The number of requests that may be in flight."""
        return int(self.width)

    def gap_ms(self, size_bytes: int) -> float:
        """Return the time between the start of a PUT of this size and the start of the next.

        Blocks are acknowledged in order, so slots become free in bursts. PUTs that start together
        share the link and end together, and the link is then idle while they wait for responses.
        """
        if self.slots <= UNPACED_SLOTS:
            return 0.0
        return self.mean_ms / self.slots * min(1.0, size_bytes / REQUEST_BYTES)

    @property
    def extra_bytes(self) -> int:
        """The memory that the slots beyond the usual ones need."""
        return max(0, self.slots - USUAL_SLOTS) * REQUEST_BYTES


def after_request(
    window: Window, *, latency_ms: float, size_bytes: int, slots_then: int, is_limit: bool
) -> Window:
    """Count the vote of a finished request.

    Args:
        slots_then: the slots when the request was sent.
        is_limit: whether a wider window would have been used.
    """
    width, fastest_ms = window.width, window.fastest_ms
    is_large = size_bytes >= REQUEST_BYTES // 2
    if is_large:
        # Only in a narrow window is a slow request surely not our own doing.
        fastest_ms = min(latency_ms, fastest_ms * (FORGETTING if width <= USUAL_SLOTS else 1))
    # On a full link, the latency grows with the window. Allowing for that avoids an overshoot.
    expected_ms = latency_ms * max(1.0, width / slots_then)
    if latency_ms > SLOW_MS:
        width = max(LEAST_SLOTS, width - 1)
    elif width < USUAL_SLOTS:
        width = min(USUAL_SLOTS, width + 0.5) if latency_ms < SLOW_MS / 2 else width
    elif not (is_large and is_limit):
        width = max(USUAL_SLOTS, width - 0.25)
    elif expected_ms >= min(CROWDED_FACTOR * fastest_ms, CROWDED_MS):
        width = max(USUAL_SLOTS, width - 0.5)
    else:
        width = min(window.most_slots, width + 1)
    mean_ms = window.mean_ms + SMOOTHING * (min(latency_ms, CROWDED_MS) - window.mean_ms)
    return Window(most_slots=window.most_slots, width=width, fastest_ms=fastest_ms, mean_ms=mean_ms)


def upload_bytes(segment: Segment) -> int:
    """Return the bytes in flight with which sealing keeps up with the writer of a closed segment.

    Only a segment that was written to the bucket shows what the link carries. For others it is 0.
    """
    if segment.kind is not Kind.OBJECT:
        return 0
    open_ms = max(UPLOAD_MS, segment.closed_at_ms - segment.opened_at_ms)
    return min(UPLOAD_MOST_BYTES, segment.bytes * UPLOAD_MS // open_ms)
