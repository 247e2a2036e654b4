"""``woodpecker status`` and ``cluster mode``.

``status`` shows the members and which failures a message survives. ``cluster mode`` chooses where
new messages are written first.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.cluster import nodes, stream_nodes
from woodpecker.cli.cluster.open_ports import open_ports
from woodpecker.cli.cluster.upgrade import upgrade
from woodpecker.cli.common.output import bytes_text, print_json, time_text
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.tables import table_lines
from woodpecker.core.costs import is_billed
from woodpecker.core.durability import promise
from woodpecker.core.ids import Kind
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.streaming.core.cluster.workers import member_of

if TYPE_CHECKING:
    from woodpecker.client.client import Client
    from woodpecker.core.manifest import Segment
    from woodpecker.core.membership import NodeRecord as JournalRecord
    from woodpecker.server.console.answers import Need
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.core.records import NodeRecord, PchannelRecord
    from woodpecker.streaming.requests import ClusterState

AT_ONCE = 4  # logs that roll at a time: each is a short pause of its channels
JOURNALS = 3
LOOK_MS = 500.0
MODE_TIMEOUT_MS = 60_000.0


class Mode(StrEnum):
    """Where new messages are written first: to the store, or to a quorum of journals."""

    OBJECT = "object"
    QUORUM = "quorum"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """A snapshot of the cluster's records and of which processes respond."""

    members: Sequence[dict[str, Any]]  # as ``stream_nodes.facts``
    records: Sequence[NodeRecord]
    journals: Sequence[JournalRecord]
    answering: frozenset[str]  # names of journals
    pchannels: Sequence[PchannelRecord]


def add_to(app: typer.Typer, cluster: typer.Typer) -> None:
    """Register the commands of this file; ``cluster``: the group of that name."""
    app.command("status")(status)
    cluster.command("mode")(mode)
    cluster.command("upgrade")(upgrade)


async def look(session: Session, client: Client) -> Cluster:
    """Read all records, and ask each process whether it is there. Raises: Unavailable."""
    from woodpecker.app.client import cluster_of
    from woodpecker.core.membership import NodeState
    from woodpecker.metadata.node_records import NodeRecords

    env = client.environment
    store = env.catalog.store
    records = await stream_nodes.records(client)
    found = [stored.record for stored in await NodeRecords(store, env.runtime).all()]
    journals = [record for record in found if record.state is not NodeState.FORGOTTEN]
    there = cluster_of(client)
    # first: loading gRPC holds up the loop.
    members = await stream_nodes.facts(session, client, records)
    answers = await asyncio.gather(*(nodes.answers(record, there) for record in journals))
    return Cluster(
        members=members,
        records=records,
        journals=journals,
        answering=frozenset(
            record.node for record, is_there in zip(journals, answers, strict=True) if is_there
        ),
        pchannels=await stream_nodes.pchannels(client),
    )


async def open_segments(client: Client, cluster: Cluster) -> dict[str, Segment]:
    """The open segment of each pchannel's log that has one, by the log's name."""
    catalog, gate = client.environment.catalog, asyncio.Semaphore(AT_ONCE)

    async def read(log: str) -> Segment | None:
        async with gate:
            try:
                return (await catalog.read(log)).open_segment
            except NotFound:
                return None

    logs = [record.log for record in cluster.pchannels]
    found = await asyncio.gather(*map(read, logs))
    return {log: segment for log, segment in zip(logs, found, strict=True) if segment is not None}


# ------------------------------------------------------------------------------------- status


def status(ctx: typer.Context) -> None:
    """Show the members, the durability of messages, and what needs attention."""
    from woodpecker.metadata.last_backup import load_last_backup

    session: Session = ctx.obj

    async def work(client: Client) -> dict[str, Any]:
        cluster = await look(session, client)
        segments = await open_segments(client, cluster)
        state, of_mirrors = await _ask_leader(session, client, cluster)
        more = [*of_mirrors, *await open_ports(session, client, cluster.members)]
        kinds = await _modes(client, cluster, segments)
        facts = _facts(client, cluster, kinds, state, more, _promise(client, cluster, kinds))
        backup = await load_last_backup(client.environment.catalog.store)
        return {**facts, "last_backup_at_ms": backup and backup.started_ms}

    found = session.with_client(work, reads=True)
    if session.is_json:
        print_json(found)
        return
    for line in _lines(found):
        print(line)


async def _modes(client: Client, cluster: Cluster, segments: dict[str, Segment]) -> set[Kind]:
    """The modes of the open segments or, while none is open, the mode that the next one will have."""
    kinds = {segment.kind for segment in segments.values()}
    if not kinds and cluster.pchannels:
        with suppress(NotFound):
            manifest = await client.environment.catalog.read(cluster.pchannels[0].log)
            kinds = {manifest.options.mode}
    return kinds


def _promise(client: Client, cluster: Cluster, kinds: set[Kind]) -> str:
    """What a message survives, or what the next one waits for."""
    from woodpecker.core.membership import NodeState

    drained = {record.node for record in cluster.journals if record.state is NodeState.DRAINED}
    in_bucket = is_billed(client.environment.url)
    return promise(kinds, len(cluster.answering - drained), in_bucket=in_bucket)


