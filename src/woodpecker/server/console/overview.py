"""The service as a whole: its members, its throughput, and what needs attention."""

import asyncio
import re
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict

from prometheus_client import CollectorRegistry

from woodpecker import __version__
from woodpecker.base.runtime.waves import both
from woodpecker.errors import NotFound, Unavailable, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.metadata.last_backup import load_last_backup
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.durability import (
    Protection,
    kind_written,
    protection_of,
    writable_journals,
)
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.observability.prometheus import PREFIX
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.history import SAMPLE_MS, History
from woodpecker.server.console.letters import letter_needs
from woodpecker.server.console.login import OwnerOnly
from woodpecker.server.console.mirrors import mirror_needs, mirrors_among
from woodpecker.server.findings.attention import (
    NOTICE,
    PROBLEM,
    is_served,
    needs_of,
    why_not,
)
from woodpecker.server.findings.findings import Observed, Survey, findings_of
from woodpecker.server.findings.health_notices import is_beating
from woodpecker.server.findings.need import Need
from woodpecker.server.findings.replicas import find_replica_needs
from woodpecker.server.findings.survey import stop_reason, survey
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.codec.records import NODES
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.cluster.disks import disks_of
from woodpecker.streaming.core.cluster.mixture import Part, parts_of, transfer_per_month
from woodpecker.streaming.core.cluster.node_state import node_state
from woodpecker.streaming.core.memory import MemoryReport
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import (
    ClusterState,
    DescribeCluster,
    NodeInfo,
    PchannelInfo,
)

RECORDS_MS = 10_000.0
COUNT_MS = 10_000.0
BACKUP_MS = 60_000.0
SURVEY_MS = 30_000.0
OUTAGE_S = 3.0
NO_STORE = "The store cannot be read, so this page may lack channels, journals and backups."
NO_SURVEY = "The checks of ports, access rules and metadata have not finished."
MOST_LOGS = 16  # A sample is enough to find the mode, because logs with the same pin are alike.
_COUNTED = ("appends", "appended_bytes", "stream_delivered", "stream_ack_ms")
YES, NO = "yes", "no"


async def overview(backend: Backend, _: Asked) -> answers.Overview:
    """Summarize the service: throughput, durability, cost and what needs attention"""
    store = await backend.store()
    if not backend.view.has_service:
        return await _of_store(backend, store)
    state = await _state(backend, store)
    serving = [pchannel.status for pchannel in state.pchannels if pchannel.status is not None]
    backup_ms, channels, kinds = None, 0, dict[str, Kind]()
    journals, of_channels = list[NodeRecord](), list[Need]()
    async with _despite_outage(state) as missing:
        journals = await _journals(backend, store)
        backup_ms = await _backup_ms(backend, store)
        channels, of_channels = await backend.shared(
            "channels", COUNT_MS, lambda: _channels(backend, store)
        )
        of_channels = [*of_channels, *await letter_needs(backend, state)]
        kinds = await backend.shared("modes", RECORDS_MS, lambda: _kinds(store, state.pchannels))
    surveyed = Survey()
    if not missing:
        async with _despite_outage(state, NO_SURVEY) as missing:
            surveyed = await _survey(backend, store, state.nodes)
    parts, now_ms = parts_of(state.pchannels, kinds), backend.runtime.now_us() // 1000
    answering = frozenset(journal.node for journal in journals if is_beating(journal, now_ms))
    seen = Observed(
        now_ms=now_ms, state=state, journals=journals, answering=answering, parts=parts,
        of_channels=of_channels, survey=surveyed, gaps=missing, backup_ms=backup_ms,
    )  # fmt: skip
    writable = len(writable_journals(journals, answering))
    in_bucket = is_billed(store.environment.url)
    return answers.Overview(
        version=__version__,
        store=store.environment.url,
        has_service=True,
        may_change=backend.view.may_change,
        coordinator=state.coordinator,
        members=sum(node.is_alive for node in state.nodes),
        members_gone=sum(not node.is_alive for node in state.nodes),
        channels=channels,
        partitions=sum(status.vchannels for status in serving),
        bytes_s=sum(status.bytes_s for status in serving),
        lag_ms=max((status.lag_ms for status in serving), default=0),
        memory_bytes=sum(status.memory_bytes for status in serving),
        survives=survival_of(kinds.values(), writable, in_bucket=in_bucket),
        needs=_findings(backend, seen),
        counters=_counters(backend),
        messages_s=sum(status.messages_s for status in serving),
        delivered_s=sum(status.delivered_s for status in serving),
        cost_per_month=None if state.bill is None else round(state.bill.total, 2),
        max_cost_per_month=None if state.bill is None else state.bill.limit or None,
        last_backup_at_ms=backup_ms,
        by_mode=_by_mode(parts, writable, in_bucket=in_bucket),
        transfer_per_month=None if state.bill is None else transfer_per_month(parts),
        disks=tuple(answers.DirectoryUse(**asdict(disk)) for disk in disks_of(state.pchannels)),
    )


