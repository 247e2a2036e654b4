"""The pure rule by which a coordinator finds wrong clocks, including its own [C1703].

Members refuse each other's signatures if their clocks differ by more than five minutes. So the
coordinator learns a member's time either from its Status frames or from its refusals. It cannot
send orders to members that refuse it, and therefore resigns by itself if they outvote its clock.

All offsets are relative to the coordinator's own clock.
"""

from collections.abc import Collection, Mapping

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.cluster.fleet import CLOCK_LIMIT_US

OUTVOTED_MS = 8_000  # for how long the coordinator's clock must be wrong before it resigns
YIELD_MS = 5_000  # for how long it then leaves the election to others
# If nobody else has stood, each further attempt would only leave the cluster without a coordinator.
RETRY_MS = 300_000


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberClock:
    """How far a member's clock is ahead, and whether it refuses the coordinator because of that."""

    off_us: int
    refuses: bool = False


def majority_off_us(clocks: Collection[MemberClock], members: int) -> int | None:
    """Return the offset on which several members agree, if they are most of the living ones."""
    if not clocks:
        return None
    middle_us = sorted(clock.off_us for clock in clocks)[len(clocks) // 2]
    votes = sum(abs(clock.off_us - middle_us) <= CLOCK_LIMIT_US for clock in clocks)
    return middle_us if votes >= 2 and 2 * votes > members else None


def clock_faults(clocks: Mapping[str, MemberClock], majority_us: int | None) -> dict[str, str]:
    """Return the reason for each member that must not lead logs because of its clock.

    Without a majority nobody knows who is right, but one that refuses cannot be managed.
    """
    if majority_us is None:
        return {name: fault_of(clock.off_us) for name, clock in clocks.items() if clock.refuses}
    errors = {name: clock.off_us - majority_us for name, clock in clocks.items()}
    return {name: fault_of(us) for name, us in errors.items() if abs(us) > CLOCK_LIMIT_US}


def own_fault(majority_us: int | None) -> str:
    """Return why the coordinator should resign, or ""."""
    is_outvoted = majority_us is not None and abs(majority_us) > CLOCK_LIMIT_US
    return fault_of(-majority_us) if majority_us and is_outvoted else ""


def may_resign(epoch: int, *, resigned_epoch: int | None, since_ms: float) -> bool:
    """Return whether an outvoted coordinator resigns, given the last term in which it did."""
    return resigned_epoch != epoch - 1 or since_ms >= RETRY_MS


def fault_of(error_us: int) -> str:
    """Describe a clock that is ahead by this much."""
    side = "ahead of" if error_us > 0 else "behind"
    return f"its clock is {abs(error_us) / 1e6:,.0f} s {side} that of other members"
