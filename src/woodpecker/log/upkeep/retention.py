"""Trims a log on request or by age and size, and drops the segments that are fully trimmed."""

import logging
import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import with_retries
from woodpecker.errors import (
    Conflict,
    Corrupt,
    InvalidRequest,
    OutcomeUnknown,
    OutOfRange,
    Unavailable,
)
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats import notes
from woodpecker.log.formats.holds import holders_of
from woodpecker.log.integrity.notes import try_note
from woodpecker.log.integrity.option_notes import check_options, list_options
from woodpecker.log.read.reader_start import tail
from woodpecker.log.replicas.snapshot_checks import (
    ADVICE,
    SnapshotId,
    TrimCheck,
    why_stranded,
)
from woodpecker.log.rules import holds
from woodpecker.log.rules.commands import DropSegments, SetTrimPending, TrimLog
from woodpecker.log.rules.manifest import Anchor, Manifest, Segment
from woodpecker.log.rules.retention import clocks_agree, is_expired, span_of
from woodpecker.log.rules.snapshots import CURSOR_PREFIX
from woodpecker.log.segments.base import SegmentRef
from woodpecker.log.upkeep.collect import file_store
from woodpecker.log.upkeep.holds import held_from
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.log.write.checkpoints import register_after
from woodpecker.observability.names import Counter, Event
from woodpecker.observability.names import Span as Operation
from woodpecker.observability.visible import log_visibly

HOLD_TRIES = 12  # with the pauses between them, they take up to 11 s
DROP_SEGMENTS = 256  # the most that one change of the manifest removes

Ignoring = Callable[[str], bool] | None

_log = logging.getLogger("woodpecker.background")


@dataclass(frozen=True, slots=True, kw_only=True)
class TrimReport:
    """What ``Log.trim`` removed, or would remove in a dry run.

    Attributes:
        trim_point: The first seq that can be read afterwards.
        entries: The number of removed entries.
        segments, bytes: The number and size of the segments that are removed completely.
        held_by: The cursor at which the trim stopped, if any. A forced trim stops at none.
        dry_run: Whether this was a dry run.
        useless_snapshots: The snapshots that lose entries which follow them.
        stranded_replicas: The names of the replicas that cannot start afterwards, because no
            intact snapshot covers the removed entries.
        damaged_snapshots: The remaining snapshots that are damaged. Only a dry run lists them.
    """

    trim_point: int
    entries: int
    segments: int
    bytes: int
    held_by: str | None
    dry_run: bool
    useless_snapshots: tuple[SnapshotId, ...] = ()
    stranded_replicas: tuple[str, ...] = ()
    damaged_snapshots: tuple[SnapshotId, ...] = ()


