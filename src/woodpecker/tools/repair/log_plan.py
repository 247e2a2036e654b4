"""Plans the repair of one log from its old manifest, its notes and its data. This writes nothing."""

from contextlib import suppress
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import Corrupt, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.formats import notes
from woodpecker.log.integrity.evidence import Search, keeper_of
from woodpecker.log.integrity.notes import read_note
from woodpecker.log.integrity.sealed_objects import read_register
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Anchor, Manifest, Segment
from woodpecker.log.rules.staleness import Stage
from woodpecker.tools.backup.core import relinking
from woodpecker.tools.backup.core.relinking import Link
from woodpecker.tools.repair.adopting import (
    is_current,
)
from woodpecker.tools.repair.inventory import Inventory, take_inventory
from woodpecker.tools.repair.log_holds import COUNT_ADVICE, Journals, JournalsMissing
from woodpecker.tools.repair.log_options import last_settings, with_settings


@dataclass(slots=True, kw_only=True)
class LogPlan:
    """How one log is repaired.

    Attributes:
        base: the manifest with its true anchor, and with only the segments that it shows as sealed.
        last_sealed: the last of those, which may be in a page.
        links: the segments that follow.
        is_deleted: the log was deleted after the manifest was written.
        given_up: what the operator has accepted to lose.
    """

    base: Manifest
    last_sealed: Segment | None = None
    links: list[Link] = field(default_factory=list)
    is_deleted: bool = False
    given_up: list[str] = field(default_factory=list)

    @property
    def start(self) -> tuple[int, str]:
        """The seq and the digest at which the first link must begin."""
        end = self.last_sealed.end if self.last_sealed else None
        return (end or self.base.anchor).seq, (end or self.base.anchor).digest


async def plan_log(
    env: Environment, old: Manifest, *, accept_loss: bool, count: int | None, may_use_journals: bool
) -> LogPlan:
    """Plan a log's repair. Raises: Corrupt, Unavailable: acknowledged entries may be missing."""
    search = await env.staleness.search(old)
    base = await _with_notes(env, old, search)
    if any(evidence.stage is Stage.DELETED for evidence in search.found):
        return LogPlan(base=base, is_deleted=True)
    found = await take_inventory(env, base)
    given_up = []
    has_used = search.has_journals or any(segment.kind is Kind.QUORUM for segment in found.copies)
    if has_used or may_use_journals or old.awaits_journals:
        given_up = await _check_journals(
            env, old, found, count, has_used=has_used, accept_loss=accept_loss
        )
    links = relinking.link(old.name, _copies(base, found))
    settings = await last_settings(env, old, search.notes)
    base = with_settings(base, settings, links[-1].segment if links else None)
    plan = LogPlan(base=base, links=links, given_up=given_up)
    plan.base = replace(
        base,
        segments=tuple(segment for segment in base.segments if segment.sealed is not None),
        next_segment_id=max(base.next_segment_id, found.last_id + 1),
        awaited=None,
        epoch=max([base.epoch, settings.epoch, *(segment.epoch for segment in found.copies)]),
    )
    if unreached := await _unreached(env, base, search, found):
        text = f"log {old.name!r} may have more entries in {unreached}"
        if not accept_loss:
            raise Unavailable(
                f"{text}. Make that available, or continue without it with --accept-loss"
            )
        plan.given_up.append(text)
    for missing in (await _find_start(env, plan, found), await _lost_end(env, plan, found)):
        if missing and not accept_loss:
            raise Corrupt(
                f"log {old.name!r}: {missing}. Start all LogStore nodes, and use the writers' --buffer. "
                "If the entries were trimmed, which older versions do not note, add --accept-loss",
                where=old.name,
            )
        if missing:
            plan.given_up.append(f"log {old.name!r}: {missing}")
    return plan


async def _check_journals(
    env: Environment,
    old: Manifest,
    found: Inventory,
    count: int | None,
    *,
    has_used: bool,
    accept_loss: bool,
) -> list[str]:
    """Return what is given up with the journals that have not answered. Raises: JournalsMissing."""
    journals = await Journals.load(env, count)
    missing = journals.missing(old, found.answered, has_used=has_used)
    if not (missing or found.silent):
        return []
    where = missing or f"the journal of {', '.join(found.silent)}"
    text = f"log {old.name!r} may have more entries in {where}"
    if not await is_current(env):
        # Journals cannot start without metadata, so their silence says nothing yet.
        raise JournalsMissing(f"{text}. Start them after this repair, and then repair again")
    if not (accept_loss or journals.are_counted):
        raise JournalsMissing(f"{text}. {COUNT_ADVICE}")
    if not accept_loss:
        raise JournalsMissing(
            f"{text}. Start them, and repair again. Add --accept-loss only if their disks are lost"
        )
    return [text]


