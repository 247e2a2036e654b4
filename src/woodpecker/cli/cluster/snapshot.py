"""Reads a cluster's records and asks its processes, for ``status``, ``doctor`` and ``cluster mode``.

All that can overlap does, so a report needs three round trips to the store. The checks that need
more are optional, and ``Deadline`` can cut them short.
"""

import asyncio
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import both, in_pool, together
from woodpecker.cli.cluster import journal_nodes, stream_nodes
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import access_from_store, work_with_admin
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.durability import writable_journals
from woodpecker.log.rules.membership import NodeState
from woodpecker.log.rules.staleness import StaleMetadata

if TYPE_CHECKING:
    from woodpecker.base.security.credentials import Access
    from woodpecker.log.client import Client
    from woodpecker.log.rules.manifest import Manifest
    from woodpecker.log.rules.membership import NodeRecord as JournalRecord
    from woodpecker.server.findings.findings import Survey
    from woodpecker.server.findings.need import Need
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.core.records import NodeRecord, PchannelRecord
    from woodpecker.streaming.ports import Dialer
    from woodpecker.streaming.requests import ClusterState


MANIFESTS_AT_ONCE = 64
LEADER_S = 5.0
# With the start of the command and one round trip to open the store, this stays below five seconds.
OPTIONAL_S = 2.6