async def trim(
    env: Environment,
    name: str,
    log_id: str,
    *,
    before: int,
    force: bool = False,
    dry_run: bool = False,
    ignoring: Ignoring = None,
    checks_snapshots: bool = False,
) -> TrimReport:
    """Drop all entries below seq ``before``.

    Args:
        force: ignore cursors, instead of stopping at the lowest.
        dry_run: report what would be removed, and change nothing.
        ignoring: decides from a cursor's name whether to ignore it anyway.
        checks_snapshots: also report what the trim means for the log's replicas.
    Raises:
        InvalidRequest: ``before`` is not a seq.
        OutOfRange(tail=): ``before`` is beyond the tail.
        NotFound: there is no such log.
        Conflict: without ``force``, every attempt collided with retention. Try again.
        Unavailable, and other errors of the store.
    """
    if isinstance(before, bool) or not isinstance(before, int) or before < 0:
        raise InvalidRequest(f"trim(before=) must be a seq of 0 or more, not {before!r}")
    manifest = await env.catalog.read(name, log_id=log_id)
    visible = await tail(env, name, log_id)
    if before > visible:
        raise OutOfRange(
            f"log {name!r} cannot be trimmed before seq {before}: its tail is {visible}",
            tail=visible,
        )
    target, holder = (before, None) if force else await _held(env, manifest, before, ignoring)
    report = await on_kept(
        env, manifest, lambda now: _report(env, now, target, holder, dry_run=dry_run)
    )
    if checks_snapshots and target > manifest.trim_point:
        report = await _with_snapshots(report, TrimCheck(env, manifest, target), name)
        if report.stranded_replicas and not force:
            # Its snapshots are damaged, so the entries are the only copy of its state [C1070].
            holder = CURSOR_PREFIX + report.stranded_replicas[0]
            held = await on_kept(
                env, manifest, lambda now: _report(env, now, 0, holder, dry_run=dry_run)
            )
            return replace(held, damaged_snapshots=report.damaged_snapshots)
    if dry_run or target <= manifest.trim_point:
        return report
    with env.observer.span(Operation.TRIM, log=name):
        if force:
            changed = await _change(env, manifest, before, visible)
        else:
            changed = await _trim_held(env, manifest, before, visible, ignoring)
    env.hub.work(name)
    for replica in report.stranded_replicas:
        log_visibly(_log, logging.ERROR, f"log {name!r}: {why_stranded(replica, target)}: {ADVICE}")
    return replace(report, trim_point=changed.trim_point)


async def _with_snapshots(report: TrimReport, check: TrimCheck, name: str) -> TrimReport:
    """Add what a trim means for the replicas, and warn if that is not fully known."""
    try:
        useless, stranded = await check.harm()
        report = replace(report, useless_snapshots=useless, stranded_replicas=stranded)
        if report.dry_run:
            report = replace(report, damaged_snapshots=await check.damaged())
        obstacle = check.obstacle
    except (Corrupt, InvalidRequest) as error:
        obstacle = str(error)
    if obstacle:
        text = f"log {name!r}: the trim cannot check its snapshots: {obstacle}"
        log_visibly(_log, logging.WARNING, text)
    return report


async def apply_retention(env: Environment, manifest: Manifest, *, store_ms: int | None) -> int:
    """Trim by the log's options, and return the trim point. ``store_ms`` is the store's time.

    Raises: NotFound, Conflict (a concurrent run): retry later. Unavailable, OutcomeUnknown.
    """
    options, own_ms = manifest.options, env.runtime.now_us() // 1000
    target = None
    if options.retention_age_s is not None or options.retention_bytes is not None:
        agree = clocks_agree(store_ms, own_ms)
        if store_ms is None or agree:
            now_us = store_ms * 1000 if store_ms is not None else None
            target = await on_kept(env, manifest, lambda now: _target(env, now, now_us))
        else:
            _log.warning(
                "log %s: nothing is trimmed: the store's clock and this machine's are %.0f s apart",
                manifest.name, abs(store_ms - own_ms) / 1000,
            )  # fmt: skip
    if target is not None and target > manifest.trim_point:
        # A restore may have brought back a shorter retention, and changed nothing else [C580].
        await check_options(env, manifest, await list_options(env, manifest.log_id))
        return (await _trim_held(env, manifest, target, manifest.next_seq)).trim_point
    if manifest.trim_pending is not None:
        await _withdraw(env, manifest)
    return manifest.trim_point


