"""Finds what needs an operator's attention in the coordinator's state. Pure."""

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from woodpecker.base.runtime.scheduler import Kind as WorkKind
from woodpecker.base.text import counted, first_few
from woodpecker.log.rules.disk_space import PLANNED_SHARE, limits_fit
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.server.findings.health_notices import health_notices
from woodpecker.server.findings.need import Need
from woodpecker.streaming.core.channels.modes import RESUME
from woodpecker.streaming.core.cluster.bill import LONGEST_SPACING_MS, Pacing
from woodpecker.streaming.core.cluster.disks import capacity_of, disks_of
from woodpecker.streaming.core.cluster.held_producers import (
    FEW_REQUESTS,
    MANY_PARTITIONS,
    SMALL_BATCHES,
    HeldProducer,
)
from woodpecker.streaming.core.cluster.load_reports import HotPartition
from woodpecker.streaming.core.cluster.mixture import Part
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.removal import HolderKind, Removal, holder_of, release_command
from woodpecker.streaming.frames import DiskStatus, PchannelStatus
from woodpecker.streaming.requests import ClusterState, NodeInfo, PchannelInfo

PROBLEM, NOTICE = "problem", "notice"
ARCHIVE_LATE_MIN = 15
MUCH_HELD_BYTES, NAMED_HOLDERS = 100_000_000, 5
NAMED_QUEUES = 5

SIZES = "woodpecker channel list --sizes"
MAKE_ROOM = "Lower a retention, delete a channel or enlarge the disk"

SLOW_MANUAL = "woodpecker docs slow"
# This is several times what a healthy bucket in the cloud takes for a full block.
SLOW_PUT_MS = 500
_NEW_CLIENTS = "new connections", "If that lasts, find the clients that keep reconnecting"
_POLLING = "consumers' requests", "Raise their fetch.max.wait.ms or fetch.min.bytes"
# For each kind of work: what to call it, and what clients can do about it.
OVERLOAD_ADVICE: dict[str, tuple[str, str]] = {
    WorkKind.CONNECT: _NEW_CLIENTS,
    WorkKind.HANDSHAKE: _NEW_CLIENTS,
    WorkKind.LOGIN: _NEW_CLIENTS,
    WorkKind.METADATA: ("requests for metadata", "If that lasts, raise metadata.max.age.ms"),
    WorkKind.HEARTBEAT: ("heartbeats", "Raise the consumers' heartbeat.interval.ms"),
    WorkKind.GROUP: ("rebalances", "If that lasts, find the consumers that keep restarting"),
    WorkKind.COMMIT: ("commits", "Let consumers commit less often"),
    WorkKind.TRANSACTION: ("transactions", "Put more messages into each"),
    WorkKind.PRODUCE: ("producers' batches", "Raise their linger.ms, so that batches get larger"),
    WorkKind.FOLLOW: _POLLING,
    WorkKind.EMPTY_ANSWER: _POLLING,
    WorkKind.CATCH_UP: ("consumers that catch up", "Limit them with a quota"),
    WorkKind.JOBS: ("the jobs of queues", "Raise the workers' prefetch"),
    WorkKind.LARGE: ("large batches", "Let producers send smaller ones"),
    WorkKind.BACKGROUND: ("archiving", "Limit the producers with a quota"),
}

# The cost is measured over a few seconds, so it varies around a limit that is kept.
CLEARLY_ABOVE = 1.25
ERASURE_MANUAL = "woodpecker docs channel-life"
COST_MANUAL = "woodpecker docs cost"

NAMED_PRODUCERS = 5
PRODUCER_MANUAL = "woodpecker docs from-kafka"
PRODUCER_ADVICE = {
    SMALL_BATCHES: "its batches are full at {kilobytes} kB, with {requests} in flight. "
    "Raise batch.size to 1000000 (max_batch_size in aiokafka).",
    FEW_REQUESTS: "it has only {requests} in flight. Raise "
    "max.in.flight.requests.per.connection to 5. aiokafka, and librdkafka with idempotence, "
    "keep only one batch of a partition in flight, so give them more partitions.",
    MANY_PARTITIONS: "its partitions take turns, one in each of {requests} in flight. If it can "
    "do without idempotence, set enable.idempotence=false and leave max.in.flight at its default. "
    "Otherwise give each producer fewer partitions.",
}