COORDINATOR = "the coordinator's findings"
SAME_STORE = "whether the members use this store or a copy"
JOURNALS = "whether the journals answer, for which their heartbeats stand in"
MIRRORS, REPLICAS = "the mirrors", "the replicas"
PORTS = "the open ports"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """A snapshot of the cluster's records and of which processes respond."""

    members: Sequence[dict[str, Any]]  # as ``stream_nodes.facts``
    records: Sequence[NodeRecord]
    journals: Sequence[JournalRecord]
    answering: frozenset[str]  # names of journals, also of running ones that refuse this client
    refusals: Mapping[str, str]  # by the name of a journal
    pchannels: Sequence[PchannelRecord]

    @property
    def writable(self) -> frozenset[str]:
        """The journals that respond and are not drained."""
        return writable_journals(self.journals, self.answering)


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusSnapshot:
    """All that a report is made from.

    Attributes:
        state: None if no coordinator has answered.
        left_out: the checks that did not end in time.
    """

    cluster: Cluster
    manifests: Mapping[str, Manifest]
    state: ClusterState | None
    of_channels: Sequence[Need]
    survey: Survey
    backup_ms: int | None
    left_out: Sequence[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Service:
    """What the members have said."""

    records: Sequence[NodeRecord]
    members: Sequence[dict[str, Any]]
    state: ClusterState | None = None
    of_channels: Sequence[Need] = ()
    open_ports: Sequence[Need] = ()


class Deadline:
    """Ends optional checks ``limit_s`` after its creation, if that is not None, and notes which."""

    def __init__(self, limit_s: float | None) -> None:
        self._at = None if limit_s is None else asyncio.get_running_loop().time() + limit_s
        self.left_out: set[str] = set()

    async def run[T](self, what: str, check: Awaitable[T], instead: T) -> T:
        """Return the result of a check, or ``instead`` once the time is up."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._at):
                return await check
        self.left_out.add(what)
        return instead


async def look(session: Session, client: Client) -> Cluster:
    """Read all records, and ask each process whether it is there. Raises: Unavailable."""

    async def members() -> _Service:
        records = await stream_nodes.records(client)
        return _Service(records=records, members=await stream_nodes.facts(session, client, records))

    service, pchannels = await both(members(), stream_nodes.pchannels(client))
    # The journals come last, because loading gRPC holds up the loop while their time runs.
    return _cluster(client, service, await _reach_journals(client, Deadline(None)), pchannels)


async def take(session: Session, client: Client, *, is_hurried: bool = False) -> StatusSnapshot:
    """Gather all facts. ``is_hurried`` limits the optional checks if a bucket has the metadata.

    Raises: Unavailable.
    """
    from woodpecker.cli.cluster.unmatched_rules import own_prefixes
    from woodpecker.log.metadata.last_backup import load_last_backup
    from woodpecker.server.findings.survey import survey_store, with_members

    store = client.environment.catalog.store
    # Loading gRPC holds up the loop, so it must precede everything that has a time limit.
    async with stream_nodes.dialing(session.access):
        deadline = Deadline(OPTIONAL_S if is_hurried and is_billed(store.url) else None)

    async def logs() -> tuple[list[PchannelRecord], dict[str, Manifest]]:
        pchannels = await stream_nodes.pchannels(client)
        return pchannels, await manifests_of(client, [record.log for record in pchannels])

    async with Scope(client.environment.runtime) as scope:
        surveying = scope.task(survey_store(client), "survey the store")
        (service, journals), ((pchannels, manifests), backup) = await both(
            both(
                _ask_service(session, client, surveying, deadline),
                _reach_journals(client, deadline),
            ),
            both(logs(), load_last_backup(store)),
        )
        survey = with_members(await surveying, service.records, own_prefixes(session))
    return StatusSnapshot(
        cluster=_cluster(client, service, journals, pchannels),
        manifests=manifests,
        state=service.state,
        of_channels=service.of_channels,
        survey=replace(survey, open_ports=service.open_ports),
        backup_ms=None if backup is None else backup.started_ms,
        left_out=sorted(deadline.left_out),
    )


async def manifests_of(client: Client, logs: Sequence[str]) -> dict[str, Manifest]:
    """The manifest of each of these logs that exists, by its name."""

    async def read(log: str) -> Manifest | None:
        try:
            return await client.environment.catalog.read(log)
        except NotFound, StaleMetadata:
            return None

    found = await in_pool(read, logs, MANIFESTS_AT_ONCE)
    return {manifest.name: manifest for manifest in found if manifest is not None}


async def _reach_journals(
    client: Client, deadline: Deadline
) -> list[tuple[JournalRecord, bool, str]]:
    """Return each journal, whether it answers, and why it refuses this client, if it does."""
    from woodpecker.app.client import cluster_of
    from woodpecker.log.metadata.node_records import NodeRecords
    from woodpecker.server.findings.health_notices import is_beating

    env = client.environment

    async def reach(record: JournalRecord) -> tuple[JournalRecord, bool, str]:
        guess = is_beating(record, env.runtime.now_us() // 1000), ""
        reaching = journal_nodes.reach(record, cluster_of(client))
        return record, *await deadline.run(JOURNALS, reaching, guess)

    found = [stored.record for stored in await NodeRecords(env.catalog.store, env.runtime).all()]
    return await together(
        reach, [journal for journal in found if journal.state is not NodeState.FORGOTTEN]
    )


def _cluster(
    client: Client,
    service: _Service,
    journals: Sequence[tuple[JournalRecord, bool, str]],
    pchannels: Sequence[PchannelRecord],
) -> Cluster:
    of_members = {member["node"]: member["refusal"] for member in service.members}
    now_ms = client.environment.runtime.now_us() // 1000
    answering, refusals = set(), {}
    for record, answers, refusal in journals:
        # Whatever refuses this client may be another process, so only a heartbeat proves life.
        is_beating = record.is_up and now_ms - record.beat_at_ms < record.dead_after_ms
        if not answers and is_beating and (why := refusal or of_members.get(record.node)):
            refusals[record.node] = why
        if answers or record.node in refusals:
            answering.add(record.node)
    return Cluster(
        members=service.members,
        records=service.records,
        journals=[record for record, _, _ in journals],
        answering=frozenset(answering),
        refusals=refusals,
        pchannels=pchannels,
    )


async def _ask_service(
    session: Session, client: Client, surveying: asyncio.Task[Survey], deadline: Deadline
) -> _Service:
    """Ask the members and their coordinator, while they prove that they have this store."""
    from woodpecker.server.findings.survey import probe_ports
    from woodpecker.streaming.store_proof import of_other_stores

    env, proofs = client.environment, list[asyncio.Task[set[str]]]()
    scope = Scope(env.runtime)
    records, access = await both(
        stream_nodes.records(client), access_from_store(client, session.access)
    )

    async def probe(running: Mapping[str, str]) -> Sequence[Need]:
        probing = probe_ports(client, session.access, (await surveying).rules, running)
        return await deadline.run(PORTS, probing, ())

    async def ask_all(members: Sequence[dict[str, Any]]) -> _Service:
        running = {member["node"]: member["address"] for member in members if member["answers"]}
        (state, of_channels), ports = await both(
            _ask_leader(client, list(running.values()), access, deadline), probe(running)
        )
        return _Service(
            records=records, members=members, state=state, of_channels=of_channels, open_ports=ports
        )

    async with stream_nodes.dialing(access) as dialer:

        async def ask(record: NodeRecord) -> dict[str, Any]:
            facts = await stream_nodes.facts_of(record, dialer)
            if facts["answers"]:
                proofs.append(scope.task(prove(dialer, record), f"prove {record.node}"))
            return facts

        async def prove(dialer: Dialer, record: NodeRecord) -> set[str]:
            proving = of_other_stores(dialer, env.catalog.store, [record.address])
            return await deadline.run(SAME_STORE, proving, set())

        async with scope:
            found = await ask_all(await together(ask, records))
            others = {address for proof in proofs for address in await proof}
    if not others:
        return found
    # What they have said is about the other store.
    deadline.left_out -= {COORDINATOR, MIRRORS, REPLICAS, PORTS}
    return await ask_all(await stream_nodes.without_strangers(records, found.members, others))


async def _ask_leader(
    client: Client, addresses: list[str], access: Access, deadline: Deadline
) -> tuple[ClusterState | None, Sequence[Need]]:
    """What the coordinator knows, or None if no member answers, and what mirrors and replicas need."""
    from woodpecker.cli.cluster.assignments import cluster_state
    from woodpecker.server.console.mirrors import mirror_needs, mirrors_among
    from woodpecker.server.findings.replicas import find_replica_needs

    state, needs = None, dict[str, list["Need"]]()

    async def of_mirrors(admin: AdminClient) -> list[Need]:
        topics = await admin.mirrors.topics(mirrors=True)
        now_ms = client.environment.runtime.now_us() // 1000
        return mirror_needs(await mirrors_among(admin.mirrors, topics, now_ms), now_ms)

    async def check(what: str, finding: Awaitable[list[Need]]) -> None:
        needs[what] = await deadline.run(what, finding, [])

    async def work(admin: AdminClient) -> None:
        nonlocal state
        state = await cluster_state(admin)
        await both(
            check(MIRRORS, of_mirrors(admin)),
            check(REPLICAS, find_replica_needs(admin.environment, client)),
        )

    if addresses:
        try:
            with suppress(WoodpeckerError):
                async with asyncio.timeout(LEADER_S):
                    await work_with_admin(addresses, access, work)
        except TimeoutError:
            unchecked = {MIRRORS, REPLICAS} - needs.keys()
            deadline.left_out |= {COORDINATOR} if state is None else unchecked
    return state, [*needs.get(MIRRORS, ()), *needs.get(REPLICAS, ())]
