"""Who decides: the record that candidates compete for, and for how long its holder may (pure).

A candidate takes the record over when it has seen it stand still for a ttl, on its own clock, when its
holder has left it, or when nobody listens at the holder's address or hears it (``hearing.py``). The holder stops
deciding when its newest proven beat is older than half a ttl, so two hardly ever decide at once; should they, it is
harmless: every decision is a compare-and-swap.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from woodpecker.log.rules.membership import Sighting
from woodpecker.streaming.core.cluster.reachability import is_lost
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import CoordinatorRecord

NOBODY = ""
REFUSALS = 2


def is_free(record: CoordinatorRecord | None, sighting: Sighting | None, ttl_ms: float) -> bool:
    """Whether a candidate that has seen the record so may stand."""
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
    """Whether a candidate may stand before the record has stood still for a ttl.

    The holder's address has refused so many connections in a row, or nobody hears it (the rest as in
    ``hearing.is_lost``). Once a session: two that refuse each other would else depose each other for ever.
    """
    is_gone = refusals >= REFUSALS or is_lost(silent_ms, words)
    return is_gone and since_early_ms >= ttl_ms


def elected(before: CoordinatorRecord | None, holder: str, address: str) -> CoordinatorRecord:
    """The record of a new holder: the epoch grows with every change."""
    epoch = 0 if before is None else before.epoch
    return CoordinatorRecord(epoch=epoch + 1, holder=holder, address=address, features_max=LEVEL)


def beaten(record: CoordinatorRecord, ttl_ms: int = 0) -> CoordinatorRecord:
    """The record with its next beat. ``ttl_ms``: for how long it may stand still."""
    return replace(record, beat=record.beat + 1, ttl_ms=ttl_ms)


def abdicated(record: CoordinatorRecord) -> CoordinatorRecord:
    """What a holder leaves behind that stops in good order: nobody needs to wait."""
    return replace(record, holder=NOBODY, beat=record.beat + 1)


def is_uncontested(heard: int, nodes: int) -> bool:
    """Return whether so many nodes report to a coordinator that it would learn of a successor."""
    return 2 * heard > nodes


def may_decide(proof_age_ms: float, ttl_ms: float) -> bool:
    """Whether the holder's newest beat is young enough for decisions."""
    return proof_age_ms < ttl_ms / 2
