"""Carries out the plan for one log: reads and fences its segments, and builds its manifest.

[L42] A repair installs a log's manifest with one CAS, after it has verified every block that it
adds, and deletes nothing before that. So it can be interrupted and repeated at any point.
"""

from dataclasses import replace

from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import Corrupt, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.integrity.chain import ChainScan
from woodpecker.log.integrity.sealed_objects import check_sealed, read_register
from woodpecker.log.rules.commands import SpillPage
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.manifest import Claim, End, Loss, Manifest, Segment
from woodpecker.log.rules.register import Register
from woodpecker.log.rules.service_logs import may_be_used
from woodpecker.log.rules.transitions import apply
from woodpecker.log.segments.base import SegmentRef
from woodpecker.log.segments.read_ahead import ReadAhead
from woodpecker.log.upkeep.indexing import describe_index
from woodpecker.log.upkeep.paging import write_due_page
from woodpecker.tools.backup.core import relinking
from woodpecker.tools.repair.log_plan import LogPlan


async def fence_empty_end(
    env: Environment, old: Manifest, plan: LogPlan, *, accept_loss: bool
) -> bool:
    """Fence the log's last segment if the plan leaves it out for being empty [L41].

    Returns: whether a block has arrived meanwhile, so that the plan must be made again.
    Raises: Corrupt, Unavailable.
    """
    last, base = old.open_segment, plan.base
    if last is None or last.id < max(base.next_segment_id - 1, base.anchor.first_segment):
        return False
    if any(link.segment.id == last.id for link in plan.links):
        return False
    ref = SegmentRef(log_id=old.log_id, segment=last, name=old.name)
    try:
        recovered = await env.store_of(old, last).recover(ref, token=env.runtime.token())
    except NotFound:
        # It was closed later, and has been released.
        return False
    except (Corrupt, Unavailable) as error:
        if not accept_loss:
            raise
        plan.given_up.append(str(error))
        return False
    return recovered.end is not None


class Rebuilding:
    """Builds the manifest for one plan. Call ``run`` once."""

    def __init__(self, env: Environment, plan: LogPlan, *, accept_loss: bool) -> None:
        self._env = env
        self._plan = plan
        self._accept_loss = accept_loss
        seq, digest = plan.start
        base = plan.base
        self._manifest = replace(
            base,
            epoch=base.epoch + relinking.EPOCH_GAP,
            token=env.runtime.token(),
            # Without a claim, any client could trim the service's log.
            claim=base.claim or (Claim(number=0, holder="") if may_be_used(base.name) else None),
            next_seq=seq,
            digest=digest,
            trim_pending=None,
            trim_token="",
            deleting=False,
        )

    async def run(self) -> Manifest:
        """Return the manifest, without an open segment. Raises: Corrupt, NotFound, Unavailable."""
        env, plan = self._env, self._plan
        history, anchor = env.history(plan.base), plan.base.anchor
        if (last := plan.last_sealed) is None:
            register = await history.load_register(anchor.register, anchor.register_key)
        else:
            register = await read_register(env.objects_of(plan.base, last), last)
        for link in plan.links:
            register = await self._add(link, register)
        self._check_end()
        manifest = self._manifest
        inline, key = await history.store_register(
            manifest.log_id, max(0, manifest.next_segment_id - 1), register
        )
        return replace(
            manifest,
            register=inline,
            register_key=key,
            ended=register.ended,
            trim_point=min(manifest.trim_point, manifest.next_seq),
        )

    def _check_end(self) -> None:
        """Refuse an end below the one that the old manifest or a note shows, and record a loss."""
        base, manifest = self._plan.base, self._manifest
        known = max(base.next_seq, base.trim_point)
        if manifest.next_seq < known:
            text = f"log {base.name!r}: seqs {manifest.next_seq} to {known - 1} were not found"
            self._give_up(Corrupt(text, where=base.name))
        if self._plan.given_up:
            loss = Loss(
                segment=manifest.next_segment_id - 1,
                from_seq=manifest.next_seq,
                reason="; ".join(self._plan.given_up),
                at_ms=self._env.runtime.now_us() // 1000,
            )
            self._manifest = replace(manifest, losses=(*manifest.losses, loss))

    def _give_up(self, error: Exception) -> None:
        if not self._accept_loss:
            text = f"{error}. `woodpecker repair --accept-loss` keeps what can be read"
            raise Corrupt(text, where=self._manifest.name) from error
        self._plan.given_up.append(str(error))

    async def _add(self, link: relinking.Link, before: Register) -> Register:
        """Verify a segment and append it. Return the register at its end."""
        env, manifest, segment = self._env, self._manifest, link.segment
        objects, sealed = env.objects_of(manifest, segment), segment.sealed
        if sealed is not None and not sealed.is_index:
            ahead = ReadAhead(env.runtime)
            check = await check_sealed(objects, sealed.key, manifest.log_id, segment, ahead=ahead)
            scan, sealed = check.scan, check.sealed
        else:
            scan = await self._scan(link)
            if sealed is not None:
                sealed = describe_index(sealed.key, bytes((await objects.get(sealed.key))[0]))
        if link.digest not in (None, scan.end.digest):
            raise relinking.broken_after(manifest.name, segment)
        if scan.blocks:
            state = State.CLOSED if sealed is None else State.SEALED
            await self._append(replace(segment, state=state, sealed=sealed), scan)
        return scan.register(before)

    async def _scan(self, link: relinking.Link) -> ChainScan:
        """Read a segment's blocks up to the link's digest or, without one, up to their end."""
        manifest, segment = self._manifest, link.segment
        end = segment.end or await self._fence(segment)
        closed = replace(segment, state=State.CLOSED, end=end, sealed=None)
        scan = ChainScan(manifest.log_id, closed, f"log {manifest.name!r} segment {segment.id}")
        if end is None:
            return scan
        source = self._env.source(manifest, closed)
        try:
            async with closing(source.blocks(segment.base_seq)) as blocks:
                async for block in blocks:
                    scan.add(block)
                    if scan.end.digest in (link.digest, end.digest):
                        return scan
        finally:
            await source.close()
        raise relinking.broken_after(manifest.name, segment)

    async def _fence(self, segment: Segment) -> End | None:
        manifest = self._manifest
        store = self._env.store_of(manifest, segment)
        ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
        try:
            return (await store.recover(ref, token=manifest.token)).end
        except (Corrupt, NotFound, Unavailable) as error:
            self._give_up(error)
        return (await store.salvage(ref, token=manifest.token)).end

    async def _append(self, segment: Segment, scan: ChainScan) -> None:
        segment = replace(
            segment,
            end=scan.end,
            bytes=scan.bytes,
            first_timestamp_us=scan.first_timestamp_us,
            last_timestamp_us=scan.last_timestamp_us,
            opened_at_ms=segment.opened_at_ms or scan.first_timestamp_us // 1000,
            closed_at_ms=segment.closed_at_ms or self._env.runtime.now_us() // 1000,
        )
        manifest = replace(
            self._manifest,
            segments=(*self._manifest.segments, segment),
            next_seq=scan.next_seq,
            digest=scan.end.digest,
            timestamp_us=max(self._manifest.timestamp_us, scan.last_timestamp_us),
            has_indexed=self._manifest.has_indexed or segment.is_indexed,
        )
        while (page := await write_due_page(self._env, manifest)) is not None:
            paged = apply(manifest, SpillPage(log_id=manifest.log_id, page=page))
            assert isinstance(paged, Manifest), paged
            manifest = paged
        self._manifest = manifest
