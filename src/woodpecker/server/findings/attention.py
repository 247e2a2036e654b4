"""Finds what needs an operator's attention, and which failures a message survives. Pure."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from woodpecker.log.rules.durability import Protection, protection_of
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.server.console.answers import Need, Survival
from woodpecker.server.findings.cost_notices import cost_notices
from woodpecker.server.findings.disk_notices import disk_notices, slowed_text
from woodpecker.server.findings.health_notices import health_notices
from woodpecker.server.findings.overload_notices import overload_notices, slow_bucket_notices
from woodpecker.server.findings.producer_notices import producer_notices
from woodpecker.streaming.core.channels.modes import RESUME
from woodpecker.streaming.core.cluster.load_reports import HotPartition
from woodpecker.streaming.core.cluster.mixture import Part
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.requests import ClusterState, NodeInfo, PchannelInfo

PROBLEM, NOTICE = "problem", "notice"
YES, NO = "yes", "no"
ARCHIVE_LATE_MIN = 15
MUCH_HELD_BYTES, NAMED_HOLDERS = 100_000_000, 5


def needs_of(
    state: ClusterState, journals: Sequence[NodeRecord], parts: Sequence[Part] = ()
) -> list[Need]:
    """Return the findings that follow from the coordinator's state, with problems first."""
    nodes = {node.node: node for node in state.nodes}
    with_journal = {one.node for one in journals if one.state is not NodeState.FORGOTTEN}
    found = health_notices(state, PROBLEM)
    found += [
        need for node in state.nodes for need in _of_node_or_worker(node, nodes, with_journal)
    ]
    # A full disk stops, slows and delays its logs, and one finding covers all of that.
    served = [each for each in state.pchannels if is_served(each)]
    waiting = {each.pchannel: why_not(each) for each in state.pchannels if not is_served(each)}
    of_disks, explained = disk_notices(served, waiting, PROBLEM, NOTICE)
    others = [each for each in state.pchannels if each.pchannel not in explained]
    found += _of_pchannels([each for each in others if not is_served(each)])
    found += _of_clocks(state.pchannels)
    found += of_disks
    found += _of_archives(others)
    found += _of_slowed(others)
    found += _of_holders(served)
    if advice := state.rebalance_advice:
        found.append(Need(level=NOTICE, text=advice, command="woodpecker cluster rebalance"))
    if state.needs_more_logs:
        text = "The load is uneven, but splits stop at two shared logs for each process."
        command = "woodpecker cluster rebalance --more-logs --dry-run"
        found.append(Need(level=NOTICE, text=text, command=command))
    found += [
        Need(level=NOTICE, text=str(hot), command=_command_for(hot)) for hot in state.hot_partitions
    ]
    found += overload_notices(state, NOTICE)
    found += slow_bucket_notices(state, NOTICE)
    found += cost_notices(state, NOTICE)
    found += producer_notices(state, NOTICE)
    kinds = {kind for part in parts for kind in part.kinds}
    risk = " In mode quorum, another failure may block writes."
    if kinds and Kind.QUORUM not in kinds:
        risk = ""
    found += [need for record in journals for need in _of_journal(record, risk)]
    return by_level(found)


def by_level(needs: Iterable[Need]) -> list[Need]:
    """Put problems before notices."""
    return sorted(needs, key=lambda need: need.level != PROBLEM)


def mode_needs(parts: Iterable[Part]) -> list[Need]:
    """Return a notice for each mode whose channels are written in another one."""
    return [
        Need(
            level=NOTICE,
            text=f"Channels that were created in mode {part.pin} are written in mode "
            f"{' and '.join(sorted(part.kinds))} for now.",
            command=RESUME,
        )
        for part in parts
        if part.is_suspended and part.partitions
    ]


def open_to_all(address: str) -> Need:
    """Return the notice for a member that other machines can use without a login."""
    return Need(
        level=NOTICE,
        text=f"Anyone who can reach {address} can read and delete everything.",
        command="woodpecker cluster secret --demand",
    )