async def drop_trimmed(env: Environment, name: str, *, log_id: str | None = None) -> int:
    """Remove fully trimmed segments from the manifest, delete their data, and return their number.

    If the process is killed between the two steps, the sweep deletes what is left.

    Raises: NotFound: the log is gone. Corrupt, Unavailable, OutcomeUnknown.
    """
    count = 0
    while True:
        manifest = await env.catalog.read(name, log_id=log_id)
        doomed, anchor = await on_kept(env, manifest, partial(_doomed, env))
        if anchor is None:
            return count
        # A trim may pass a hold, but the copy still needs the segments [L33].
        held = await held_from(env, manifest.log_id)
        if held is not None and held < anchor.seq:
            return count
        after = replace(manifest, anchor=anchor)
        is_noted = await try_note(env, notes.anchor(after), after)
        if not is_noted and anchor.seq == manifest.next_seq:
            # Only the last segment still shows where the log ends [L39].
            if len(doomed) == 1:
                _log.warning(
                    "log %s keeps a trimmed segment until %s accepts writes", name, env.url
                )
                return count
            all_but_last = partial(_doomed, env, below_id=doomed[-1].id)
            doomed, anchor = await on_kept(env, manifest, all_but_last)
            if anchor is None:
                continue
            after = replace(manifest, anchor=anchor)
        await env.catalog.change(name, DropSegments(log_id=manifest.log_id, anchor=anchor))
        env.hub.moved(manifest.log_id)
        await delete_segments(env, manifest, doomed)
        is_noted = is_noted or await try_note(env, notes.anchor(after), after)
        if is_noted and manifest.anchor.first_segment:
            await env.adapters.objects("").delete([notes.anchor(manifest)])
        count += len(doomed)


async def delete_segments(
    env: Environment, manifest: Manifest, segments: Sequence[Segment]
) -> None:
    """Delete the sealed objects and blocks of segments that were removed from the manifest."""
    by_storage: dict[int, list[str]] = {}
    for segment in segments:
        if segment.sealed is not None:
            if segment.is_rewritten:
                await _offer_file(env, manifest, segment, segment.sealed.key)
            by_storage.setdefault(segment.storage, []).append(segment.sealed.key)
        if not segment.is_rewritten:
            await _drop_blocks(env, manifest, segment)
    for storage, sealed_keys in by_storage.items():
        await env.adapters.objects(manifest.storages[storage]).delete(sealed_keys)
        env.observer.count(Counter.GC_DELETED, len(sealed_keys))


async def _offer_file(env: Environment, manifest: Manifest, segment: Segment, key: str) -> None:
    """If the sealed object is a local file, offer it for reuse by the log's next segment."""
    path = env.objects_of(manifest, segment).local_path(key)
    if path is not None and (store := file_store(env, manifest.storages[segment.storage])):
        await store.reclaim(SegmentRef(log_id=manifest.log_id, segment=segment), path)


async def _drop_blocks(env: Environment, manifest: Manifest, segment: Segment) -> None:
    ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
    store = env.store_of(manifest, segment)
    try:
        await store.drop(ref, keep_fence=True)
    except Unavailable, OutcomeUnknown:
        if not store.finds_leftovers:
            raise
        # The file is on another host, or the nodes are unreachable.


async def _doomed(
    env: Environment, manifest: Manifest, below_id: float = math.inf
) -> tuple[list[Segment], Anchor | None]:
    """Return the segments to drop and the new anchor, which is None if there are none."""
    doomed = [segment async for segment in _trimmed(env, manifest) if segment.id < below_id]
    return doomed, await _anchor_after(env, manifest, doomed[-1]) if doomed else None


async def _anchor_after(env: Environment, manifest: Manifest, segment: Segment) -> Anchor:
    assert segment.end is not None
    register = await register_after(env, manifest, segment)
    first = segment.id + 1
    inline, key = await env.history(manifest).store_register(
        manifest.log_id, first, register, is_anchor=True
    )
    return Anchor(
        first_segment=first,
        seq=segment.end.seq,
        digest=segment.end.digest,
        register=inline,
        register_key=key,
    )


async def _trimmed(env: Environment, manifest: Manifest) -> AsyncIterator[Segment]:
    """The oldest kept segments that lie wholly below the trim point, a bounded number of them."""
    count = 0
    async with closing(env.segments(manifest)) as segments:
        async for segment in segments:
            is_kept = segment.end is None or segment.end.seq > manifest.trim_point
            if is_kept or count == DROP_SEGMENTS:
                return
            count += 1
            yield segment


