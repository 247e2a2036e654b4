"""Takes a log over: raises the epoch, fences the OPEN segment and determines its end.

Any client may repeat any step after a crash. Only the closing CAS makes the end E final.
"""

from collections.abc import Callable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import Backoff
from woodpecker.errors import Corrupt, Fenced, LogEnded, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.metadata.cas import CHANGE_TIMEOUT_MS
from woodpecker.log.metadata.catalog import Versioned
from woodpecker.log.rules.commands import CloseSegment, Command, OpenWriter, Ownership
from woodpecker.log.rules.manifest import Claim, Loss, Manifest
from woodpecker.log.rules.register import Register, fold
from woodpecker.log.rules.silent_writers import announcing
from woodpecker.log.segments.base import Recovered, SegmentRef
from woodpecker.observability.names import Counter, Event, Histogram, Span


@dataclass(frozen=True, slots=True, kw_only=True)
class TakenOver:
    """A log without OPEN segment, owned by ``owner``; the register is folded up to the end."""

    manifest: Manifest
    owner: Ownership
    register: Register


async def take_over(
    env: Environment,
    name: str,
    *,
    claim: Claim | None = None,
    log_id: str | None = None,
    seen_epoch: int | None = None,
    on_epoch: Callable[[Ownership], None] | None = None,
) -> TakenOver:
    """Become the one writer of log ``name``.

    Args:
        seen_epoch: replace only the writer of this epoch, and raise Fenced if there is a later one.
        on_epoch: is called once the epoch is raised, before the recovery, which can take long.
    Raises:
        NotFound: no such log. LogEnded: it has ended. Fenced: another opener was faster.
        Conflict: the claim is too small.
        Unavailable: a store is unreachable, or the OPEN segment can only be fenced elsewhere.
        Corrupt: the OPEN segment is damaged below its end.
    Cancellation: the epoch may have been raised; the old writer may be fenced already.
    """
    started_ms = env.runtime.monotonic_ms()
    with env.observer.span(Span.OPEN_WRITER, log=name):
        manifest, owner = await raise_epoch(
            env, name, claim=claim, log_id=log_id, seen_epoch=seen_epoch
        )
        if on_epoch is not None:
            on_epoch(owner)
        manifest, register = await close_open_segment(env, name, manifest, owner)
    env.observer.count(Counter.TAKEOVERS)
    env.observer.observe(
        Histogram.TAKEOVER,
        env.runtime.monotonic_ms() - started_ms,
        kind=manifest.options.mode,
    )
    if register.ended:
        raise LogEnded(
            f"log {name!r} was ended at seq {manifest.next_seq}: it accepts no more entries"
        )
    env.observer.event(Event.WRITER_OPENED, log=name, epoch=owner.epoch)
    return TakenOver(manifest=manifest, owner=owner, register=register)


async def raise_epoch(
    env: Environment,
    name: str,
    *,
    claim: Claim | None = None,
    log_id: str | None = None,
    seen_epoch: int | None = None,
    to_delete: bool = False,
) -> tuple[Manifest, Ownership]:
    """Step 1: one CAS gives the log a new epoch under a token that nobody else has."""
    token = announcing(env.runtime.token())

    def command(manifest: Manifest | None) -> Command:
        if manifest is None or (log_id is not None and manifest.log_id != log_id):
            raise NotFound(f"log {name!r} does not exist (any more) in {env.url}")
        return OpenWriter(
            log_id=manifest.log_id,
            seen_epoch=manifest.epoch if seen_epoch is None else seen_epoch,
            token=token,
            claim=claim,
            to_delete=to_delete,
        )

    seen = await _load_patiently(env, name)
    # A deletion makes its own check, which can be forced.
    if not to_delete and seen.manifest is not None and not seen.manifest.deleting:
        await env.staleness.check_in_use(seen.manifest)
    manifest = await env.catalog.change(name, command, seen=seen)
    owner = Ownership(log_id=manifest.log_id, epoch=manifest.epoch, token=token)
    env.hub.moved(manifest.log_id)
    return manifest, owner


async def _load_patiently(env: Environment, name: str) -> Versioned:
    """Read the manifest, and wait for the metadata store as long as a change would."""
    backoff = Backoff(env.runtime, timeout_ms=CHANGE_TIMEOUT_MS)
    while True:
        try:
            return await env.catalog.load(name)
        except Unavailable:
            if backoff.is_overdue():
                raise
        await backoff.pause()


