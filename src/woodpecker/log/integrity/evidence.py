"""Searches buckets, the buffer directory and LogStore nodes for data that is newer than a manifest."""

from collections.abc import Iterator
from contextlib import suppress

from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.formats import keys, notes
from woodpecker.log.integrity.notes import read_note
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.keeping import FORGET_ALL, floor_of
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.staleness import Evidence, Stage, moment_of
from woodpecker.log.segments.base import KeepsSegments
from woodpecker.log.stores import Stores

Location = tuple[Kind, str]
"""A kind of segment, and the URL of a storage."""


def keeper_of(env: Stores, kind: Kind, storage: str) -> KeepsSegments | None:
    """Return the buffer directory or the nodes, if this client can use them."""
    with suppress(InvalidRequest):
        if isinstance(store := env.adapters.segments(kind, storage), KeepsSegments):
            return store
    return None


class Search:
    """One search for evidence about a log. It writes nothing.

    Attributes:
        found: the evidence, which may also include what the manifest shows.
        notes: the log's notes.
        locations: where later segments may have been written.
        is_conclusive: False if silent nodes or a missing buffer may hide acknowledged entries.
        answered: the nodes that responded.
        may_have_switched: the log seems to have gone on in mode ``quorum`` after this manifest.
    """

    def __init__(self, env: Stores, manifest: Manifest) -> None:
        self._env = env
        self._manifest = manifest
        self.found: list[Evidence] = []
        self.notes: list[notes.NoteKey] = []
        self.is_conclusive = True
        self.answered: tuple[str, ...] = ()
        self.may_have_switched = False
        self.locations = [self._location_of(manifest)]
        if (last := manifest.open_segment) is not None:
            self._add((last.kind, manifest.storages[last.storage]))

    @property
    def has_journals(self) -> bool:
        """Whether later segments may have been written to journals."""
        return any(kind is Kind.QUORUM for kind, _ in self.locations)

    def _location_of(self, manifest: Manifest) -> Location:
        storage = manifest.storages[manifest.storage]
        return self._env.adapters.next_kind(manifest.options.mode, storage), storage

    def _add(self, location: Location) -> None:
        if location not in self.locations:
            self.locations.append(location)

    async def in_buckets(self, *, is_thorough: bool = False) -> None:
        """List the newest sealed objects with the notes, and the blocks of the next segment.

        Args:
            is_thorough: list all later segments, because older versions left no mark in an empty one.
        """
        if not self._env.has_rights:
            return
        manifest, log_id = self._manifest, self._manifest.log_id
        in_use = {"", *(storage for _, storage in self.locations)}
        await self._list_sealed("")
        await self._follow_moves()
        for storage in sorted({storage for _, storage in self.locations}):
            try:
                if storage:
                    await self._list_sealed(storage)
                following = keys.segment_prefix(log_id, manifest.next_segment_id)
                if is_thorough:
                    await self._list(storage, keys.log_prefix(log_id) + "0", following[:-1])
                elif (Kind.OBJECT, storage) in self.locations:
                    await self._list(storage, following, "")
            except WoodpeckerError:
                # A storage that the log has left may have been shut down.
                if storage in in_use or storage not in manifest.storages:
                    raise

    async def _follow_moves(self) -> None:
        has_returned = any(note.key == notes.moved(self._manifest) for note in self.notes)
        for note in self.notes:
            is_elsewhere = note.kind == notes.MOVED and note.key != notes.moved(self._manifest)
            if is_elsewhere and (moved := await read_note(self._env, note.key)) is not None:
                self._add(self._location_of(moved))
                if moved.options.mode is Kind.QUORUM:
                    then, now = moment_of(moved), moment_of(self._manifest)
                    self.may_have_switched |= then > now or (then == now and not has_returned)

    async def _list_sealed(self, storage: str) -> None:
        log_id = self._manifest.log_id
        prefix = keys.sealed_prefix(log_id)
        await self._list(storage, prefix, f"{prefix}{floor_of(self._manifest, log_id):012}")

    async def _list(self, storage: str, prefix: str, start_after: str) -> None:
        objects = self._env.adapters.objects(storage)
        async with closing(objects.list(prefix, start_after=start_after)) as pages:
            async for page in pages:
                for info in page:
                    where, key = f"{objects.url}/{info.key}", keys.parse_object(info.key)
                    if isinstance(key, keys.BlockKey):
                        self.found.append(Evidence(Stage.OPENED, key.segment_id, where))
                        return
                    if isinstance(key, keys.SealedKey):
                        self.found.append(Evidence(Stage.UPLOADED, key.segment_id, where))
                    elif (note := notes.parse(info.key)) is not None:
                        self.notes.append(note)
                        self.found.extend(_evidence_in(note, where))

    async def in_buffers(self, *, is_thorough: bool = False, asks_journals: bool = False) -> None:
        """Ask the buffer directory and the nodes. ``is_thorough`` waits for every node."""
        manifest = self._manifest
        kind, storage = self.locations[0]
        self.is_conclusive = kind is Kind.OBJECT or keeper_of(self._env, kind, storage) is not None
        keepers = (keeper_of(self._env, *at) for at in self.locations if at[0] is not Kind.OBJECT)
        needed = list(dict.fromkeys(filter(None, keepers)))
        # Version 0.3.0 did not note a change of mode, so journals may hold entries of any log.
        journals = keeper_of(self._env, Kind.QUORUM, storage) if asks_journals else None
        for keeper in dict.fromkeys(filter(None, [*needed, journals])):
            survey = await keeper.survey(
                manifest.log_id, manifest.next_segment_id, is_thorough=is_thorough
            )
            self.is_conclusive &= survey.is_conclusive or keeper not in needed
            self.answered += survey.answered
            if survey.last is not None:
                self.found.append(Evidence(Stage.OPENED, survey.last, survey.where))
            if survey.floor:
                stage = Stage.DELETED if survey.floor == FORGET_ALL else Stage.SEALED
                self.found.append(Evidence(stage, survey.floor - 1, survey.where))

    async def for_deleted_data(self) -> None:
        """Find the seals and trims that the manifest shows as due, but that have been carried out."""
        manifest = self._manifest
        uploaded = {
            evidence.number: evidence.where
            for evidence in self.found
            if evidence.stage is Stage.UPLOADED
        }
        for segment in manifest.segments:
            # Nodes prove this with their floors.
            is_due = segment.state is State.CLOSED and segment.kind is not Kind.QUORUM
            if is_due and segment.id in uploaded and await self._is_gone(segment):
                self.found.append(Evidence(Stage.SEALED, segment.id, uploaded[segment.id]))
        for note in self.notes:
            if note.first_segment > manifest.anchor.first_segment:
                await self._for_dropped_start(note.key)

    async def _for_dropped_start(self, where: str) -> None:
        try:
            async with closing(self._env.segments(self._manifest)) as segments:
                first = await anext(segments, None)
        except NotFound:
            self.found.append(Evidence(Stage.DROPPED, self._manifest.anchor.first_segment, where))
            return
        if first is not None and first.end is not None and await self._is_gone(first):
            # Blocks also go when their segment is sealed.
            stage = Stage.SEALED if first.sealed is None else Stage.DROPPED
            self.found.append(Evidence(stage, first.id, where))

    async def _is_gone(self, segment: Segment) -> bool:
        try:
            source = self._env.source(self._manifest, segment)
            try:
                async with closing(source.blocks(segment.base_seq)) as blocks:
                    return await anext(blocks, None) is None
            finally:
                await source.close()
        except WoodpeckerError as error:
            return isinstance(error, NotFound)


def _evidence_in(note: notes.NoteKey, where: str) -> Iterator[Evidence]:
    if note.kind == notes.ANCHOR:
        # It is written before the CAS that drops the segments, so it does not prove that one.
        yield Evidence(Stage.TRIMMED, note.seq - 1, where)
        yield Evidence(Stage.CLOSED, note.first_segment - 1, where)
    elif note.kind in (notes.DELETED, notes.IMPORTED):
        yield Evidence(Stage.DELETED if note.kind == notes.DELETED else Stage.IMPORTED, 0, where)