def needs_of(
    state: ClusterState, journals: Sequence[NodeRecord], parts: Sequence[Part] = ()
) -> list[Need]:
    """Return the findings that follow from the coordinator's state, with problems first."""
    nodes = {node.node: node for node in state.nodes}
    with_journal = {
        journal.node for journal in journals if journal.state is not NodeState.FORGOTTEN
    }
    found = health_notices(state, PROBLEM)
    found += [
        need for node in state.nodes for need in _of_node_or_worker(node, nodes, with_journal)
    ]
    # A full disk stops, slows and delays its logs, and one finding covers all of that.
    served = [pchannel for pchannel in state.pchannels if is_served(pchannel)]
    waiting = {
        pchannel.pchannel: why_not(pchannel)
        for pchannel in state.pchannels
        if not is_served(pchannel)
    }
    of_disks, explained = _disk_notices(served, waiting)
    others = [pchannel for pchannel in state.pchannels if pchannel.pchannel not in explained]
    found += _of_pchannels([pchannel for pchannel in others if not is_served(pchannel)])
    found += _of_clocks(state.pchannels)
    found += of_disks
    found += _of_archives(others)
    found += _of_slowed(others)
    found += _of_holders(served)
    found += _of_blocked_letters(served)
    if fault := state.erasure_fault:
        text = f"An erasure is overdue, so deleted channels are still in the store: {fault}."
        found.append(Need(level=PROBLEM, text=text, command=ERASURE_MANUAL))
    if advice := state.rebalance_advice:
        found.append(Need(level=NOTICE, text=advice, command="woodpecker cluster rebalance"))
    if state.needs_more_logs:
        text = "The load is uneven, but splits stop at two shared logs for each process."
        command = "woodpecker cluster rebalance --more-logs --dry-run"
        found.append(Need(level=NOTICE, text=text, command=command))
    found += [
        Need(level=NOTICE, text=str(hot), command=_command_for(hot)) for hot in state.hot_partitions
    ]
    found += _overload_notices(state)
    found += _slow_bucket_notices(state)
    found += _cost_notices(state)
    found += _producer_notices(state)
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
        names = ", ".join(pchannel.pchannel for pchannel in waiting[:3]) + ", ..." * (
            len(waiting) > 3
        )
        why = next((why for pchannel in waiting if (why := why_not(pchannel))), "")
        yield Need(
            level=PROBLEM,
            text=f"Channels on {names} are unavailable{f': {why}' if why else ''}.",
            command="woodpecker assignment list",
        )


