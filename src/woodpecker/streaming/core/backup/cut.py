"""A cut: ends of all logs, and the service's records, as they were at one moment.

A store that is restored from a cut is one in which all members crashed at that moment.

- [C223] The ends of the logs are read in two rounds, and the second begins when the first has
  ended. If both find the same ends, those are a cut: whatever lies below them was sent before the
  moment between the rounds, and whatever was confirmed before that moment lies below them.
- [C224] Busy logs would never give the same ends twice, so each leader pauses from the first round
  to the second. It goes on writing, but confirms nothing and shows nothing to readers. It resumes
  by itself after a short time, which can cost the cut but never makes a wrong one.
- [C225] A leader answers the second round with a proof of ownership, because a replaced leader does
  not know what its successor has confirmed.
- [C226] From the moment between the rounds on, the coordinator keeps the earlier value of each record
  that it changes. The backup reads all records afterwards, and puts those values back. The cut is
  void if another coordinator was elected meanwhile, or if a record that others write has changed.

A backup and the coordinator exchange a ``CutRecord`` through the metadata store, so the backup needs
no port, certificate or login. Without write access it reads the two rounds itself, between two
readings of the records, which succeeds if the service is stopped or idle.
"""

from collections.abc import Mapping
from dataclasses import field
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass

# The first attempts keep every confirmation within 0.5 s. Only a cluster that is too slow for them
# gets the longer pause.
SHORT_PAUSE_MS, LONG_PAUSE_MS = 400, 1_500
SHORT_ATTEMPTS, ATTEMPTS = 4, 6


class CutState(StrEnum):
    """The steps of a cut. The backup and the coordinator write them in turn."""

    WANTED = "wanted"
    MADE = "made"  # the coordinator has found the ends
    READ = "read"  # the backup has read the records
    DONE = "done"  # the coordinator has returned their earlier values, or a problem
    IDLE = "idle"


@dataclass(frozen=True, slots=True, kw_only=True)
class CutRecord:
    """One backup's request for a cut, and the coordinator's answers. The fields are a stored format.

    Attributes:
        token: identifies the request.
        epoch: that of the coordinator that has found the ends.
        ends: the seq at which each pchannel ends.
        earlier: by key, the value that a changed record had at the cut, or None if it was absent.
        problem: why there is no cut.
    """

    state: CutState
    token: str = ""
    epoch: int = 0
    ends: dict[str, int] = field(default_factory=dict)
    earlier: dict[str, bytes | None] = field(default_factory=dict)
    problem: str = ""


def pause_ms(attempt: int) -> int:
    """Return for how long leaders may pause in an attempt, counted from 0 [C224]."""
    return SHORT_PAUSE_MS if attempt < SHORT_ATTEMPTS else LONG_PAUSE_MS


def moved[V](first: Mapping[str, V], second: Mapping[str, V]) -> list[str]:
    """Return the names whose values differ between two rounds. A cut has none [C223]."""
    return sorted(name for name in {*first, *second} if first.get(name) != second.get(name))


def as_at_cut[V](values: Mapping[str, V], earlier: Mapping[str, V | None]) -> dict[str, V]:
    """Return the records as they were at the cut, given a later reading of them [C226]."""
    return {key: value for key, value in {**values, **earlier}.items() if value is not None}
