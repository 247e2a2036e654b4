"""``woodpecker segment list|show|fence|seal``, for a log's segments of any kind."""

from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.opening import read_manifest
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_facts,
    print_json,
    print_table,
    time_text,
)
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.logs import Name
from woodpecker.errors import NotFound

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.handle import Log
    from woodpecker.log.rules.manifest import Manifest, Segment

SegmentId = Annotated[
    int, typer.Argument(metavar="SEGMENT", min=0, help="The number of the segment in its log.")
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Inspect, close and seal the segments of a log.")
    group.command("list")(list_segments)
    group.command("show")(show)
    group.command("fence")(fence)
    group.command("seal")(seal)
    app.add_typer(group, name="segment")


def list_segments(ctx: typer.Context, name: Name) -> None:
    """List the segments of a log with their state, range and location."""
    from woodpecker.log.upkeep.kept import on_kept

    session: Session = ctx.obj

    async def work(client: Client) -> list[dict[str, Any]]:
        env = client.environment

        async def facts(manifest: Manifest) -> list[dict[str, Any]]:
            return [_facts(manifest, segment) async for segment in env.segments(manifest)]

        return await on_kept(env, await read_manifest(client, name), facts)

    found = session.with_client(work, reads=True)
    if session.is_json:
        print_json(found)
        return
    print_table(
        ("segment", "kind", "state", "epoch", "first seq", "end seq", "size", "opened", "where"),
        [
            (s["id"], s["kind"], s["state"], s["epoch"], s["base_seq"], s["end_seq"],
             None if s["bytes"] is None else bytes_text(s["stored_bytes"]), time_text(s["opened_at_ms"]),
             s["sealed"] or s["where"])
            for s in found
        ],
    )  # fmt: skip


def show(ctx: typer.Context, name: Name, segment_id: SegmentId) -> None:
    """Show the details of one segment.

    For a segment in mode quorum, this includes the lag of each replica, and who fenced it and why.
    """
    from woodpecker.app.client import cluster_of
    from woodpecker.cli.log.segment_copies import inspect_copies

    session: Session = ctx.obj

    async def work(client: Client) -> dict[str, Any]:
        manifest, segment = await _find(client, name, segment_id)
        facts = _facts(manifest, segment)
        if segment.ensemble is not None and segment.sealed is None:
            facts["replicas"] = await inspect_copies(cluster_of(client), manifest, segment)
        return facts

    found = session.with_client(work, reads=True)
    if session.is_json:
        print_json(found)
        return
    replicas = found.pop("replicas", [])
    found["opened_at"] = time_text(found.pop("opened_at_ms"))
    found["closed_at"] = time_text(found.pop("closed_at_ms"))
    found["members"] = "\n".join(f"{m['node']}  ({m['incarnation']})" for m in found["members"])
    print_facts(found)
    if replicas:
        print()
        print_table(
            ("node", "address", "zone", "last block", "synced", "LAC", "lag", "size", "fence", "note"),
            [
                (r["node"], r["address"], r["zone"], r["last"], r["synced"], r["lac"],
                 r["lag_blocks"], None if r["bytes"] is None else bytes_text(r["bytes"]),
                 r["fence"] and f"epoch {r['fence']['epoch']}: {r['fence']['reason']}", r["note"])
                for r in replicas
            ],
        )  # fmt: skip


def fence(
    ctx: typer.Context,
    name: Name,
    yes: Yes = False,
) -> None:
    """Fence the writer of a log and close its open segment.

    No acknowledged entry is lost.
    """
    session: Session = ctx.obj
    session.writable()
    confirm(f"fence the writer of log {name}, if it has one", yes=yes)

    async def work(log: Log) -> int:
        return (await log.recover()).next_seq

    next_seq = session.with_log(name, work)
    session.report(
        {"name": name, "next_seq": next_seq},
        f"log {name} has no writer and no open segment; its next seq is {next_seq}",
    )


def seal(ctx: typer.Context, name: Name) -> None:
    """Seal the closed segments of a log now, without waiting for background work."""
    from woodpecker.log.upkeep.sealing import seal_log

    session: Session = ctx.obj

    async def work(client: Client) -> int:
        return await seal_log(client.environment, name)

    count = session.with_client(work)
    session.report(
        {"name": name, "sealed": count},
        f"sealed {counted(count, 'segment')} of log {name}; all its closed segments are sealed",
    )


async def _find(client: Client, name: str, segment_id: int) -> tuple[Manifest, Segment]:
    from woodpecker.log.upkeep.kept import on_kept

    env = client.environment

    async def look(manifest: Manifest) -> tuple[Manifest, Segment] | None:
        async for segment in env.segments(manifest):
            if segment.id == segment_id:
                return manifest, segment
        return None

    found = await on_kept(env, await read_manifest(client, name), look)
    if found is not None:
        return found
    raise NotFound(
        f"log {name!r} has no segment {segment_id}: see `woodpecker segment list {name}`"
    )


def _facts(manifest: Manifest, segment: Segment) -> dict[str, Any]:
    from woodpecker.log.describe import occupied_bytes

    members = segment.ensemble.members if segment.ensemble else ()
    return {
        "id": segment.id,
        "kind": segment.kind,
        "state": segment.state,
        "epoch": segment.epoch,
        "base_seq": segment.base_seq,
        "end_seq": segment.end.seq if segment.end else None,
        "end_block": segment.end.block if segment.end else None,
        "digest": segment.end.digest if segment.end else None,
        "bytes": segment.bytes if segment.end else None,
        "stored_bytes": occupied_bytes(segment) if segment.end else None,
        "opened_at_ms": segment.opened_at_ms,
        "closed_at_ms": segment.closed_at_ms,
        "storage": manifest.storages[segment.storage],
        "sealed": segment.sealed.key if segment.sealed else None,
        "where": _where(segment),
        "members": [{"node": m.node, "incarnation": m.incarnation} for m in members],
        "acks": segment.ensemble.acks if segment.ensemble else None,
    }


def _where(segment: Segment) -> str:
    """Where its blocks are, or were until it was sealed."""
    if segment.place is not None:
        return f"host {segment.place.host}"
    if segment.ensemble is not None:
        names = " ".join(member.node for member in segment.ensemble.members)
        return f"{names} ({segment.ensemble.acks} of {len(segment.ensemble.members)})"
    return "bucket"
