"""How long one try of a bucket request may take, and how many may run while the bucket throttles.

A dead connection and a slow link look the same until the response arrives. The first try assumes a
dead connection and gives up early. Later tries assume a slow link, and a slow success lengthens the
first tries that follow it, so a slow link wastes one short try and not one for each request.
"""

import math

from msgspec import Struct

FIRST_TRY_MS_PER_MIB = 200.0
SECOND_TRY_MS_PER_MIB = 16_000.0
GROWTH = 4.0
# A try may take this many times as long as the slowest recent success, allowing for their sizes.
MARGIN = 3.0
HALF_LIFE_MS = 60_000.0

# So few requests cannot be the reason why a bucket throttles.
LEAST_SLOTS = 4
SLOTS_PER_SUCCESS = 0.25
# The limit on requests in flight ends when none has been throttled for this long.
THROTTLED_MS = 10_000.0


class Slowness(Struct, frozen=True, gc=False):
    """The factor by which first tries are lengthened, as it was at ``at_ms``. It decays to 1."""

    factor: float = 1.0
    at_ms: float = -math.inf

    def factor_at(self, now_ms: float) -> float:
        """Return what is left of the factor."""
        return max(1.0, self.factor * math.exp2((self.at_ms - now_ms) / HALF_LIFE_MS))

    def after_success(self, *, latency_ms: float, usual_ms: float, now_ms: float) -> Slowness:
        """Learn from a try that has succeeded. ``usual_ms`` is the ``first_try_ms`` of its size."""
        factor = MARGIN * latency_ms / usual_ms
        return Slowness(factor, now_ms) if factor > self.factor_at(now_ms) else self


def time_limit_ms(size_bytes: int, *, base_ms: float, timeouts: int, slowness: float) -> float:
    """Return how long a try may take, if ``timeouts`` earlier ones have run out of time."""
    limit_ms = first_try_ms(size_bytes, base_ms) * slowness
    if timeouts == 0:
        return limit_ms
    second_ms = GROWTH * limit_ms + SECOND_TRY_MS_PER_MIB * size_bytes / (1 << 20)
    return second_ms * GROWTH ** min(timeouts - 1, 30)


def first_try_ms(size_bytes: int, base_ms: float) -> float:
    """Return how long a first try may take on a link that is not known to be slow."""
    return base_ms + FIRST_TRY_MS_PER_MIB * size_bytes / (1 << 20)


class ThrottleWindow(Struct, frozen=True, gc=False):
    """The requests that may be in flight. There is no limit until the bucket throttles."""

    width: float = math.inf
    narrowed_ms: float = -math.inf

    def width_at(self, now_ms: float) -> float:
        """Return the limit that is in force."""
        return self.width if now_ms - self.narrowed_ms < THROTTLED_MS else math.inf

    def after_throttle(self, *, in_flight: int, sent_ms: float, now_ms: float) -> ThrottleWindow:
        """Halve the window, but only once for all the requests that were in flight together."""
        width = self.width_at(now_ms)
        if sent_ms < self.narrowed_ms or (width == math.inf and in_flight <= LEAST_SLOTS):
            return self
        return ThrottleWindow(max(LEAST_SLOTS, min(width, in_flight) / 2), now_ms)

    def after_success(self) -> ThrottleWindow:
        """Widen the window a little."""
        return ThrottleWindow(self.width + SLOTS_PER_SUCCESS, self.narrowed_ms)
