"""Logs, their segments and entries."""

import asyncio
from functools import partial

from woodpecker.errors import NotFound, OutOfRange
from woodpecker.log.environment import Environment
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.service_logs import may_be_used
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Listing, Named, ReadingLog
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.messages import KEPT_BYTES, text_of
from woodpecker.streaming.auth import audit

MOST_SEGMENTS = 500
READ_AT_ONCE = 16


async def list_logs(backend: Backend, asked: Listing) -> answers.Logs:
    """List the logs of the store, by name"""
    client = await backend.store()
    names = [name for name in await client.list_logs(asked.prefix) if name > asked.after]
    wanted, slots = names[: asked.limit], asyncio.Semaphore(READ_AT_ONCE)

    async def read(name: str) -> answers.Log | None:
        async with slots:
            try:
                return _log(await client.environment.catalog.read(name))
            except NotFound:  # deleted meanwhile
                return None

    found = await asyncio.gather(*(read(name) for name in wanted))
    return answers.Logs(
        logs=[log for log in found if log is not None], more=len(names) > len(wanted)
    )


async def describe_log(backend: Backend, asked: Named) -> answers.LogDetail:
    """Describe a log with its segments, cursors, snapshots and options"""
    client = await backend.store()
    log = await client.open_log(asked.name)
    found = await log.describe()
    env = client.environment
    manifest = await env.catalog.read(asked.name, log_id=found.log_id)
    manifest, segments = await on_kept(env, manifest, partial(_newest, env))
    options = found.options
    return answers.LogDetail(
        log=_log(manifest),
        first_seq=found.trim_point,
        tail=found.tail,
        epoch=found.epoch,
        options={
            name: str(value)
            for name in options.__dataclass_fields__
            if (value := getattr(options, name)) is not None
        },
        cursors=[
            answers.Cursor(name=c.name, position=c.position, lag=c.lag) for c in found.cursors
        ],
        segments=[_segment(segment) for segment in segments],
        losses=[f"from seq {loss.from_seq}: {loss.reason}" for loss in found.losses],
        snapshots=[
            answers.Snapshot(
                replica=snapshot.replica
                + (f" (channel {snapshot.channel})" if snapshot.channel else ""),
                seq=snapshot.seq,
                state=snapshot.state,
                size_bytes=snapshot.bytes,
                stored_at_ms=snapshot.stored_at_ms,
            )
            for snapshot in found.snapshots
        ],
    )


async def read_entries(backend: Backend, asked: ReadingLog) -> answers.Entries:
    """Read the entries of a log from a seq, or its newest entries"""
    # The logs of pchannels and the audit trail hold the messages and names of all channels.
    if may_be_used(asked.name) or asked.name.startswith(audit.PREFIX):
        backend.reception.check_reads_everything(asked.name)
    client = await backend.store()
    log = await client.open_log(asked.name)
    tail, earliest = await log.tail(), await log.earliest()
    start = tail - asked.limit if asked.start is None else asked.start
    if start > tail:
        raise OutOfRange(
            f"seq {start} is beyond the end of log {asked.name!r}, which is at seq {tail}",
            tail=tail,
        )
    found: list[answers.Entry] = []
    size_bytes = 0
    start = max(start, earliest)
    # A reader reads ahead towards its end.
    async with log.read(start, end=min(start + asked.limit, tail)) as entries:
        async for entry in entries:
            found.append(
                answers.Entry(
                    seq=entry.seq,
                    size_bytes=len(entry.payload),
                    timestamp_us=max(0, entry.timestamp_us),
                    **text_of("payload", entry.payload, asked.payload_bytes),
                )
            )
            size_bytes += min(len(entry.payload), asked.payload_bytes)
            if size_bytes >= KEPT_BYTES:
                break
    next_seq = found[-1].seq + 1 if found else tail
    return answers.Entries(entries=found, next=next_seq, is_end=next_seq >= tail)


async def _newest(env: Environment, manifest: Manifest) -> tuple[Manifest, list[Segment]]:
    segments = [segment async for segment in env.segments(manifest)]
    return manifest, segments[-MOST_SEGMENTS:]


def _log(manifest: Manifest) -> answers.Log:
    newest = manifest.segments[-1:]
    first = manifest.pages[0].first_segment if manifest.pages else None
    if first is None:
        first = manifest.segments[0].id if manifest.segments else manifest.next_segment_id
    return answers.Log(
        name=manifest.name,
        mode=str(newest[0].kind if newest else manifest.options.mode or ""),
        is_ended=manifest.ended,
        created_at_ms=manifest.created_at_ms,
        segments=manifest.next_segment_id - first,
        stored_bytes=sum(segment.stored_bytes for segment in manifest.segments)
        + sum(page.bytes for page in manifest.pages),
    )


def _segment(segment: Segment) -> answers.Segment:
    return answers.Segment(
        id=segment.id,
        kind=str(segment.kind),
        state=str(segment.state),
        epoch=segment.epoch,
        first_seq=segment.base_seq,
        end_seq=None if segment.end is None else segment.end.seq,
        size_bytes=segment.stored_bytes,
        opened_at_ms=segment.opened_at_ms,
        closed_at_ms=segment.closed_at_ms,
        where=_where(segment),
    )


def _where(segment: Segment) -> str:
    if segment.sealed is not None:
        return segment.sealed.key
    if segment.place is not None:
        return f"host {segment.place.host}"
    if segment.ensemble is not None:
        return " ".join(member.node for member in segment.ensemble.members)
    return "bucket"
