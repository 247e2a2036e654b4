"""The election of the coordinator, by a lease on one record that changes by compare-and-swap.

The holder renews the lease with heartbeats. A candidate takes the record over in three cases: it
has seen no heartbeat for a TTL on its own clock, the holder has resigned, or the holder is
unreachable (``reachability.py``).

The holder stops deciding when its newest confirmed heartbeat is older than half a TTL, so two
coordinators rarely decide at once. Even that is safe, because every decision is a compare-and-swap.
"""

from collections.abc import Sequence
from dataclasses import replace

from woodpecker.log.rules.membership import Sighting
from woodpecker.streaming.core.cluster.reachability import is_lost
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import CoordinatorRecord

NOBODY = ""
REFUSALS = 2


def is_free(record: CoordinatorRecord | None, sighting: Sighting | None, ttl_ms: float) -> bool:
    """Whether the lease has no holder, or has expired on this candidate's clock."""
    if record is None or record.holder == NOBODY:
        return True
    return sighting is not None and sighting.silent_ms >= max(ttl_ms, record.ttl_ms)


def may_stand_early(
    refusals: int,
    silent_ms: float,
    words: Sequence[bool | None],
    *,
    since_early_ms: float,
    ttl_ms: float,
) -> bool:
    """Whether a candidate may take over from an unreachable holder before the lease expires.

    A candidate does so at most once in a TTL. Otherwise two candidates that cannot reach each other
    would depose each other for ever.

    Args:
        refusals: how many connections in a row the holder's address has refused.
        silent_ms, words: as in ``reachability.is_lost``.
        since_early_ms: the time since this candidate last stood early.
    """
    is_gone = refusals >= REFUSALS or is_lost(silent_ms, words)
    return is_gone and since_early_ms >= ttl_ms


def elected(before: CoordinatorRecord | None, holder: str, address: str) -> CoordinatorRecord:
    """Return the record of a new holder, which has the next epoch."""
    epoch = 0 if before is None else before.epoch
    return CoordinatorRecord(epoch=epoch + 1, holder=holder, address=address, features_max=LEVEL)


def beaten(record: CoordinatorRecord, ttl_ms: int = 0) -> CoordinatorRecord:
    """Return the record with its next heartbeat, which renews the lease for ``ttl_ms``."""
    return replace(record, beat=record.beat + 1, ttl_ms=ttl_ms)


def abdicated(record: CoordinatorRecord) -> CoordinatorRecord:
    """Return the record of a holder that resigns, so that no candidate waits for the TTL."""
    return replace(record, holder=NOBODY, beat=record.beat + 1)


def is_uncontested(heard: int, nodes: int) -> bool:
    """Whether a majority of the nodes report to a coordinator, so it would learn of a rival."""
    return 2 * heard > nodes


def may_decide(proof_age_ms: float, ttl_ms: float) -> bool:
    """Whether the holder's newest confirmed heartbeat is recent enough for it to decide."""
    return proof_age_ms < ttl_ms / 2