async def _target(env: Environment, manifest: Manifest, now_us: int | None) -> int | None:
    """Return the end of the last closed segment that has expired by age or size, or None."""
    kept_bytes = await env.history(manifest).kept_bytes(manifest)
    target = None
    async with closing(env.segments(manifest, from_seq=manifest.trim_point)) as segments:
        async for segment in segments:
            if segment.end is None:
                break
            if segment.end.seq <= manifest.trim_point:
                continue
            span = span_of(segment)
            if not is_expired(span, manifest.options, now_us=now_us, kept_bytes=kept_bytes):
                break
            target = span.end_seq
            kept_bytes -= span.bytes
    return target


# --- with cursors ------------------------------------------------------------------------------------


async def _trim_held(
    env: Environment, manifest: Manifest, before: int, visible: int, ignoring: Ignoring = None
) -> Manifest:
    """Publish the pending trim, read the cursors, and trim no further than they allow.

    Raises: Conflict.
    """

    async def attempt() -> Manifest:
        token = env.runtime.token()
        pending = await env.catalog.change(
            manifest.name, SetTrimPending(log_id=manifest.log_id, before=before, token=token)
        )
        if pending.trim_token != token:
            return pending  # the log is already trimmed that far
        target, _ = await _held(env, manifest, before, ignoring)
        return await _change(env, manifest, target, visible, token=token)

    try:
        # Without pauses, trims that began together would displace each other again and again.
        return await with_retries(env.runtime, attempt, Conflict, tries=HOLD_TRIES)
    except Conflict as error:
        raise Conflict(
            f"log {manifest.name!r} was not trimmed, because other trims kept interfering: try again"
        ) from error


async def _withdraw(env: Environment, manifest: Manifest) -> None:
    """Cancel a pending trim that was abandoned because its worker died or the options changed."""
    command = TrimLog(
        log_id=manifest.log_id, before=0, visible=manifest.next_seq, token=manifest.trim_token
    )
    # A conflict means that its owner was alive, and has finished or begun another.
    with suppress(Conflict):
        await env.catalog.change(manifest.name, command)


async def _held(
    env: Environment, manifest: Manifest, before: int, ignoring: Ignoring
) -> tuple[int, str | None]:
    """Return how far the cursors allow a trim to go, and the cursor that limits it."""
    lowest, holder = before, None
    async for stored in cursors_of(env).all(manifest.log_id):
        assert stored.cursor is not None
        holders = holders_of(stored.name, stored.cursor)
        if holders is not None and not holds.active(holders, env.runtime.now_us() // 1000):
            continue
        if stored.cursor.position < lowest and not (ignoring and ignoring(stored.name)):
            lowest, holder = stored.cursor.position, stored.name
    return lowest, holder


async def _change(
    env: Environment, manifest: Manifest, before: int, visible: int, *, token: str | None = None
) -> Manifest:
    command = TrimLog(log_id=manifest.log_id, before=before, visible=visible, token=token)
    changed = await env.catalog.change(manifest.name, command)
    env.hub.moved(manifest.log_id)
    if changed.trim_point > manifest.trim_point:
        env.observer.count(Counter.TRIMS)
        env.observer.event(Event.TRIMMED, log=manifest.name, before=changed.trim_point)
    return changed


async def _report(
    env: Environment, manifest: Manifest, target: int, holder: str | None, *, dry_run: bool
) -> TrimReport:
    trim_point = max(target, manifest.trim_point)
    after = replace(manifest, trim_point=trim_point)
    segments = 0
    size = 0
    async with closing(env.segments(manifest)) as kept:
        async for segment in kept:
            if segment.end is None or segment.end.seq > after.trim_point:
                break
            segments += 1
            size += segment.stored_bytes
    return TrimReport(
        trim_point=trim_point,
        entries=trim_point - manifest.trim_point,
        segments=segments,
        bytes=size,
        held_by=holder,
        dry_run=dry_run,
    )