async def close_open_segment(
    env: Environment, name: str, manifest: Manifest, owner: Ownership
) -> tuple[Manifest, Register]:
    """Steps 2 to 4: fence the segment, find and secure its end, fold it, and close it in one CAS."""
    manifest, register, found = await _recover(env, name, manifest, owner)
    if found is None:
        return manifest, register
    register = fold(register, found.facts)
    segment = manifest.open_segment
    assert segment is not None
    closed = await close_at(env, name, manifest, owner, found, register)
    env.observer.event(
        Event.SEGMENT_RECOVERED, log=name, segment=segment.id, end_seq=closed.next_seq
    )
    return closed, register


async def close_for_writer(env: Environment, manifest: Manifest) -> None:
    """Close the OPEN segment under its writer's epoch, so that the writer keeps the log [L58].

    Raises: Fenced: the log has another owner. NotFound, Corrupt, Unavailable, OutcomeUnknown.
    """
    segment = manifest.open_segment
    assert segment is not None
    owner = Ownership(log_id=manifest.log_id, epoch=segment.epoch, token=segment.token)
    register = await env.history(manifest).load_register(manifest.register, manifest.register_key)
    found = await _recovered(env, manifest, owner)
    assert found is not None
    await close_at(env, manifest.name, manifest, owner, found, fold(register, found.facts))


async def _recover(
    env: Environment, name: str, manifest: Manifest, owner: Ownership
) -> tuple[Manifest, Register, Recovered | None]:
    """Run steps 2 and 3, and retry with a newer manifest if data was trimmed meanwhile."""
    while True:
        try:
            history = env.history(manifest)
            register = await history.load_register(manifest.register, manifest.register_key)
            return manifest, register, await _recovered(env, manifest, owner)
        except (NotFound, Corrupt) as error:
            now = await _reread_as_owner(env, manifest, owner)
            if now == manifest and isinstance(error, NotFound):
                raise Corrupt(
                    f"log {name!r}: data that its metadata refers to disappeared while the log was being opened: "
                    f"{error}",
                    where=name,
                ) from error
            if now == manifest:
                raise
            manifest = now


async def _recovered(env: Environment, manifest: Manifest, owner: Ownership) -> Recovered | None:
    """The end of the open segment, if there is one."""
    segment = manifest.open_segment
    if segment is None:
        return None
    ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
    span = env.observer.span(
        Span.RECOVER, log=manifest.name, segment=segment.id, kind=str(segment.kind)
    )
    with span:
        return await env.store_of(manifest, segment).recover(ref, token=owner.token)


async def _reread_as_owner(env: Environment, manifest: Manifest, owner: Ownership) -> Manifest:
    """Reread the manifest, because another client's cleanup may explain missing or invalid data.

    Raises: Fenced: there is a later opener.
    """
    now = (await env.catalog.load(manifest.name)).manifest
    if now is None or not now.owned_by(owner.log_id, owner.epoch, owner.token):
        raise Fenced(
            f"log {manifest.name!r}: another client opened it at the same time; open it again",
            outcome="not_written",
        )
    return now


async def close_at(
    env: Environment,
    name: str,
    manifest: Manifest,
    owner: Ownership,
    found: Recovered,
    register: Register,
    loss: Loss | None = None,
) -> Manifest:
    """Step 4: the CAS that fixes E, or drops a segment without any block."""
    segment = manifest.open_segment
    assert segment is not None
    inline, key = register, None
    # A segment without blocks is dropped, which leaves the previous checkpoint valid.
    if found.end is not None:
        history = env.history(manifest)
        inline, key = await history.store_register(manifest.log_id, segment.id, register)
    closed = await env.catalog.change(
        name,
        CloseSegment(
            owner=owner,
            segment_id=segment.id,
            end=found.end,
            bytes=found.bytes,
            first_timestamp_us=found.first_timestamp_us,
            last_timestamp_us=found.last_timestamp_us,
            now_ms=env.runtime.now_us() // 1000,
            register=inline,
            register_key=key,
            ended=register.ended,
            loss=loss,
            may_be_closed=owner.epoch == segment.epoch,
        ),
    )
    env.hub.moved(manifest.log_id)
    env.hub.work(name)
    return closed