async def _ask_leader(
    session: Session, client: Client, cluster: Cluster
) -> tuple[ClusterState | None, list[Need]]:
    """What the coordinator knows, or None if no member answers, and what the mirrors need."""
    from woodpecker.cli.cluster.assignments import cluster_state
    from woodpecker.cli.common.stream_session import access_from_store, work_with_admin
    from woodpecker.server.console.mirrors import mirror_needs, mirrors_among

    state, needs = None, []

    async def work(admin: AdminClient) -> None:
        nonlocal state, needs
        state, now_ms = await cluster_state(admin), client.environment.runtime.now_us() // 1000
        topics = await admin.mirrors.topics()
        needs = mirror_needs(await mirrors_among(admin.mirrors, topics, now_ms), now_ms)

    if addresses := [member["address"] for member in cluster.members if member["answers"]]:
        with suppress(WoodpeckerError, TimeoutError):
            access = await access_from_store(client, session.access)
            async with asyncio.timeout(5):
                await work_with_admin(addresses, access, work)
    return state, needs


def _facts(
    client: Client,
    cluster: Cluster,
    kinds: set[Kind],
    state: ClusterState | None,
    more_needs: Sequence[Need],
    survives: str,
) -> dict[str, Any]:
    from woodpecker.server.console.attention import by_level, needs_of

    journals = {record.node: record for record in cluster.journals}
    unsealed = max((record.load.unsealed_bytes for record in cluster.journals), default=0)
    needs = [] if state is None else needs_of(state, cluster.journals)
    needs = by_level([*needs, *more_needs])
    statuses = [one.status for one in state.pchannels if one.status] if state else []
    bill = None if state is None else state.bill
    members = [
        {
            "name": member["node"],
            "address": member["address"].rpartition(":")[0],
            "zone": member["zone"],
            "answers": member["answers"],
            "leads": state is not None and state.coordinator == member["address"],
            "pchannels": None
            if member["pchannels"] is None
            else stream_nodes.held(member["pchannels"]),
            "journal": _journal(journals.pop(member["node"], None), cluster.answering),
        }
        for member in cluster.members
        if member["up"] or member["node"] in journals
    ]
    return {
        "members": members,
        "journals": [
            {"name": name, "address": record.address, "answers": name in cluster.answering}
            for name, record in journals.items()
        ],
        "modes": sorted(str(kind) for kind in kinds),
        "metadata": client.environment.catalog.store.url,
        "promise": survives,
        "unsealed_bytes": unsealed if Kind.QUORUM in kinds else 0,
        "archive_bytes": sum(one.archive_bytes for one in statuses),
        "archive_backlog_bytes": sum(one.archive_backlog_bytes for one in statuses),
        "cost_per_month": None if bill is None else round(bill.total, 2),
        "max_cost_per_month": None if bill is None else bill.limit or None,
        "needs": [
            {"level": need.level, "text": need.text, "command": need.command} for need in needs
        ],
    }


def _journal(record: JournalRecord | None, answering: frozenset[str]) -> str | None:
    if record is None:
        return None
    if record.node not in answering:
        return "does not answer"
    full = ("", ", fills up", ", is full")[min(record.load.pressure, 2)]
    return f"{bytes_text(record.load.unsealed_bytes)}{full}"


def _lines(found: dict[str, Any]) -> list[str]:
    members = found["members"]
    backup_ms = found["last_backup_at_ms"]
    backup = [f"The last backup began at {time_text(backup_ms)}."] if backup_ms else []
    if not members:
        return ["No service runs on this store: start one with `woodpecker up`.", *backup]
    names = {member_of(each["name"]) for each in members}
    count = f"{len(names)} member{'s' if len(names) > 1 else ''}"
    up = {member_of(each["name"]) for each in members if each["answers"]}
    if up != names:
        count = f"{len(up)} of {count} up"
    elif len(members) > len(names):
        count += f" with {len(members)} workers"
    modes = " and ".join(found["modes"])
    lines = [
        ", ".join(
            filter(None, (count, modes and f"mode {modes}", f"metadata in {found['metadata']}"))
        )
    ]
    lines += [found["promise"], *backup]
    if found["unsealed_bytes"]:
        lines.append(
            f"Not yet copied from the journals to the store: {bytes_text(found['unsealed_bytes'])}."
        )
    if found["archive_bytes"]:
        lines.append(
            f"The archive holds {bytes_text(found['archive_bytes'])}, and "
            f"{bytes_text(found['archive_backlog_bytes'])} are still to be copied."
        )
    if found["cost_per_month"] is not None:
        limit = found["max_cost_per_month"]
        lines.append(
            f"At the present rate and S3's prices, requests cost ${found['cost_per_month']:,.0f} a month"
            + (f" (limit: ${limit:,})." if limit else ".")
        )
    rows = [
        (
            each["name"], each["address"], each["zone"], _does(each),
            "" if each["pchannels"] is None else each["pchannels"], each["journal"] or "none",
        )
        for each in members
    ]  # fmt: skip
    lines += [
        "",
        *table_lines(("member", "address", "zone", "state", "pchannels", "journal"), rows, None),
    ]
    lines += [f"journal {each['name']} at {each['address']}" for each in found["journals"]]
    if found["needs"]:
        lines += ["", *(f"{need['text']}  {need['command']}" for need in found["needs"])]
    return lines


