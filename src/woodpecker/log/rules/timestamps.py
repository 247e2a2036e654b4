"""Chooses the timestamps of entries. Keeping them in order matters more than the clock."""

from woodpecker.errors import InvalidRequest

AHEAD_LIMIT_US = 3_600_000_000  # a supplied timestamp may be at most 1 h ahead of our clock
YEAR_10000_US = 253_402_300_800_000_000  # a larger value must be in nanoseconds

POLICIES = ("prefer", "adjust", "arrival", "require", "exact")
_ADVICE = (
    "put your own time into a header, or set the log's option `timestamps` to `adjust`, which "
    "stores the nearest allowed time"
)


def stamp(policy: str, *, previous_us: int, supplied_us: int | None, clock_us: int) -> int:
    """Return the timestamp to store for an entry, which is never below ``previous_us``.

    - prefer: the supplied timestamp unchanged, or else the clock. It may be neither below the
      previous one nor more than 1 h ahead of the clock.
    - adjust: the same, but a supplied timestamp is moved into those bounds.
    - arrival: the clock.
    - require: the supplied timestamp, which may be at most 1 h ahead.
    - exact: the supplied timestamp unchanged, which may not be below the previous one.

    Raises:
        InvalidRequest: a required timestamp is missing, or it is out of bounds.
    """
    if supplied_us is not None and not (
        isinstance(supplied_us, int) and 0 <= supplied_us < 1 << 63
    ):
        raise InvalidRequest(
            f"timestamp_us={supplied_us!r}: microseconds since 1970, an int within 0 .. 2^63 - 1"
        )
    if policy in ("require", "exact") and supplied_us is None:
        raise InvalidRequest(f"this log's timestamp policy is {policy!r}: pass timestamp_us=")
    if policy == "exact":
        assert supplied_us is not None
        if supplied_us < previous_us:
            raise InvalidRequest(
                f"timestamp_us {supplied_us} is below the one before, {previous_us} (policy 'exact')"
            )
        return supplied_us
    if supplied_us is not None and supplied_us >= YEAR_10000_US and policy != "arrival":
        raise InvalidRequest(
            f"timestamp_us={supplied_us} is after the year 9999: it is in nanoseconds, divide it by 1,000"
        )
    cap = clock_us + AHEAD_LIMIT_US
    if policy in ("prefer", "require") and supplied_us is not None and supplied_us > cap:
        raise InvalidRequest(
            f"timestamp_us {supplied_us} is more than 1 h ahead of the clock ({clock_us}): {_ADVICE}"
        )
    if policy == "prefer" and supplied_us is not None and supplied_us < previous_us:
        raise InvalidRequest(
            f"timestamp_us {supplied_us} is below the one before, {previous_us}, and the times of a "
            f"log never decrease: {_ADVICE}"
        )
    wanted = clock_us if policy == "arrival" or supplied_us is None else min(supplied_us, cap)
    return max(previous_us, wanted)


def raised(stamps: list[int], floor_us: int) -> list[int]:
    """Raise timestamps as needed, so that they never decrease and none is below ``floor_us``."""
    if not stamps or (stamps[0] >= floor_us and stamps == sorted(stamps)):
        return stamps
    result = []
    for value in stamps:
        floor_us = max(floor_us, value)
        result.append(floor_us)
    return result
