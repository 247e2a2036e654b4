"""Decides when the coordinator moves logs and splits them by itself.

Every move pauses producers and every split is permanent, so an imbalance must last. It is timed for
each process, because bursts that hit the processes in turn are no imbalance. A *share* is the load
of a process divided by the average. Times are on the coordinator's monotonic clock.

The clients of a moved log reconnect, which is work for its new process, and hides its load for a
while. So a new process gets its logs gradually, and busy ones do not pass logs around.
"""

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.cluster.balance import NO_ZONES, SMALL
from woodpecker.streaming.core.cluster.rebalancing import (
    IDLE_PART,
    LogLoad,
    load_after,
    plan,
    shares,
    weights,
)
from woodpecker.streaming.core.splits.layout import MOST_SPLITS
from woodpecker.streaming.requests.splits import RebalanceStep

RETRY_MS = STAY_AWAY_MS = 300_000
NEW_MS, ROUND_PAUSE_MS, CALM_MS = 120_000, 10_000, 10_000
MOVE_ABOVE, SPLIT_ABOVE = 1.25, 1.5  # shares


@dataclass(frozen=True, slots=True, kw_only=True)
class Watch:
    """What one coordinator remembers.

    Attributes:
        joined: since when each process, named with its incarnation, has been fit to lead logs.
        changed_ms: when those processes last changed, unless a plan has been made for them.
        uneven: since when each process has had a share that justifies moves.
        strained: the same for splits.
        retry_ms: until when an imbalance is left alone, because a plan has failed.
        left: when a plan last moved a log away from a process, by both their names.
    """

    joined: Mapping[tuple[str, str], float] = field(default_factory=dict)
    changed_ms: float = math.inf
    uneven: Mapping[str, float] = field(default_factory=dict)
    strained: Mapping[str, float] = field(default_factory=dict)
    retry_ms: float = -math.inf
    left: Mapping[tuple[str, str], float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Occasion:
    """The grounds for a plan: new ``nodes``, or some that have long been uneven or strained."""

    nodes: Sequence[str]
    has_changed: bool = False
    uneven: Sequence[str] = ()
    strained: Sequence[str] = ()


def with_members(watch: Watch, lives: Collection[tuple[str, str]], now_ms: float) -> Watch:
    """Note which processes are fit. A change restarts the wait for splits."""
    if set(lives) == watch.joined.keys():
        return watch
    joined = {life: watch.joined.get(life, now_ms) for life in lives}
    # The wait for moves continues, or one member that keeps crashing would prevent them all.
    return Watch(joined=joined, changed_ms=now_ms, uneven=watch.uneven)


def with_load(
    watch: Watch, partitions: Mapping[str, float], loads: Mapping[str, float], now_ms: float
) -> Watch:
    """Note the partitions and the load of each fit process."""
    found = _shares(partitions, loads)
    strained = _outliers(found, SPLIT_ABOVE) if sum(loads.values()) >= SMALL.bytes_s else []
    return replace(
        watch,
        uneven={node: watch.uneven.get(node, now_ms) for node in _outliers(found, MOVE_ABOVE)},
        strained={node: watch.strained.get(node, now_ms) for node in strained},
    )


def waits_for_clients(watch: Watch, crowded_ms: float, now_ms: float) -> bool:
    """Return whether plans wait for the clients that reconnect after a member's return.

    Args:
        crowded_ms: when a process last had many new clients.
    """
    return now_ms - crowded_ms < CALM_MS and bool(_new_nodes(watch, now_ms))


def _new_nodes(watch: Watch, now_ms: float) -> set[str]:
    return {node for (node, _), since in watch.joined.items() if now_ms - since < NEW_MS}


def due(
    watch: Watch, now_ms: float, wait_ms: float, settle_ms: float
) -> tuple[Watch, Occasion | None]:
    """Return the occasion for a plan if there is one, and restart the waits that have ended."""
    settled_ms = now_ms - min(settle_ms, wait_ms)
    nodes = sorted(node for (node, _), since in watch.joined.items() if since <= settled_ms)
    if watch.changed_ms <= settled_ms:
        return replace(watch, changed_ms=math.inf), Occasion(nodes=nodes, has_changed=True)
    uneven, strained = (
        [node for node in nodes if now_ms - since.get(node, now_ms) >= wait_ms]
        for since in (watch.uneven, watch.strained)
    )
    if now_ms < watch.retry_ms or not (uneven or strained):
        return watch, None
    restarted = replace(
        watch,
        uneven=dict.fromkeys(watch.uneven, now_ms),
        strained=dict.fromkeys(watch.strained, now_ms) if strained else watch.strained,
    )
    return restarted, Occasion(nodes=nodes, uneven=uneven, strained=strained)


def failed(watch: Watch, now_ms: float) -> Watch:
    """Note that a plan has left something undone."""
    return replace(watch, retry_ms=now_ms + RETRY_MS)


def steps_for(
    occasion: Occasion,
    logs: Mapping[str, LogLoad],
    zones: Mapping[str, str] = NO_ZONES,
    most_splits: int = MOST_SPLITS,
    full: Collection[str] = (),
) -> tuple[list[RebalanceStep], str]:
    """Return the steps that an occasion justifies, and the reason for them.

    A process that is ``full``, because its clients wait, takes part only to give logs away.
    """
    before = _shares_after((), logs, occasion.nodes)
    nodes = [node for node in occasion.nodes if node not in full or before[node] >= 1]
    steps = plan(logs, nodes, zones, most_splits=0)
    if occasion.has_changed:
        return steps, "the members had changed"
    if occasion.strained and _outliers(_shares_after(steps, logs, nodes), SPLIT_ABOVE):
        steps = plan(logs, nodes, zones, most_splits)
    touched = {node for step in steps for node in (step.source, step.target)}
    helped = [node for node in (*occasion.strained, *occasion.uneven) if node in touched]
    if not helped:
        return [], ""
    node = max(helped, key=before.__getitem__)
    return steps, f"{node} had {before[node]:.0%} of the average load"


def paced(
    watch: Watch,
    occasion: Occasion,
    steps: Sequence[RebalanceStep],
    logs: Mapping[str, LogLoad],
    now_ms: float,
    full: Collection[str] = (),
) -> tuple[Watch, list[RebalanceStep]]:
    """Return those steps of ``steps_for`` that are to be taken now, and remember them."""
    left = {pair: at_ms for pair, at_ms in watch.left.items() if now_ms - at_ms < STAY_AWAY_MS}
    new = _new_nodes(watch, now_ms)
    moves = [step for step in steps if not step.slots and logs[step.pchannel].is_used]
    delayed = {step.pchannel for step in moves if (step.pchannel, step.target) in left}
    is_loaded = sum(log.load for log in logs.values()) >= SMALL.bytes_s
    if is_loaded and not any(step.slots for step in steps):
        room = Counter([*new, *(log.node for log in logs.values() if log.is_used)])
        for step in sorted(moves, key=lambda step: logs[step.pchannel].load):
            if step.target in new and step.pchannel not in delayed:
                room[step.target] -= 1
                if room[step.target] < 0:
                    delayed.add(step.pchannel)
    kept = [step for step in steps if step.pchannel not in delayed]
    # The other steps may have helped only together with the delayed ones.
    if delayed and _spread(kept, logs, occasion.nodes) > _spread((), logs, occasion.nodes):
        kept = []
    left |= {(step.pchannel, step.source): now_ms for step in moves if step in kept}
    if occasion.has_changed and new and (delayed or not new.isdisjoint(full)):
        watch = replace(watch, changed_ms=now_ms + ROUND_PAUSE_MS)
    return replace(watch, left=left), kept


def stays_uneven(
    steps: Sequence[RebalanceStep], logs: Mapping[str, LogLoad], nodes: Sequence[str]
) -> bool:
    """Return whether a plan leaves an imbalance for which more logs would be worth their cost."""
    is_loaded = sum(log.load for log in logs.values()) >= SMALL.bytes_s
    most = MOVE_ABOVE if is_loaded else SPLIT_ABOVE
    return bool(_outliers(_shares_after(steps, logs, nodes), most))


def _spread(
    steps: Sequence[RebalanceStep], logs: Mapping[str, LogLoad], nodes: Sequence[str]
) -> float:
    return sum(share**2 for share in _shares_after(steps, logs, nodes).values())


def _shares(partitions: Mapping[str, float], loads: Mapping[str, float]) -> dict[str, float]:
    return {node: len(partitions) * part for node, part in weights(partitions, loads).items()}


def _shares_after(
    steps: Sequence[RebalanceStep], logs: Mapping[str, LogLoad], nodes: Sequence[str]
) -> dict[str, float]:
    found = [share for share in shares(logs, nodes, steps) if share.node in nodes]
    return _shares(
        {share.node: share.after for share in found},
        {share.node: load_after(share) for share in found},
    )


def _outliers(found: Mapping[str, float], most: float) -> list[str]:
    return [node for node, share in found.items() if not IDLE_PART <= share <= most]