def is_served(info: PchannelInfo) -> bool:
    """Whether its channels can be written and read now."""
    return info.state == "assigned" and (info.status is None or info.status.state == "serving")


def _command_for(hot: HotPartition) -> str:
    if hot.channel:
        return f"woodpecker channel describe {hot.channel}"
    return f"woodpecker node show {hot.node}"


def _of_node_or_worker(
    node: NodeInfo, nodes: Mapping[str, NodeInfo], with_journal: set[str]
) -> Iterator[Need]:
    """What is said of a member is not repeated for each of its workers."""
    member = nodes.get(member_of(node.node), node)
    if member is not node and member.is_alive and not node.is_alive:
        yield Need(
            level=NOTICE,
            text=f"Worker {node.node} is not running. If it does not restart, see the log of {member.node}.",
            command=f"woodpecker node show {node.node}",
        )
    elif member is node or not any(_of_node(member, with_journal)):
        yield from _of_node(node, with_journal)


def _of_node(node: NodeInfo, with_journal: set[str]) -> Iterator[Need]:
    name = node.node
    if node.sick and not node.is_alive:
        # It cannot write its heartbeats, and a restart would not repair that.
        return
    if not node.is_alive:
        advice = (
            "Restart it, and read its log if it does not join. Remove it only if it will not return."
            if node.pchannels or node.frozen or member_of(name) in with_journal
            else "It has no journal, so it will be forgotten automatically. You can also do that now."
        )
        yield Need(
            level=PROBLEM if node.pchannels else NOTICE,
            text=f"Member {name} is gone. {advice}",
            command=f"woodpecker node forget {name}",
        )
    elif node.safe_to_terminate and node.draining:
        yield Need(
            level=NOTICE,
            text=f"Member {name} is drained and can be stopped.",
            command=f"woodpecker node show {name}",
        )
    elif node.draining:
        waits = f" and is waiting for {node.waits_for}" if node.waits_for else ""
        yield Need(
            level=NOTICE,
            text=f"Member {name} is draining{waits}.",
            command=f"woodpecker node cancel-drain {name}",
        )
    elif node.frozen:
        yield Need(
            level=NOTICE,
            text=f"Member {name} is frozen, so no new logs are assigned to it.",
            command=f"woodpecker assignment freeze {name} --off",
        )


def _of_pchannels(waiting: Sequence[PchannelInfo]) -> Iterator[Need]:
    if waiting:
        names = ", ".join(each.pchannel for each in waiting[:3]) + ", ..." * (len(waiting) > 3)
        why = next((why for each in waiting if (why := why_not(each))), "")
        yield Need(
            level=PROBLEM,
            text=f"Channels on {names} are unavailable{f': {why}' if why else ''}.",
            command="woodpecker assignment list",
        )


