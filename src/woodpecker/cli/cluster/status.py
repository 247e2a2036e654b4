"""``woodpecker status`` shows the members, and which failures a message survives."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import typer

from woodpecker.cli.cluster import stream_nodes
from woodpecker.cli.cluster.snapshot import Cluster, take
from woodpecker.cli.common.output import bytes_text, counted, print_json, time_text
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.tables import table_lines
from woodpecker.errors import Corrupt
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.durability import kind_written, promise
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming.core.cluster.workers import member_of

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.rules.manifest import Manifest
    from woodpecker.log.rules.membership import NodeRecord as JournalRecord
    from woodpecker.server.findings.findings import Survey
    from woodpecker.server.findings.need import Need
    from woodpecker.streaming.core.cluster.mixture import Part
    from woodpecker.streaming.requests import ClusterState

STOPPED = "The service takes no messages, and its mode is unknown until it is repaired."


def status(ctx: typer.Context) -> None:
    """Show the members, the durability of messages, and what needs attention."""
    session: Session = ctx.obj
    found = session.with_client(lambda client: report(session, client, is_hurried=True), reads=True)
    if session.is_json:
        print_json(found)
    else:
        for line in _lines(found):
            print(line)
    closed = [hold["text"] for hold in found["holds"] if hold["kind"] == "journals"]
    if stopped := closed or _stop_reasons(found):
        raise Corrupt(stopped[0])


async def report(session: Session, client: Client, *, is_hurried: bool = False) -> dict[str, Any]:
    """Return the JSON of ``status``, which ``doctor`` also draws on. Raises: Unavailable.

    Args:
        is_hurried: leave out the optional checks that a slow bucket delays, and say which.
    """
    seen = await take(session, client, is_hurried=is_hurried)
    return _facts(
        client, seen.cluster, log_parts(seen.cluster, seen.manifests, seen.state), seen.state,
        of_channels=seen.of_channels, survey=seen.survey, backup_ms=seen.backup_ms,
        left_out=seen.left_out,
    )  # fmt: skip


def _stop_reasons(found: dict[str, Any]) -> list[str]:
    return [need["text"] for need in found["needs"] if need["command"] == "woodpecker repair"]


def log_parts(
    cluster: Cluster, manifests: Mapping[str, Manifest], state: ClusterState | None
) -> list[Part]:
    """Sum up the logs by their pins. One without an open segment has the mode of its next one."""
    from woodpecker.streaming.core.cluster.mixture import parts_of
    from woodpecker.streaming.requests import PchannelInfo

    kinds = {name: kind_written(manifest) for name, manifest in manifests.items()}
    statuses = {pchannel.pchannel: pchannel.status for pchannel in state.pchannels} if state else {}
    infos = [
        PchannelInfo(
            pchannel=pchannel.name, log=pchannel.log, term=pchannel.term, state=pchannel.state,
            node="", status=statuses.get(pchannel.name), mode=pchannel.mode,
        )
        for pchannel in cluster.pchannels
    ]  # fmt: skip
    return parts_of(infos, kinds)


def promise_of(client: Client, cluster: Cluster, kinds: Collection[Kind]) -> str:
    """What a message survives, or what the next one waits for."""
    return promise(
        kinds,
        len(cluster.writable),
        in_bucket=is_billed(client.environment.url),
        is_pinned=any(record.mode == Kind.QUORUM for record in cluster.pchannels),
    )


def _of_modes(
    client: Client, cluster: Cluster, parts: Sequence[Part], state: ClusterState | None
) -> dict[str, Any]:
    """``promise`` is the weakest of all logs. ``by_mode`` is empty unless some logs are pinned."""
    from woodpecker.streaming.core.cluster.mixture import transfer_per_month

    kinds = {kind for part in parts for kind in part.kinds}
    unsealed = max((record.load.unsealed_bytes for record in cluster.journals), default=0)
    by_mode = [
        {
            "pin": part.pin or None,
            "modes": sorted(map(str, part.kinds)),
            "logs": part.logs,
            "partitions": None if state is None else part.partitions,
            "bytes_s": None if state is None else part.bytes_s,
            "promise": promise_of(client, cluster, part.kinds),
        }
        for part in parts
        if len(parts) > 1
    ]
    return {
        "modes": sorted(map(str, kinds)),
        "promise": promise_of(client, cluster, kinds),
        "by_mode": by_mode,
        "unsealed_bytes": unsealed if Kind.QUORUM in kinds else 0,
        "transfer_per_month": transfer_per_month(parts) if state and state.bill else None,
    }


def _refusing(cluster: Cluster) -> list[Need]:
    from woodpecker.server.findings.attention import NOTICE
    from woodpecker.server.findings.need import Need

    members = {member["node"]: member["refusal"] for member in cluster.members if member["refusal"]}
    return [
        Need(
            level=NOTICE,
            text=f"This client is refused by {counted(len(refusals), what)}, which is no outage: "
            f"{next(iter(refusals.values()))}.",
            command="woodpecker docs security",
        )
        for what, refusals in (("member", members), ("journal", cluster.refusals))
        if refusals
    ]


def _unchecked(left_out: Sequence[str]) -> list[Need]:
    from woodpecker.server.findings.attention import NOTICE
    from woodpecker.server.findings.need import Need

    text = f"Some checks took too long and were left out: {'; '.join(left_out)}."
    return [Need(level=NOTICE, text=text, command="woodpecker doctor")] if left_out else []


def _facts(
    client: Client,
    cluster: Cluster,
    parts: Sequence[Part],
    state: ClusterState | None,
    *,
    of_channels: Sequence[Need],
    survey: Survey,
    backup_ms: int | None = None,
    left_out: Sequence[str] = (),
) -> dict[str, Any]:
    from woodpecker.server.findings.findings import Observed, findings_of

    seen = Observed(
        now_ms=client.environment.runtime.now_us() // 1000, state=state, journals=cluster.journals,
        answering=cluster.answering, parts=parts, of_channels=of_channels, survey=survey,
        gaps=[*_refusing(cluster), *_unchecked(left_out)], backup_ms=backup_ms,
    )  # fmt: skip
    needs = findings_of(seen, may_see_rules=True)
    journals = {record.node: record for record in cluster.journals}
    sick = {node.node: node.sick for node in state.nodes if node.sick} if state else {}
    bill = None if state is None else state.bill
    members = [
        {
            "name": member["node"],
            "address": re.sub(r":\d+$", "", member["address"]),
            "zone": member["zone"],
            "answers": member["answers"],
            "refusal": member["refusal"],
            "sick": sick.get(member["node"]),
            "leads": state is not None and state.coordinator == member["address"],
            "pchannels": None
            if member["pchannels"] is None
            else stream_nodes.held(member["pchannels"]),
            "journal": _journal(journals.pop(member["node"], None), cluster),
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
        **_of_modes(client, cluster, parts, state),
        # Old metadata may show a mode that the cluster has left since.
        **({"modes": [], "by_mode": [], "promise": STOPPED} if survey.stop_reason else {}),
        "metadata": client.environment.catalog.store.url,
        **_of_space(state),
        "cost_per_month": None if bill is None else round(bill.total, 2),
        "max_cost_per_month": None if bill is None else bill.limit or None,
        "last_rebalance": asdict(state.last_rebalance) if state and state.last_rebalance else None,
        "needs": [
            {"level": need.level, "text": need.text, "command": need.command} for need in needs
        ],
        "last_backup_at_ms": backup_ms,
        "holds": [asdict(hold) for hold in survey.holds],
    }


def _of_space(state: ClusterState | None) -> dict[str, Any]:
    from woodpecker.streaming.core.cluster.disks import disks_of

    pchannels = state.pchannels if state else ()
    statuses = [pchannel.status for pchannel in pchannels if pchannel.status]
    return {
        "archive_bytes": sum(log.archive_bytes for log in statuses),
        "archive_backlog_bytes": sum(log.archive_backlog_bytes for log in statuses),
        "disks": [asdict(disk) for disk in disks_of(pchannels)],
    }


def _journal(record: JournalRecord | None, cluster: Cluster) -> str | None:
    if record is None:
        return None
    if record.node not in cluster.answering:
        return "does not answer"
    if record.load.is_stalled:
        return "disk stalled"
    full = ("", ", is filling up", ", is full")[min(record.load.pressure, 2)]
    return f"{bytes_text(record.load.unsealed_bytes)}{full}"


def _lines(found: dict[str, Any]) -> list[str]:
    members = found["members"]
    backup_ms = found["last_backup_at_ms"]
    backup = [f"The last backup began at {time_text(backup_ms)}."] if backup_ms else []
    if not members:
        if backup_ms == 0:
            backup = ["No good backup is left: run `woodpecker backup`."]
        old = _stop_reasons(found)
        return [
            *(old or ["No service runs on this store: start one with `woodpecker up`."]),
            *backup,
            *need_lines(found["holds"]),
        ]
    count = members_text(members)
    modes = " and ".join(found["modes"])
    is_stopped = bool(_stop_reasons(found))
    lines = [
        ", ".join(
            filter(None, (count, modes and f"mode {modes}", f"metadata in {found['metadata']}"))
        )
    ]
    lines += [
        *(map(_part_line, found["by_mode"]) if found["by_mode"] else [found["promise"]]),
        *backup,
    ]
    if found["unsealed_bytes"]:
        lines.append(
            f"Not yet copied from the journals to the store: {bytes_text(found['unsealed_bytes'])}."
        )
    lines += map(_disk_line, found["disks"])
    if found["archive_bytes"] and not found["disks"]:
        lines.append(
            f"The archive holds {bytes_text(found['archive_bytes'])}, and "
            f"{bytes_text(found['archive_backlog_bytes'])} are still to be copied."
        )
    lines += _cost_lines(found)
    lines += _rebalance_lines(found["last_rebalance"])
    rows = [
        (
            member["name"], member["address"], member["zone"], _does(member, is_stopped=is_stopped),
            "" if member["pchannels"] is None else member["pchannels"], member["journal"] or "none",
        )
        for member in members
    ]  # fmt: skip
    lines += [
        "",
        *table_lines(("member", "address", "zone", "state", "logs", "journal"), rows, None),
    ]
    lines += [f"journal {journal['name']} at {journal['address']}" for journal in found["journals"]]
    return lines + need_lines(found["needs"])


def members_text(members: Sequence[dict[str, Any]]) -> str:
    """Say how many members there are, and how many of them are up."""
    names = {member_of(member["name"]) for member in members}
    count = counted(len(names), "member")
    up = {member_of(member["name"]) for member in members if member["answers"] or member["refusal"]}
    if up != names:
        return f"{len(up)} of {count} up"
    return f"{count} with {len(members)} workers" if len(members) > len(names) else count


def need_lines(needs: Sequence[dict[str, str]]) -> list[str]:
    """Return a paragraph with each finding and its command."""
    return ["", *(f"{need['text']}  {need['command']}" for need in needs)] if needs else []


def _disk_line(disk: dict[str, Any]) -> str:
    sizes = {name: bytes_text(value) for name, value in disk.items() if name.endswith("_bytes")}
    retained = bytes_text(disk["retained_bytes"] + disk["copying_bytes"])
    copying = f", of which {sizes['copying_bytes']} await copying to the archive"
    deleting = f" Another {sizes['deleting_bytes']} await deletion, as they were removed or copied."
    return (
        f"In {disk['directory']}, {retained} are retained{copying * bool(disk['copying_bytes'])}."
        f"{deleting * bool(disk['deleting_bytes'])} Its disk has {sizes['free_bytes']} of "
        f"{sizes['total_bytes']} free."
    )


def _part_line(part: dict[str, Any]) -> str:
    who = "Channels without a mode, groups and transactions"
    if part["pin"]:
        who = f"Channels created in mode {part['pin']}"
        if part["partitions"] is not None:
            who += f" ({counted(part['partitions'], 'partition')})"
    if part["modes"] != [part["pin"]]:
        who += f" are written in mode {' and '.join(part['modes'])}"
    return f"{who}: {part['promise']}"


def _rebalance_lines(last: dict[str, Any] | None, most: int = 3) -> list[str]:
    if last is None:
        return []
    changes = last["changes"]
    return [
        f"The cluster was rebalanced at {time_text(last['at_ms'])}, because {last['reason']}:",
        *(f"  {change}" for change in changes[:most]),
        *([f"  and {len(changes) - most} more"] if len(changes) > most else []),
    ]


def _cost_lines(found: dict[str, Any]) -> list[str]:
    if found["cost_per_month"] is None:
        return []
    limit, transfer = found["max_cost_per_month"], found["transfer_per_month"]
    lines = [
        f"At the present rate and S3's prices, requests cost ${found['cost_per_month']:,.0f} a month"
        + (f" (limit: ${limit:,})." if limit else ".")
    ]
    if transfer >= 1:
        lines.append(
            f"Traffic to the journals adds ${transfer:,.0f} a month if they are in three zones."
        )
    return lines


def _does(member: dict[str, Any], *, is_stopped: bool) -> str:
    if member["refusal"]:
        return "refuses this client"
    if not member["answers"]:
        return (
            "unreachable: start it again"
            if member_of(member["name"]) == member["name"]
            else "unreachable"
        )
    if is_stopped:
        return "waits for a repair"
    if member["sick"]:
        return "sick"
    return "leads" if member["leads"] else "serves"
