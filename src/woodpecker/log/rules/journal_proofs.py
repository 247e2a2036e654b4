"""When the replicas of an open ``quorum`` segment prove that no successor has acknowledged anything.

That is less than ownership, as a successor may have raised the epoch already. It is all that a read
point needs, and takes one round trip to the journals instead of a read of the manifest.

- [C820] A successor fences N - A + 1 replicas before it writes [L25]. So it had acknowledged nothing
  when a read began, if A replicas answer "not fenced" to a question that was sent after that. A
  replica that has no block of the segment, or may have lost data, does not count. Nobody is asked
  once the writer has begun to close the segment, because a successor then has no need to fence it.
- [C821] Accepting a loss and a forced deletion may fence too few replicas. So the proof also needs
  a read of the manifest that began in the last ``LEASE_MS`` and showed the segment as open and as
  the writer's own.
- [C822] After such an operation, the next leader waits for ``WAIT_MS`` before it writes. The command
  cannot do the waiting, because it may be of an older version.
"""

from collections.abc import Iterable

from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.silent_writers import Report, is_active

LEASE_MS = 10_000.0
RENEW_MS = LEASE_MS / 2  # from this age on, a proof renews the lease in the background
WAIT_MS = 11_000.0  # longer than the lease, because clocks run at different rates


def proves(acks: int, reports: Iterable[Report]) -> bool:
    """Whether the answers of different replicas to one round of questions are a proof [C820]."""
    return sum(is_active(report) and report.synced != NO_BLOCK for report in reports) >= acks


def has_lease(shown_ago_ms: float) -> bool:
    """Whether the last read that showed the segment as open began recently enough [C821]."""
    return shown_ago_ms < LEASE_MS


def must_wait(*, ends_at_loss: bool, is_recreated: bool) -> bool:
    """Whether the previous leader's segment may have been ended without a fence cover [C822]."""
    return ends_at_loss or is_recreated