async def _unreached(env: Environment, base: Manifest, search: Search, found: Inventory) -> str:
    """Name a place that may hold unsealed segments and could not be searched, if there is one."""
    storage = base.storages[base.storage]
    kinds = search.locations[0][0], env.adapters.next_kind(base.options.mode, storage)
    if Kind.FILE in kinds and keeper_of(env, Kind.FILE, storage) is None:
        return "its writer's --buffer"
    last = base.open_segment
    if last and last.kind is Kind.FILE and all(segment.id < last.id for segment in found.copies):
        source = env.source(base, last)
        try:
            with suppress(NotFound, Corrupt):
                await source.visible_end()
        except Unavailable:
            return "another buffer directory"
        finally:
            await source.close()
    return ""


async def _with_notes(env: Environment, manifest: Manifest, search: Search) -> Manifest:
    """Bring a manifest up to date with the log's import, its last trim and its new storages."""
    name_key = notes.name_prefix(manifest.name) + manifest.log_id
    if manifest.awaits_journals and (first := await read_note(env, name_key)):
        # Closing the log had to lower the trim point of this note.
        manifest = replace(manifest, trim_point=max(manifest.trim_point, first.trim_point))
    for note in sorted(search.notes, key=lambda key: key.first_segment):
        if note.kind == notes.DELETED or (noted := await read_note(env, note.key)) is None:
            continue
        if note.kind == notes.IMPORTED and manifest.deleting:
            manifest = replace(noted, name=manifest.name)
        if noted.trim_point > manifest.trim_point:
            # The note is newer than the manifest.
            manifest = replace(
                manifest,
                trim_point=noted.trim_point,
                epoch=max(manifest.epoch, noted.epoch),
                timestamp_us=max(manifest.timestamp_us, noted.timestamp_us),
                claim=noted.claim,
                losses=noted.losses,
            )
        if noted.anchor.first_segment > manifest.anchor.first_segment:
            manifest = relinking.from_anchor(manifest, noted.anchor)
        storages = tuple(dict.fromkeys((*manifest.storages, *noted.storages)))
        if storages != manifest.storages:
            storage = storages.index(noted.storages[noted.storage])
            manifest = replace(manifest, storages=storages, storage=storage)
    return manifest


def _copies(manifest: Manifest, found: Inventory) -> list[Segment]:
    """Return the copies that exist, each after the manifest's own description of it."""
    ends = {segment.id: segment.end for segment in found.copies if segment.sealed is None}
    known = [
        replace(segment, end=segment.end or ends[segment.id])
        for segment in manifest.segments
        if segment.sealed is None and segment.id in ends
    ]
    return [*known, *found.copies]


async def _find_start(env: Environment, plan: LogPlan, found: Inventory) -> str:
    """Move the anchor to the first segment that exists, and say which entries are missing before it."""
    base = plan.base
    first_id = max(base.anchor.first_segment, min(found.sealed_ids, default=base.next_segment_id))
    kept = relinking.from_anchor(base, replace(base.anchor, first_segment=first_id))
    first = None
    try:
        async with closing(env.segments(kept)) as segments:
            async for plan.last_sealed in segments:
                first = first or plan.last_sealed
    except NotFound as error:
        raise Corrupt(f"log {base.name!r} lacks a page: {error}", where=base.name) from error
    anchor = base.anchor
    if (first := first or next((link.segment for link in plan.links), None)) is None:
        if base.next_seq > anchor.seq:
            anchor = Anchor(
                first_segment=base.next_segment_id,
                seq=base.next_seq,
                digest=base.digest,
                register=base.register,
                register_key=base.register_key,
            )
    elif (first.base_seq, first.prev_digest) != (anchor.seq, anchor.digest):
        anchor = Anchor(first_segment=first.id, seq=first.base_seq, digest=first.prev_digest)
        if first.sealed is not None:
            register = await read_register(env.objects_of(base, first), first)
            anchor = replace(anchor, register=relinking.before_seq(register, anchor.seq))
    plan.base = relinking.from_anchor(base, anchor)
    if plan.last_sealed and plan.links and plan.links[0].segment.prev_digest != plan.start[1]:
        raise relinking.broken_after(base.name, plan.last_sealed)
    if anchor.seq > base.trim_point:
        return f"seqs {base.trim_point} to {anchor.seq - 1} were not found"
    return ""


async def _lost_end(env: Environment, plan: LogPlan, found: Inventory) -> str:
    """Say whether the log had entries after the last segment that exists."""
    base = plan.base
    last = plan.links[-1].segment if plan.links else plan.last_sealed
    last_id = base.anchor.first_segment - 1 if last is None else last.id
    is_lost = found.last_filled > last_id
    if last is None and found.floor - 1 > last_id:
        # The released segments were empty, unless a version without notes has trimmed them.
        key = notes.name_prefix(base.name) + base.log_id
        is_lost |= await env.adapters.objects("").head(key) is None
    return f"the entries from segment {last_id + 1} on were not found" if is_lost else ""
