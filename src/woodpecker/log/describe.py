"""Builds the result of ``log.describe()``."""

from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.cursor import list_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.read.reader import tail
from woodpecker.log.replicas.snapshot_checks import SnapshotInfo, describe_snapshots
from woodpecker.log.rules.file_rules import UNIT_BYTES, padded
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Claim, Loss, Manifest, Options, Segment
from woodpecker.log.upkeep.kept import on_kept


@dataclass(frozen=True, slots=True, kw_only=True)
class CursorLag:
    """A cursor in the result of ``Log.describe``.

    Attributes:
        name: The name of the cursor.
        position: The next seq that it will read.
        lag: The number of entries between the position and the tail.
    """

    name: str
    position: int
    lag: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """The state of a log, as returned by ``Log.describe``.

    Attributes:
        name, log_id: The same as in ``Log``.
        epoch: The number of the latest writer, or 0 if there has been none.
        claim: The claim that was last made with ``Log.open_writer``, if any.
        ended: Whether the log has been ended.
        trim_point: The first seq that can be read.
        tail: The seq after the last entry.
        bytes: The stored size of the closed segments.
        segment_count: The number of segments.
        unsealed_count: The number of segments that are not sealed yet.
        segments: The newest segments. A long log has more than are listed here.
        storages: The URLs at which the log has stored segments.
        cursors: The cursors with their lag.
        options: The log's options.
        attributes: Your own keys and values, as stored with the log.
        losses: The losses that were accepted with ``Log.recover``.
        created_at_ms: The time of creation, in milliseconds since 1970.
        snapshots: The snapshots of each replica, newest first.
    """

    name: str
    log_id: str
    epoch: int
    claim: Claim | None
    ended: bool
    trim_point: int
    tail: int
    bytes: int
    segment_count: int
    unsealed_count: int
    segments: tuple[Segment, ...]
    storages: tuple[str, ...]
    cursors: tuple[CursorLag, ...]
    options: Options
    attributes: dict[str, str]
    losses: tuple[Loss, ...]
    created_at_ms: int
    snapshots: tuple[SnapshotInfo, ...] = ()


async def describe(env: Environment, name: str, log_id: str) -> Description:
    """Read the manifest, the tail and the cursors. Raises: NotFound, Unavailable."""
    manifest = await env.catalog.read(name, log_id=log_id)
    tail_seq = await tail(env, name, log_id)
    manifest, segments = await on_kept(env, manifest, partial(_listed, env))
    cursors = await list_cursors(env, name, log_id)
    return Description(
        name=name,
        log_id=log_id,
        epoch=manifest.epoch,
        claim=manifest.claim,
        ended=manifest.ended,
        trim_point=manifest.trim_point,
        tail=tail_seq,
        bytes=sum(map(occupied_bytes, segments)),
        segment_count=len(segments),
        unsealed_count=sum(segment.sealed is None for segment in segments),
        segments=manifest.segments,
        storages=tuple(url or env.url for url in manifest.storages),
        cursors=tuple(
            CursorLag(name=c.name, position=c.position, lag=max(0, tail_seq - c.position))
            for c in cursors
        ),
        options=manifest.options,
        attributes=dict(manifest.attributes),
        losses=manifest.losses,
        created_at_ms=manifest.created_at_ms,
        snapshots=await describe_snapshots(env, manifest, cursors),
    )


def occupied_bytes(segment: Segment) -> int:
    """Return what a closed segment occupies. For a file that is not sealed, it is a lower bound."""
    if segment.kind is Kind.FILE and segment.end is not None and segment.sealed is None:
        # Each block of a file is padded to whole units, which the manifest does not record.
        return max(padded(segment.bytes), (segment.end.block + 1) * UNIT_BYTES)
    return segment.stored_bytes


async def _listed(env: Environment, manifest: Manifest) -> tuple[Manifest, list[Segment]]:
    return manifest, [segment async for segment in env.segments(manifest)]
