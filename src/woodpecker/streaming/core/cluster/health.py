"""What nodes and the coordinator tell each other about health. ``sickness.py`` has the rule."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class BrokenLink:
    """The member ``source`` gets no response from the member ``target``, although both run."""

    source: str
    target: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Diagnosis:
    """Says that one run of a member is sick, or was so recently.

    Attributes:
        reason: why it is sick, or "" if it has recovered.
        relapses: how often it has fallen sick again soon after a recovery.
    """

    member: str
    incarnation: str
    reason: str
    relapses: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthReport:
    """The results of a node's probes. A node without trouble makes none.

    Attributes:
        store_fault: why its last probe of the store failed, or "".
        failing_ms: for how long all its probes have failed.
        passing_ms: for how long all its probes have been quick.
        is_flooded: whether its writes wait because there are so many, or it is short of CPU time.
        unreached: the addresses that do not respond to it.
        epoch: the newest coordinator that has sent it orders.
        diagnoses: those of that coordinator, for its successor.
    """

    store_fault: str = ""
    failing_ms: int = 0
    passing_ms: int = 0
    is_flooded: bool = False
    unreached: Sequence[str] = ()
    epoch: int = 0
    diagnoses: Sequence[Diagnosis] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthOrders:
    """What the coordinator has found, and what it asks of all nodes.

    Attributes:
        probe_store: whether to probe the store, for comparison with a member in trouble.
        addresses: those to keep probing for as long as they do not respond.
        take_over: whether the coordinator is sick, so that a healthy member should replace it.
    """

    diagnoses: Sequence[Diagnosis] = ()
    probe_store: bool = False
    addresses: Sequence[str] = ()
    take_over: bool = False