def _of_archives(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """One notice for the log whose rounds are furthest behind."""
    lags = [
        (one.status.archive_lag_ms // 60_000, one.pchannel, one.node)
        for one in pchannels
        if one.status
    ]
    minutes, pchannel, node = max(lags, default=(0, "", ""))
    if minutes >= ARCHIVE_LATE_MIN:
        yield Need(
            level=NOTICE,
            text=f"Archiving on {pchannel} is {span_text(minutes)} behind, so its log cannot be trimmed. "
            f"Either producers write faster than {node} can copy, or archiving fails. Check that member's output.",
            command=f"woodpecker node show {node}",
        )


def _of_slowed(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """A notice for each log that slows its producers so that archiving can keep up."""
    for one in pchannels:
        if one.status and one.status.slowed_channels:
            yield Need(
                level=NOTICE,
                text=f"{slowed_text([one.status])}, because they write faster than {one.node} "
                "can archive. For more speed, add a member or a worker.",
                command="woodpecker docs cluster",
            )


def _of_holders(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """A notice for each of the subscriptions that keep the most beyond retention."""
    held = Counter[tuple[str, str]]()
    for one in pchannels:
        for holder in one.status.holders if one.status else ():
            held[holder.channel, holder.subscription] += holder.size_bytes
    for (channel, name), size_bytes in held.most_common(NAMED_HOLDERS):
        if size_bytes >= MUCH_HELD_BYTES:
            yield Need(
                level=NOTICE,
                text=f"Subscription {name} keeps about {size_bytes / 1e9:,.1f} GB of {channel} that "
                "retention would remove. Let it catch up, or delete it if nobody needs these messages.",
                command=shlex.join(["woodpecker", "subscription", "delete", channel, name]),
            )


def _of_clocks(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """One notice for the ticks that are furthest ahead of their member's clock, and one for behind."""
    offsets = [(one.status.ticks_ahead_min, one.node) for one in pchannels if one.status]
    ahead, behind = max(offsets, default=(0, "")), min(offsets, default=(0, ""))
    if ahead[0] > 0:
        yield Need(
            level=NOTICE,
            text=f"Member {ahead[1]} stamps messages {span_text(ahead[0])} ahead of its clock. If that clock is "
            "right, a clock was ahead earlier: nothing is lost, and the gap closes by 36 s an hour.",
            command=f"woodpecker node show {ahead[1]}",
        )
    if behind[0] < 0:
        yield Need(
            level=NOTICE,
            text=f"Member {behind[1]} stamps messages {span_text(-behind[0])} behind its clock, which has "
            "jumped. It catches up within a minute if most members agree; otherwise correct its clock.",
            command=f"woodpecker node show {behind[1]}",
        )


def span_text(minutes: int) -> str:
    """Format a duration for a finding."""
    return f"{minutes} min" if minutes < 120 else f"{minutes / 60:.1f} h"


def why_not(info: PchannelInfo) -> str:
    """Describe why a pchannel is not served."""
    status = "" if info.status is None else info.status.reason
    waiting = info.waits_for and f"waiting for {info.waits_for}"
    news = "" if status in info.reason else status
    return "; ".join(text for text in (info.reason, waiting, news) if text)


def _of_journal(record: NodeRecord, risk: str) -> Iterator[Need]:
    if record.state is NodeState.FORGOTTEN:
        return
    if not record.is_up:
        yield Need(
            level=PROBLEM,
            text=f"Journal {record.node} is stopped.{risk}",
            command=f"woodpecker node show {record.node} --role logstore",
        )
    elif record.load.is_stalled:
        yield Need(
            level=PROBLEM,
            text=f"The disk of journal {record.node} hangs, or takes seconds for each write.{risk}",
            command=f"woodpecker node show {record.node} --role logstore",
        )
    elif record.load.pressure:
        full = "is full" if record.load.pressure > 1 else "is filling up"
        yield Need(
            level=PROBLEM,
            text=f"The disk of journal {record.node} {full}, because segments are not moved to the store fast enough.",
            command=f"woodpecker node show {record.node} --role logstore",
        )


def survival_of(kinds: Collection[Kind], journals: int, *, in_bucket: bool) -> Survival | None:
    """Return what messages in segments of these kinds survive, or None if there are none."""
    protection = protection_of(kinds, journals, in_bucket=in_bucket)
    if protection is None:
        return None
    if protection is Protection.BUCKET:
        disk, zone = YES, "if the bucket survives it"
    elif protection is not Protection.JOURNALS:
        disk = zone = "only once it is uploaded to the bucket" if in_bucket else NO
    elif in_bucket:
        disk, zone = "yes, if only one is lost", "yes, with journals in three zones"
        if Kind.OBJECT in kinds:
            zone = "if the bucket survives it, and the journals are in three zones"
    else:
        disk = zone = "only until it is moved to the store's directory"
    modes = sorted({str(kind) for kind in kinds})
    return Survival(modes=modes, process_dies=YES, power_fails=YES, disk_lost=disk, zone_lost=zone)
