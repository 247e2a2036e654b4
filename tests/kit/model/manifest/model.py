"""A model of the manifest under concurrent openers, writers, sealers, trimmers and deleters.

Any CAS may be lost or arrive late. ``log/rules/transitions.py`` decides how the record changes, and
``took_effect`` decides the outcome of a CAS whose response was lost. The model adds the versioned
record, the retry loop of ``log/metadata/catalog.py``, and a segment store that can be fenced
atomically. How each mode fences is left to its own model. Each block holds one entry and is
acknowledged when it is stored.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cache

from tests.kit.model.checker import Broken, Model
from tests.kit.model.manifest.state import (
    RULES,
    STALE,
    Actor,
    Change,
    Me,
    Rules,
    Sent,
    Setup,
    Values,
    World,
)
from tests.kit.model.manifest.storage import (
    cell_of,
    changed,
    closing,
    lost,
    next_segment,
    overlap,
    sealed_item,
)

from woodpecker.log.rules.commands import (
    BuryLog,
    Command,
    CreateLog,
    DropSegments,
    ImportLog,
    OpenSegment,
    OpenWriter,
    Refusal,
    RefusalReason,
    SealSegment,
    TrimLog,
)
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.manifest import Anchor, Manifest, Options, Sealed
from woodpecker.log.rules.retention import droppable
from woodpecker.log.rules.transitions import check

Move = tuple[str, World]
NAME = "log"
ENDED = "ended"
"""Where an actor stops that has done its part, was fenced, or was refused."""


class ManifestModel(Model[World]):
    """Generates the changes of a manifest for the model checker, and checks each state.

    ``setup`` says who takes part, and ``rules`` are the rules in force.
    """

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self._setup = setup
        self._rules = rules
        self._values = Values()
        self._applied = cache(self._apply)
        self._has_effect = cache(self._took_effect)
        self._fault_of = cache(lambda number: check(self._values.manifests[number]))

    # --- as the checker sees it ---

    def starts(self) -> Iterable[World]:
        create = CreateLog(name=NAME, log_id="L0", now_ms=0, options=Options(), attributes={})
        manifest = self._applied(None, self._values.command(create))
        assert isinstance(manifest, int)
        actors = (Actor(),) * len(self._setup.cast)
        yield World(actors=actors, manifest=manifest, version=1)

    def canonical(self, state: World) -> World:
        """Versions only grow: all that matters of one is whether it is the current one."""
        if self._rules.deletion_removes_the_record:
            return state
        actors = tuple(_aged(actor, state.version) for actor in state.actors)
        awaited = {
            Sent(STALE, actor.change.after)
            for actor in actors
            if actor.change is not None and actor.change.after is not None
        }
        sent = frozenset(Sent(0, m.after) for m in state.sent if m.version == state.version)
        landed = frozenset(Sent(STALE, message.after) for message in state.landed) & awaited
        return state._replace(actors=actors, version=0, sent=sent, landed=landed)

    def moves(self, state: World) -> Iterator[Move]:
        for index, actor in enumerate(state.actors):
            who = self._who(index)
            if actor.change is not None:
                yield from self._changes(state, index, actor, actor.change, who)
                if self._rules.writes_after_choosing_end and actor.at == "closed":
                    yield from self._appends(state, index, actor, who)
            elif actor.at != ENDED:
                yield from self._acts(state, index, actor, who)
        for message in sorted(state.sent):
            if message.version == state.version:
                landed = state._replace(
                    manifest=message.after,
                    version=state.version + 1,
                    sent=state.sent - {message},
                    landed=state.landed | {message},
                )
                yield "a CAS lands", landed

    def fault(self, state: World) -> str | None:
        if state.manifest is None:
            return None
        broken = self._fault_of(state.manifest)
        if broken is not None:
            return f"the manifest contradicts itself: {broken}"
        manifest = self._values.manifests[state.manifest]
        for cell in state.cells:
            text = lost(manifest, cell) or overlap(cell, state.cells)
            if text is not None:
                return text
        for segment in manifest.segments:
            if segment.sealed is None:
                continue
            if sealed_item(segment, is_index=segment.is_indexed) not in state.objects:
                return f"the manifest names an object of segment {segment.id} that is not there"
        return None

    def _who(self, index: int) -> str:
        return f"{self._setup.cast[index]} {index}"

    # --- a change, as log/metadata/catalog.py makes it ---

    def _changes(
        self, world: World, index: int, actor: Actor, change: Change, who: str
    ) -> Iterator[Move]:
        if not change.is_sent:
            yield self._looks(world, index, actor, change, who)
            return
        assert change.version is not None and change.after is not None
        message = Sent(change.version, change.after)
        if message in world.landed:
            yield (
                f"{who} hears that its CAS was applied",
                self._done(world, index, actor, change.after),
            )
        elif world.version != change.version:
            if self._rules.conflict_is_fenced:
                gone = actor._replace(at="fenced", change=None)
                yield f"{who} hears of a conflict: fenced", _with(world, index, gone)
            else:
                again = actor._replace(change=change._replace(is_sent=False))
                yield f"{who} hears of a conflict", _with(world, index, again)
        waiting = actor._replace(change=change._replace(is_sent=False))
        yield f"{who} gets no answer to its CAS", _with(world, index, waiting)

    def _looks(self, world: World, index: int, actor: Actor, change: Change, who: str) -> Move:
        """Read, then decide by effect, else send: the same bytes while the version stands."""
        manifest = world.manifest
        if change.version is not None and self._has_effect(manifest, change.command):
            assert manifest is not None
            return f"{who} reads the effect of its CAS", self._done(world, index, actor, manifest)
        if change.version != world.version:
            after = self._applied(manifest, change.command)
            if isinstance(after, Refusal):
                return f"{who} is refused: {after.detail}", self._refused(
                    world, index, actor, after
                )
            if after == manifest:
                return f"{who} finds nothing to change", self._done(world, index, actor, after)
            change = change._replace(version=world.version, after=after)
        assert change.version is not None and change.after is not None
        sent = world._replace(sent=world.sent | {Sent(change.version, change.after)})
        waiting = actor._replace(change=change._replace(is_sent=True))
        return f"{who} sends its CAS", _with(sent, index, waiting)

    def _apply(self, manifest: int | None, command: int) -> int | Refusal:
        before = None if manifest is None else self._values.manifests[manifest]
        after = self._rules.apply(before, self._values.commands[command])
        return after if isinstance(after, Refusal) else self._values.manifest(after)

    def _took_effect(self, manifest: int | None, command: int) -> bool:
        state = None if manifest is None else self._values.manifests[manifest]
        return self._rules.took_effect(state, self._values.commands[command])

    def _done(self, world: World, index: int, actor: Actor, manifest: int) -> World:
        """The change is made; ``manifest`` shows it."""
        if actor.at == "closed" and actor.opened == self._setup.segments:
            actor = actor._replace(at=ENDED)
        return _with(world, index, actor._replace(change=None, manifest=manifest))

    def _refused(self, world: World, index: int, actor: Actor, refusal: Refusal) -> World:
        if refusal.why is RefusalReason.BROKEN:
            raise Broken(f"refused as contradictory: {refusal.detail[:60]}", move="refused")
        return _with(world, index, actor._replace(change=None, at=ENDED))

    def _begin(self, world: World, index: int, actor: Actor, command: Command, at: str) -> World:
        """Begin a change; the actor goes on at ``at`` once it is made."""
        change = Change(self._values.command(command))
        return _with(world, index, actor._replace(change=change, at=at))

    # --- the parts ---

    def _acts(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        part = self._setup.cast[index]
        if part == "writer":
            yield from self._writes(world, index, actor, who)
        elif part == "deleter":
            yield from self._deletes(world, index, actor, who)
        elif part == "collector":
            yield from self._collects(world, index, actor, who)
        elif part in ("creator", "importer"):
            yield from self._creates(world, index, actor, who)
        elif actor.at == "start" and world.manifest is not None:
            manifest = self._values.manifests[world.manifest]
            steps = {
                "sealer": self._seals,
                "trimmer": self._trims,
                "dropper": self._drops,
                "indexer": self._seals,
                "block deleter": self._deletes_blocks,
                "old block deleter": self._deletes_blocks,
            }
            yield from steps[part](world, index, actor, who, manifest)

    def _writes(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        match actor.at:
            case "start":
                yield from self._opens(world, index, actor, who, to_delete=False)
            case "opened":
                yield self._takes_over(world, index, actor, who, "closed")
            case "closed":
                if actor.opened < self._setup.segments:
                    assert actor.manifest is not None and actor.me is not None
                    manifest = self._values.manifests[actor.manifest]
                    segment = next_segment(manifest, actor.me)
                    begun = actor._replace(segment=segment.id, base=segment.base_seq, written=0)
                    command = OpenSegment(owner=actor.me.owner(), segment=segment)
                    yield (
                        f"{who} wants to open segment {segment.id}",
                        self._begin(world, index, begun, command, "writing"),
                    )
            case "writing":
                yield from self._appends(world, index, actor, who)
                yield from self._closes(world, index, actor, who)
            case "fenced":
                yield self._is_told_fenced(world, index, actor, who)

    def _opens(
        self, world: World, index: int, actor: Actor, who: str, *, to_delete: bool
    ) -> Iterator[Move]:
        if world.manifest is None:
            return
        manifest = self._values.manifests[world.manifest]
        if manifest.is_tombstone:
            return
        token = self._rules.token(who)
        me = Me(manifest.log_id, manifest.epoch + 1, token)
        command = OpenWriter(
            log_id=manifest.log_id, seen_epoch=manifest.epoch, token=token, to_delete=to_delete
        )
        begun = actor._replace(me=me)
        yield (
            f"{who} reads the manifest and wants epoch {me.epoch}",
            self._begin(world, index, begun, command, "opened"),
        )

    def _takes_over(self, world: World, index: int, actor: Actor, who: str, at: str) -> Move:
        """Fence the OPEN segment and find its end; then the closing CAS."""
        assert actor.manifest is not None and actor.me is not None
        manifest = self._values.manifests[actor.manifest]
        segment = manifest.open_segment
        if segment is None:
            return f"{who} finds no OPEN segment", _with(world, index, actor._replace(at=at))
        cell = cell_of(world, manifest.log_id, segment.id)
        count = 0 if cell is None else cell.held
        fenced = world
        if count or self._rules.fences_empty_segments:
            fenced = changed(world, manifest.log_id, segment.id, segment.base_seq, is_fenced=True)
        command = closing(actor.me, segment, count)
        return (
            f"{who} fences segment {segment.id}, which has {count} blocks",
            self._begin(fenced, index, actor, command, at),
        )

    def _appends(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        me, segment = actor.me, actor.segment
        if me is None or segment is None or actor.written >= self._setup.blocks:
            return
        cell = cell_of(world, me.log_id, segment)
        if cell is not None and cell.is_fenced:
            gone = actor._replace(at=ENDED, change=None)
            yield f"{who} finds its segment fenced", _with(world, index, gone)
            return
        if cell is not None and cell.writer not in ("", who):
            raise Broken(
                f"{who} writes to segment {segment}, where {cell.writer} has written",
                move=f"{who} writes block {actor.written} of segment {segment}",
            )
        stored = changed(world, me.log_id, segment, actor.base, writer=who, held=actor.written + 1)
        written = actor._replace(written=actor.written + 1)
        yield (
            f"{who} stores block {actor.written} of segment {segment}: acknowledged",
            _with(stored, index, written),
        )

    def _closes(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        """A live close; the last block has been acknowledged, and nothing is sent any more."""
        if not actor.written:
            return
        assert actor.manifest is not None and actor.me is not None
        manifest = self._values.manifests[actor.manifest]
        segment = manifest.open_segment
        assert segment is not None and segment.id == actor.segment
        closed = actor._replace(opened=actor.opened + 1)
        command = closing(actor.me, segment, actor.written)
        move = f"{who} chooses end {actor.written} for segment {segment.id}"
        yield move, self._begin(world, index, closed, command, "closed")
        if closed.opened < self._setup.segments:
            assert command.end is not None
            following = replace(
                segment,
                id=manifest.next_segment_id,
                base_seq=command.end.seq,
                prev_digest=command.end.digest,
            )
            rolled = closed._replace(segment=following.id, base=following.base_seq, written=0)
            roll = replace(command, next=following)
            yield f"{move}, and rolls", self._begin(world, index, rolled, roll, "writing")

    def _is_told_fenced(self, world: World, index: int, actor: Actor, who: str) -> Move:
        assert world.manifest is not None and actor.me is not None
        manifest = self._values.manifests[world.manifest]
        move = f"{who} reports Fenced"
        if manifest.owned_by(*actor.me):
            raise Broken("a writer gave up as fenced, and the log is its own", move=move)
        return move, _with(world, index, actor._replace(at=ENDED))

    def _deletes(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        match actor.at:
            case "start":
                yield from self._opens(world, index, actor, who, to_delete=True)
            case "opened":
                yield self._takes_over(world, index, actor, who, "closed")
            case "closed":
                assert actor.me is not None
                command = BuryLog(owner=actor.me.owner(), now_ms=0)
                yield f"{who} wants to bury it", self._begin(world, index, actor, command, "buried")
            case "buried" if self._rules.deletion_removes_the_record:
                removed = world._replace(manifest=None, version=0)
                yield f"{who} removes the record", _with(removed, index, actor._replace(at=ENDED))

    def _creates(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        now = None if world.manifest is None else self._values.manifests[world.manifest]
        if actor.at == "start" and (now is None or now.is_tombstone):
            new = Manifest(name=NAME, log_id="L1", created_at_ms=0)
            command = (
                ImportLog(log_id="L1", manifest=new)
                if self._setup.cast[index] == "importer"
                else CreateLog(name=NAME, log_id="L1", now_ms=0, options=Options(), attributes={})
            )
            yield f"{who} creates the log again", self._begin(world, index, actor, command, ENDED)

    def _seals(
        self, world: World, index: int, actor: Actor, who: str, manifest: Manifest
    ) -> Iterator[Move]:
        for segment in manifest.segments:
            if segment.state is State.CLOSED:
                assert segment.end is not None
                item = sealed_item(segment, is_index=self._setup.cast[index] == "indexer")
                sealed = Sealed(key=f"{segment.id}", size=1, checksum="0", is_index=item.is_index)
                command = SealSegment(
                    log_id=manifest.log_id, segment_id=segment.id, end=segment.end, sealed=sealed
                )
                uploaded = world._replace(objects=world.objects | {item})
                yield (
                    f"{who} uploads segment {segment.id}",
                    self._begin(uploaded, index, actor, command, ENDED),
                )

    def _deletes_blocks(
        self, world: World, index: int, actor: Actor, who: str, manifest: Manifest
    ) -> Iterator[Move]:
        """Act like a worker that has just sealed a segment. An old version knows only rewrites."""
        for segment in manifest.segments:
            if self._setup.cast[index] == "old block deleter":
                drops = self._rules.old_version_reads(manifest) and segment.state is State.SEALED
            else:
                drops = self._rules.drops_blocks(manifest, segment.id)
            if drops:
                after = changed(
                    world, manifest.log_id, segment.id, segment.base_seq, is_deleted=True
                )
                move = f"{who} deletes the blocks of segment {segment.id}"
                yield move, _with(after, index, actor._replace(at=ENDED))

    def _trims(
        self, world: World, index: int, actor: Actor, who: str, manifest: Manifest
    ) -> Iterator[Move]:
        """Up to the tail that it has seen as readable."""
        segment = manifest.open_segment
        cell = segment and cell_of(world, manifest.log_id, segment.id)
        visible = manifest.next_seq + (cell.held if cell else 0)
        if visible and not manifest.is_tombstone:
            command = TrimLog(log_id=manifest.log_id, before=visible, visible=visible)
            move = f"{who} wants to trim up to {visible}"
            yield move, self._begin(world, index, actor, command, ENDED)

    def _drops(
        self, world: World, index: int, actor: Actor, who: str, manifest: Manifest
    ) -> Iterator[Move]:
        dropped = droppable(manifest)
        if dropped:
            last = dropped[-1]
            assert last.end is not None
            anchor = Anchor(first_segment=last.id + 1, seq=last.end.seq, digest=last.end.digest)
            command = DropSegments(log_id=manifest.log_id, anchor=anchor)
            move = f"{who} wants to forget segments below {anchor.first_segment}"
            yield move, self._begin(world, index, actor, command, ENDED)

    def _collects(self, world: World, index: int, actor: Actor, who: str) -> Iterator[Move]:
        """List first, then read the manifest, then delete."""
        if actor.at == "start":
            if world.objects:
                listed = actor._replace(at="listed", listed=world.objects)
                yield f"{who} lists {len(world.objects)} objects", _with(world, index, listed)
            return
        assert world.manifest is not None
        if actor.at == "listed":
            read = actor._replace(at="read", manifest=world.manifest)
            yield f"{who} reads the manifest", _with(world, index, read)
        elif actor.at == "read":
            assert actor.manifest is not None
            manifest = self._values.manifests[actor.manifest]
            done = _with(world, index, actor._replace(at=ENDED))
            if not manifest.is_tombstone and not manifest.deleting:
                doomed = {i for i in actor.listed if self._rules.deletes(manifest, i)}
                done = done._replace(objects=done.objects - doomed)
                yield f"{who} deletes {len(doomed)} objects", done


def _aged(actor: Actor, version: int) -> Actor:
    """The actor with versions as the current one (0) or a stale one; with no past once it has ended."""
    if actor.change is None:
        return Actor(at=ENDED) if actor.at == ENDED else actor
    known = actor.change.version
    if known is None:
        return actor
    return actor._replace(change=actor.change._replace(version=0 if known == version else STALE))


def _with(world: World, index: int, actor: Actor) -> World:
    return world._replace(actors=(*world.actors[:index], actor, *world.actors[index + 1 :]))