def _does(member: dict[str, Any]) -> str:
    if not member["answers"]:
        return (
            "unreachable: start it again"
            if member_of(member["name"]) == member["name"]
            else "unreachable"
        )
    return "leads" if member["leads"] else "serves"


# --------------------------------------------------------------------------------------- mode


def mode(
    ctx: typer.Context,
    wanted: Annotated[
        Mode, typer.Argument(metavar="object|quorum", help="The mode for new messages.")
    ],
    yes: Annotated[
        bool, typer.Option("--yes", help="Switch to quorum even if two members share a machine.")
    ] = False,
) -> None:
    """Choose whether new messages are first written to the bucket or to members' disks.

    Mode quorum has lower latency. Its messages depend on the disks of three members until they
    reach the bucket, which takes minutes. It is safe to repeat this command.
    """
    session: Session = ctx.obj

    async def work(client: Client) -> str:
        cluster = await look(session, client)
        if not cluster.pchannels:
            raise NotFound("no service has run on this store: start one with `woodpecker up`")
        if wanted is Mode.QUORUM:
            check_journals(cluster, is_sure=yes)
        kind = _kind(client, wanted)
        await _alter(client, cluster, kind)
        await _roll(session, client, cluster, kind)
        return _promise(client, cluster, {kind})

    said = session.with_client(work)
    session.report({"mode": wanted, "promise": said}, f"mode {wanted}: {said}")


def check_journals(cluster: Cluster, *, is_sure: bool) -> None:
    """Raises: InvalidRequest: fewer than three answer, or two share a machine."""
    count = len(cluster.answering)
    if count < JOURNALS:
        raise InvalidRequest(
            f"mode quorum needs {JOURNALS} journals that respond, but there are {count}: "
            "start the members with --dir, or stay with mode object if you have only two "
            "machines"
        )
    machines = {record.node: record.host.partition("/")[0] for record in cluster.records}
    hosts = [machines.get(name) or name for name in cluster.answering]
    if len(set(hosts)) < len(hosts) and not is_sure:
        raise InvalidRequest(
            "two journals share a machine, so losing it could lose both copies of a "
            "message: give --yes to switch anyway"
        )


def _kind(client: Client, wanted: Mode) -> Kind:
    """A directory has no objects to append to: there ``object`` means its files."""
    if wanted is Mode.QUORUM:
        return Kind.QUORUM
    return Kind.FILE if client.environment.url.startswith("file:") else Kind.OBJECT


async def _alter(client: Client, cluster: Cluster, kind: Kind) -> None:
    for record in cluster.pchannels:
        log = await client.open_log(record.log)
        if (await client.environment.catalog.read(record.log)).options.mode is not kind:
            await log.alter(mode=str(kind))


async def _roll(session: Session, client: Client, cluster: Cluster, kind: Kind) -> None:
    """Until no open segment is of another kind. Raises: Unavailable: some are left; repeat it."""
    from woodpecker.cli.common.stream_session import way_from_store, work_with_admin
    from woodpecker.errors import Unavailable

    by_log = {record.log: record.name for record in cluster.pchannels}
    runtime = client.environment.runtime
    until_ms = runtime.monotonic_ms() + MODE_TIMEOUT_MS

    async def work(admin: AdminClient) -> None:
        shown = -1
        while True:
            segments = await open_segments(client, cluster)
            left = {log: each for log, each in segments.items() if each.kind is not kind}
            if not left:
                print(f"all {len(by_log)} pchannels are in mode {kind}", file=sys.stderr)
                return
            if runtime.monotonic_ms() > until_ms:
                raise Unavailable(
                    f"{len(left)} pchannels still write in their old mode, {by_log[next(iter(left))]} among them: "
                    "repeat the command"
                )
            if len(left) != shown:
                shown = len(left)
                print(
                    f"{shown} of {len(by_log)} pchannels still write in their old mode",
                    file=sys.stderr,
                )
            await _ask_to_roll(admin, [by_log[log] for log in left])
            await runtime.sleep_ms(LOOK_MS)

    await work_with_admin(*await way_from_store(client, session.access), work)


async def _ask_to_roll(admin: AdminClient, pchannels: Sequence[str]) -> None:
    """Asking again does no harm. Raises: Unavailable."""
    from woodpecker.streaming.requests import Roll

    gate = asyncio.Semaphore(AT_ONCE)

    async def ask(pchannel: str) -> None:
        async with gate:
            await admin.ask_owner(
                pchannel, Roll(pchannel=pchannel), f"change the mode of {pchannel}"
            )

    await asyncio.gather(*map(ask, pchannels))