def _of_archives(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """One notice for the log whose rounds are furthest behind."""
    lags = [
        (log.status.archive_lag_ms // 60_000, log.pchannel, log.node)
        for log in pchannels
        if log.status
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
    for pchannel in pchannels:
        if pchannel.status and pchannel.status.slowed_channels:
            yield Need(
                level=NOTICE,
                text=f"{_slowed_text([pchannel.status])}, because they write faster than {pchannel.node} "
                "can archive. For more speed, add a member or a worker.",
                command="woodpecker docs cluster",
            )


def _of_blocked_letters(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """A problem for each of the queues with the most dead letters that cannot be sent."""
    counts = Counter[tuple[str, str]]()
    for pchannel in pchannels:
        for blocked in pchannel.status.blocked_letters if pchannel.status else ():
            counts[blocked.channel, blocked.queue] += blocked.letters
    ranked = counts.most_common()
    for (channel, queue), letters in ranked[:NAMED_QUEUES]:
        yield Need(
            level=PROBLEM,
            text=f"Queue {queue} of {channel} cannot send {counted(letters, 'dead letter')}. "
            "Check that their channel exists and takes messages.",
            command=shlex.join(["woodpecker", "subscription", "describe", channel, queue]),
        )
    if others := dict.fromkeys(channel for (channel, _), _ in ranked[NAMED_QUEUES:]):
        text = f"Further queues of {first_few(others)} cannot send their dead letters."
        yield Need(level=PROBLEM, text=text, command="woodpecker docs queues")


def _of_holders(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """A notice for each of the holders that keep the most from being removed."""
    held = Counter[tuple[str, str, str]]()
    for pchannel in pchannels:
        for holder in pchannel.status.holders if pchannel.status else ():
            removal = holder.removal or Removal.RETENTION
            held[holder.channel, holder.subscription, removal] += holder.size_bytes
    for (channel, label, removal), size_bytes in held.most_common(NAMED_HOLDERS):
        if size_bytes < MUCH_HELD_BYTES:
            return
        hold = holder_of(label)
        advice = "Let it catch up, or delete it if nobody needs these messages."
        command = release_command(hold, channel)
        if hold.kind is HolderKind.REPLICA:
            advice = "Let it save snapshots, or delete it if nobody needs its state."
            command = shlex.join(["woodpecker", "replica", "describe", channel, hold.name])
        who = f"{hold.kind.capitalize()} {hold.name}"
        why = f"that {removal} would remove"
        if hold.kind is HolderKind.REPLICA and removal == Removal.REPLICA_TRIM:
            why = "since its oldest snapshot"
            advice = (
                "Let a node with trim=True save, for which it may use the disk's reserve, "
                "or delete the replica if nobody needs its state."
            )
        elif removal == Removal.MIRROR:
            why = "that the mirror's source has removed"
        text = f"{who} keeps about {size_bytes / 1e9:,.1f} GB of {channel} {why}. {advice}"
        yield Need(level=NOTICE, text=text, command=command)


def _of_clocks(pchannels: Sequence[PchannelInfo]) -> Iterator[Need]:
    """One notice for the ticks that are furthest ahead of their member's clock, and one for behind."""
    offsets = [
        (pchannel.status.ticks_ahead_min, pchannel.node)
        for pchannel in pchannels
        if pchannel.status
    ]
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


def _disk_notices(
    served: Sequence[PchannelInfo], waiting: Mapping[str, str]
) -> tuple[list[Need], set[str]]:
    """Give one finding for each disk that is full, nearly full, or too small for its limits.

    Args:
        waiting: why each of the other logs is not served, by its name.

    Returns: the findings, and the logs whose other symptoms they explain.
    """
    disks = {disk.directory: disk for disk in disks_of(served)}
    # The logs in a bucket share the name "", and can be refused by full journals.
    by_directory: dict[str, list[PchannelStatus]] = {}
    for status in (log.status for log in served if log.status):
        by_directory.setdefault(status.disk.directory if status.disk else "", []).append(status)
    found, explained = list[Need](), set[str]()
    for directory, logs in sorted(by_directory.items()):
        refusing = [log for log in logs if log.reason]
        slowed = [log for log in logs if log.slowed_channels and log.slowed_by_disk]
        closed = [name for name, why in waiting.items() if _blames(why, directory)]
        texts = []
        if refusing:
            texts.append(_refusal_text(refusing, directory))
        elif slowed and not closed:
            whose = "their" if len(slowed) > 1 else "its"
            texts.append(
                f"{_slowed_text(slowed)}, because {whose} disk is nearly full. {MAKE_ROOM}."
            )
        if closed:
            why = "." if refusing else f": no room in {directory}. {MAKE_ROOM}."
            texts.append(f"Channels on {first_few(closed)} are unavailable{why}")
        if texts:
            explained.update(
                closed, (log.pchannel for log in (logs if directory else refusing + slowed))
            )
        if directory and (limits := _limits_text(disks[directory])):
            texts.append(limits)
        if texts:
            level = PROBLEM if refusing or closed else NOTICE
            found.append(Need(level=level, text=" ".join(texts), command=SIZES))
    return found, explained


def _slowed_text(logs: Sequence[PchannelStatus]) -> str:
    """Begin a sentence about the producers that these logs slow, with the lowest of their rates."""
    names = list(dict.fromkeys(name for log in logs for name in log.slowed_channels))
    more = sum(log.slowed_count - len(log.slowed_channels) for log in logs)
    who = ", ".join(map(repr, names)) + f" and {more} more" * (more > 0)
    each = " for each channel" * (len(names) + more > 1)
    rate_mb_s = min(log.slowed_bytes_s for log in logs) / 1e6
    where = first_few([log.pchannel for log in logs])
    return f"Producers of {who} are slowed to {rate_mb_s:.2f} MB/s{each} on {where}"


def _blames(reason: str, directory: str) -> bool:
    pattern = rf"no room (for .* )?in {re.escape(directory)}[/:]"
    return bool(directory and re.search(pattern, reason))


def _refusal_text(logs: Sequence[PchannelStatus], directory: str) -> str:
    reason = logs[0].reason
    # A segment's own error names a file, and none of the remedies for channels.
    if _blames(reason, directory):
        reason = f"no room in {directory}. {MAKE_ROOM}"
    where, who = first_few([log.pchannel for log in logs]), "they" if len(logs) > 1 else "it"
    return f"No message has been written to {where} since {who} refused a write: {reason}."


def _limits_text(disk: DiskStatus) -> str:
    if limits_fit(disk.limit_bytes, capacity_bytes := capacity_of(disk)):
        return ""
    return (
        f"The channels' size limits add up to {disk.limit_bytes / 1e9:.2f} GB, but "
        f"{disk.directory} has only {capacity_bytes / 1e9:.2f} GB, so writes may stop. Lower "
        f"the limits to {PLANNED_SHARE:.0%} of that, or enlarge the disk. A limit counts for "
        "each partition."
    )


def _overload_notices(state: ClusterState) -> list[Need]:
    """Name each live process that has reported an overload, and what would help."""
    notices = []
    for node in state.nodes:
        if node.is_alive and (full := node.overload) is not None:
            # A newer member may know other kinds.
            what, remedy = OVERLOAD_ADVICE.get(full.kind, ("other requests", "Send fewer of them"))
            text = (
                f"{node.node} is short of CPU time, so requests are queued for {full.wait_ms} ms. "
                f"About {full.percent}% of its work is for {what}. {remedy}, or add workers or members."
            )
            notices.append(Need(level=NOTICE, text=text, command=SLOW_MANUAL))
    return notices


def _slow_bucket_notices(state: ClusterState) -> list[Need]:
    """Return a notice if PUTs take long, unless a full process may be late to see their answers."""
    put_ms = 0.0 if state.bill is None else state.bill.put_ms
    if put_ms < SLOW_PUT_MS or any(node.is_alive and node.overload for node in state.nodes):
        return []
    text = (
        f"Writes to the bucket are slow, so producers wait about {put_ms / 1000:.1f} s for each. "
        "Check the bucket, and whether a member's network or core is full."
    )
    return [Need(level=NOTICE, text=text, command=SLOW_MANUAL)]


def _cost_notices(state: ClusterState) -> Iterator[Need]:
    """Explain why requests are slowed or cost more than the limit, and name options that differ."""
    members: dict[Pacing, set[str]] = {}
    for node in state.nodes:
        if node.is_alive and node.pacing is not None:
            members.setdefault(node.pacing, set()).add(member_of(node.node))
    bill = state.bill
    if bill is not None and bill.interval_ms:
        text = (
            f"The cluster has shrunk, so its busy logs write only every {bill.interval_ms} ms, "
            f"which saves up to ${bill.saved:,.0f} a month. For the lowest latency, start the "
            "members with --put-budget off."
        )
        yield Need(level=NOTICE, text=text, command=COST_MANUAL)
    if len(members) > 1:
        groups = "; ".join(
            f"{', '.join(sorted(names))} with {_cost_options(pacing)}"
            for pacing, names in members.items()
        )
        text = (
            f"Members differ in the options that limit the cost: {groups}. Each applies only its "
            "own, so restart them with the same --max-cost-per-month and --linger-ms."
        )
    elif bill is not None and bill.limit and bill.total > CLEARLY_ABOVE * bill.limit:
        linger_ms = max((pacing.linger_ms for pacing in members), default=0)
        text = f"The cost of requests is well above the limit of ${bill.limit:,} a month. "
        if 0 < linger_ms < LONGEST_SPACING_MS and sum(bill.blocks) > bill.other:
            text += (
                f"No block waits longer than --linger-ms {linger_ms}: raise it, or leave it out."
            )
        else:
            text += (
                f"Blocks cost ${sum(bill.blocks):,.0f}, and wait at most {LONGEST_SPACING_MS // 1000} s "
                f"or until they are full. Reads, sealing and heartbeats cost ${bill.other:,.0f}, "
                "and are never slowed. If this lasts, raise --max-cost-per-month."
            )
    else:
        return
    yield Need(level=NOTICE, text=text, command=COST_MANUAL)


def _cost_options(pacing: Pacing) -> str:
    values = {"--max-cost-per-month": pacing.max_cost_per_month, "--linger-ms": pacing.linger_ms}
    return " ".join(f"{flag} {value}" for flag, value in values.items() if value) or "neither"


def _producer_notices(state: ClusterState) -> list[Need]:
    """Name a few Kafka producers that their own settings hold back, and the setting that helps.

    Each gets one notice, however many members have reported it.
    """
    found: dict[tuple[str, str], HeldProducer] = {}
    for node in state.nodes:
        for producer in node.held_producers:
            # A newer member may know other causes.
            if node.is_alive and producer.cause in PRODUCER_ADVICE:
                found.setdefault((producer.client, producer.host), producer)
    return [
        Need(level=NOTICE, text=_producer_text(found[key]), command=PRODUCER_MANUAL)
        for key in sorted(found)[:NAMED_PRODUCERS]
    ]


def _producer_text(producer: HeldProducer) -> str:
    requests = "1 request" if producer.requests == 1 else f"{producer.requests} requests"
    advice = PRODUCER_ADVICE[producer.cause].format(
        kilobytes=round(producer.batch_bytes / 1000), requests=requests
    )
    return (
        f"Kafka producer {producer.client!r} at {producer.host} is held back by its own settings on topic "
        f"{producer.topic!r}: {advice}"
    )