def _findings(backend: Backend, seen: Observed) -> list[Need]:
    # An ACL can deny an operator the page of users, whose names some findings contain.
    return findings_of(seen, may_see_rules=backend.reception.allows(Action.DESCRIBE_CLUSTER, ""))


async def _state(backend: Backend, store: Client) -> ClusterState:
    """Ask the coordinator. If old metadata has stopped the service, the error says so."""
    try:
        return await backend.cluster()
    except Unavailable:
        if reason := await backend.shared("stop reason", SURVEY_MS, lambda: stop_reason(store)):
            raise Unavailable(reason) from None
        raise


async def _survey(backend: Backend, store: Client, nodes: Sequence[NodeInfo]) -> Survey:
    env, access, gate = store.environment, backend.view.access, backend.view.gate()
    # A page stays open for days, and must not fill the audit trail with probes that have to fail.
    may_be_open = not access.secret and (gate.is_open or isinstance(gate, OwnerOnly))
    to_probe = {node.node: node.address for node in nodes if node.is_alive and may_be_open}

    async def work() -> Survey:
        stored = await StreamRecords(env.catalog.store, env.runtime).all(NODES)
        return await survey(store, access, [node.record for node in stored.values()], to_probe)

    return await backend.shared(f"the survey of {sorted(to_probe)}", SURVEY_MS, work)


@asynccontextmanager
async def _despite_outage(state: ClusterState, text: str = NO_STORE) -> AsyncIterator[list[Need]]:
    """Give up on the store if the coordinator knows of a problem, so that the page can name it."""
    missing: list[Need] = []
    has_problem = any(need.level == PROBLEM for need in needs_of(state, ()))
    try:
        async with asyncio.timeout(OUTAGE_S if has_problem else None):
            yield missing
    except WoodpeckerError, TimeoutError:
        if not has_problem:
            raise
        missing.append(Need(level=NOTICE, text=text, command="woodpecker doctor"))


async def _backup_ms(backend: Backend, store: Client) -> int | None:
    metadata = store.environment.catalog.store
    backup = await backend.shared("backup", BACKUP_MS, lambda: load_last_backup(metadata))
    return None if backup is None else backup.started_ms


def _by_mode(
    parts: Sequence[Part], journals: int, *, in_bucket: bool
) -> tuple[answers.ModePart, ...]:
    return tuple(
        answers.ModePart(
            pin=part.pin or None,
            logs=part.logs,
            partitions=part.partitions,
            bytes_s=part.bytes_s,
            survives=survival_of(part.kinds, journals, in_bucket=in_bucket),
        )
        for part in parts
        if len(parts) > 1
    )


async def _channels(backend: Backend, store: Client) -> tuple[int, list[Need]]:
    """Return the number of channels, and what their mirrors and replicas need."""
    async with backend.service() as client:
        mirrors, now_ms = Mirrors(client.environment), backend.runtime.now_us() // 1000
        topics = await mirrors.topics(mirrors=True)
        # The listing has waited for the catalog, so only an older coordinator, whose listing is
        # complete, gives no number.
        count = (await backend.ask(DescribeCluster(), "count the channels")).channels
        found, of_replicas = await both(
            mirrors_among(mirrors, topics, now_ms), find_replica_needs(client.environment, store)
        )
        return count or len(topics), mirror_needs(found, now_ms) + of_replicas


async def history(backend: Backend, _: Asked) -> History:
    """Get the throughput and latency of the last 30 minutes"""
    return History(samples=list(backend.history.samples))


async def record_history(backend: Backend) -> None:
    """Take samples until the task is cancelled.

    The coordinator answers from its memory, so this makes no requests to the store.
    """
    while True:
        await backend.runtime.sleep_ms(SAMPLE_MS)
        state = None
        with suppress(WoodpeckerError):
            state = await backend.ask(DescribeCluster(), "describe the service")
        counters = _counters(backend)
        acks = counters.ack_ms if counters else ()
        backend.history.add(backend.runtime.now_us() // 1000, state, acks)


def _by_number(row: answers.Member | answers.Journal | answers.Pchannel) -> str:
    """Return a sort key that puts p2 before p10."""
    return re.sub(r"\d+", lambda digits: digits[0].zfill(20), row.name)


async def _of_store(backend: Backend, store: Client) -> answers.Overview:
    journals, surveyed, gaps = list[NodeRecord](), Survey(), list[Need]()
    try:
        journals, surveyed = await _journals(backend, store), await _survey(backend, store, ())
    except WoodpeckerError:
        # Whoever reads logs may have no access to the records of a service.
        gaps.append(Need(level=NOTICE, text=NO_SURVEY, command="woodpecker status"))
    backup_ms = await _backup_ms(backend, store)
    seen = Observed(
        now_ms=backend.runtime.now_us() // 1000, state=None, journals=journals,
        answering=frozenset(), parts=(), of_channels=(), survey=surveyed, gaps=gaps,
        backup_ms=backup_ms,
    )  # fmt: skip
    return answers.Overview(
        version=__version__,
        store=store.environment.url,
        has_service=False,
        may_change=False,
        coordinator="",
        members=0,
        members_gone=0,
        channels=0,
        bytes_s=0.0,
        lag_ms=0,
        memory_bytes=0,
        survives=None,
        needs=_findings(backend, seen),
        counters=None,
        last_backup_at_ms=backup_ms,
    )


async def members(backend: Backend, _: Asked) -> answers.Members:
    """List the members, the journals, and the logs with their leaders"""
    state, journals = await backend.cluster(), list[NodeRecord]()
    async with _despite_outage(state):
        journals = await _journals(backend, await backend.store())
    return answers.Members(
        coordinator=state.coordinator,
        epoch=state.epoch,
        members=sorted((_member(node, state.pchannels) for node in state.nodes), key=_by_number),
        journals=sorted(map(_journal, journals), key=_by_number),
        pchannels=sorted(map(_pchannel, state.pchannels), key=_by_number),
    )


async def _journals(backend: Backend, store: Client) -> list[NodeRecord]:
    """Return the service's journals, which are cached because reading them costs money."""
    env = store.environment

    async def read() -> list[NodeRecord]:
        found = await NodeRecords(env.catalog.store, env.runtime).all()
        known = [stored.record for stored in found]
        return [record for record in known if record.state is not NodeState.FORGOTTEN]

    return await backend.shared("journals", RECORDS_MS, read)


async def _kinds(store: Client, pchannels: Sequence[PchannelInfo]) -> dict[str, Kind]:
    """Return the mode in which some logs of each pin are written."""
    catalog, found = store.environment.catalog, dict[str, Kind]()
    for pin in sorted({pchannel.mode for pchannel in pchannels}):
        for name in [pchannel.log for pchannel in pchannels if pchannel.mode == pin][:MOST_LOGS]:
            with suppress(NotFound):
                found[name] = kind_written(await catalog.read(name))
    return found


def _member(node: NodeInfo, pchannels: Sequence[PchannelInfo]) -> answers.Member:
    mine = [
        pchannel.status
        for pchannel in pchannels
        if pchannel.node == node.node and pchannel.status is not None
    ]
    return answers.Member(
        name=node.node,
        state=node_state(
            is_alive=node.is_alive,
            draining=node.draining,
            frozen=node.frozen,
            is_sick=bool(node.sick),
        ),
        address=node.address,
        zone=node.zone,
        version=node.version,
        pchannels=len(node.pchannels),
        bytes_s=sum(status.bytes_s for status in mine),
        lag_ms=max((status.lag_ms for status in mine), default=0),
        memory_bytes=sum(status.memory_bytes for status in mine),
        is_safe_to_end=node.safe_to_terminate,
        waits_for=node.waits_for,
        memory=_memory(node.memory) if node.memory and node.is_alive else None,
    )


def _memory(report: MemoryReport) -> answers.MemoryUse:
    return answers.MemoryUse(
        budget_bytes=report.budget_bytes,
        held_bytes={part.purpose: part.held_bytes for part in report.parts},
        waiting=sum(part.waiting for part in report.parts),
        waiters=list(report.waiters),
    )


def _journal(record: NodeRecord) -> answers.Journal:
    return answers.Journal(
        name=record.node,
        state=str(record.state) + ", disk stalled" * record.load.is_stalled
        if record.is_up
        else "stopped",
        address=record.address,
        zone=record.zone,
        version=record.version,
        pressure=record.load.pressure,
        unsealed_segments=record.load.unsealed_segments,
        unsealed_bytes=record.load.unsealed_bytes,
        beat_at_ms=record.beat_at_ms,
    )


def _pchannel(info: PchannelInfo) -> answers.Pchannel:
    status = info.status
    return answers.Pchannel(
        name=info.pchannel,
        log=info.log,
        member=info.node,
        term=info.term,
        state="serving" if is_served(info) else info.state if status is None else status.state,
        channels=0 if status is None else status.vchannels,
        bytes_s=0.0 if status is None else status.bytes_s,
        lag_ms=0 if status is None else status.lag_ms,
        why=why_not(info),
        mode=info.mode or None,
    )


def _counters(backend: Backend) -> answers.Counters | None:
    registry = backend.view.registry
    if registry is None:
        return None
    sums, ack_ms = _read(registry)
    return answers.Counters(
        at_ms=backend.runtime.now_us() // 1000,
        entries=int(sums.get("appends_total", 0)),
        entry_bytes=int(sums.get("appended_bytes_total", 0)),
        delivered=int(sums.get("stream_delivered_total", 0)),
        ack_ms=ack_ms,
    )


def _read(registry: CollectorRegistry) -> tuple[dict[str, float], list[tuple[float, int]]]:
    """Return the counters summed over their labels, and the histogram of acknowledgements."""
    sums, bounds, counts = dict[str, float](), list[float](), list[int]()
    for family in registry.collect():
        if family.name.removeprefix(PREFIX) not in _COUNTED:
            continue
        for sample in family.samples:
            name = sample.name.removeprefix(PREFIX)
            sums[name] = sums.get(name, 0) + sample.value
            if name == "stream_ack_ms_bucket":
                bound = float(sample.labels["le"])
                bounds.append(-1 if bound == float("inf") else bound)
                counts.append(int(sample.value))
    return sums, list(zip(bounds, counts, strict=True))


def survival_of(
    kinds: Collection[Kind], journals: int, *, in_bucket: bool
) -> answers.Survival | None:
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
    return answers.Survival(
        modes=modes, process_dies=YES, power_fails=YES, disk_lost=disk, zone_lost=zone
    )
