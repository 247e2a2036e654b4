"""Links the sealed files of a leader's segments for its rounds, by ``core/archive/linking.py``."""

import asyncio
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.rules.manifest import Segment
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.upkeep.sealed_files import Payloads, SealedFile, SealedFiles
from woodpecker.log.write.writer import LogWriter
from woodpecker.streaming.codec.links import OpenMap
from woodpecker.streaming.core.archive import linking
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.archive.rules import needed_from
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.settings import StreamSettings


class NotLinked(Exception):
    """A round has dropped payloads that it cannot link, so it must be repeated as a copy."""


@dataclass(slots=True, eq=False)
class _File:
    """A segment whose token is pending.

    Attributes:
        segment: as it was last seen.
        users: the rounds that may name it.
        stored: its description once it is linked.
        sealed: its index, while rounds use it.
        linking: is held by the round that waits for its seal, and links it.
    """

    token: int
    segment: Segment
    users: int = 0
    stored: ArchiveObject | None = None
    sealed: SealedFile | None = None
    linking: asyncio.Lock = field(default_factory=asyncio.Lock)


class RoundFiles:
    """The files from which one round leaves out payloads, and the maps of its slices."""

    def __init__(self, files: Sequence[_File], now_ms: float) -> None:
        self.files, self.since_ms = files, now_ms
        self.maps: list[OpenMap] = []
        self._base_seqs = [file.segment.base_seq for file in files]

    @property
    def objects(self) -> list[ArchiveObject]:
        """Those that are linked."""
        return [file.stored for file in self.files if file.stored is not None]

    def token_of(self, seq: int) -> int | None:
        """Return the token of the file that holds an entry of the round, if there is one."""
        if not (before := bisect_right(self._base_seqs, seq)):
            return None
        file = self.files[before - 1]
        return file.token if file.segment.end is None or seq < file.segment.end.seq else None


class LinkedFiles:
    """Gives each segment one name in the archive, which all rounds that pass through it share.

    It holds only segments that the log still needs, or that a round in flight uses.
    """

    def __init__(
        self, writer: LogWriter, store: ArchiveStore, fold: Fold, runtime: Runtime,
        settings: StreamSettings,
    ) -> None:  # fmt: skip
        self._writer = writer
        self._segments = SealedFiles(writer)
        self._store, self._fold, self._runtime, self._settings = store, fold, runtime, settings
        self._files: dict[int, _File] = {}  # by the id of the segment
        self._copied_to = 0  # segments that begin below this seq could not be linked
        self._refused_ms = float("-inf")  # when the file system last refused a link

    async def can_link(self) -> bool:
        """Return whether the log's storage has links."""
        is_resting = (
            self._runtime.monotonic_ms() < self._refused_ms + self._settings.sweep_interval_ms
        )
        return not is_resting and await self._segments.can_link()

    async def segments_in(self, begin: int, end: int) -> list[Segment]:
        """Return the segments that a round over these seqs may link. Raises: WoodpeckerError."""
        return await self._segments.linkable(max(begin, self._copied_to), end, linking.ROUND_FILES)

    @contextmanager
    def using(self, segments: Sequence[Segment]) -> Iterator[RoundFiles]:
        """Keep the tokens of segments pending while a round may name them [C1750]."""
        files = []
        for segment in segments:
            if segment.base_seq < self._copied_to:
                continue
            if (file := self._files.get(segment.id)) is None:
                file = self._files[segment.id] = _File(self._store.new_token(), segment)
            elif file.segment.end is None:
                file.segment = segment
            file.users += 1
            files.append(file)
        try:
            yield RoundFiles(files, self._runtime.monotonic_ms())
        finally:
            for file in files:
                file.users -= 1
            self.close_passed()

    def close_passed(self) -> None:
        """Let go of the files that no round will name again, so that they can be released."""
        unused = [file for file in self._files.values() if not file.users]
        needed = needed_from(self._fold) if unused else 0
        for file in unused:
            file.sealed, end = None, file.segment.end
            if file.stored is None or end is None or linking.is_passed(end.seq, needed):
                del self._files[file.segment.id]
                self._store.pending.discard(file.token)

    def has_open_below(self, seq: int) -> bool:
        """Return whether a round may still name a file that has entries below a seq."""
        self.close_passed()
        return any(file.segment.base_seq < seq for file in self._files.values())

    async def link(self, used: RoundFiles) -> None:
        """Link a round's files once they are sealed, and complete its maps.

        Raises: NotLinked; Unavailable, OutcomeUnknown.
        """
        starts: dict[int, int] = {}  # by seq
        for file in used.files:
            runs = [run for one in used.maps for token, run in one.runs if token == file.token]
            if not runs:
                continue
            try:
                async with file.linking:
                    sealed = await self._linked(file, used.since_ms)
                found = await sealed.find([Payloads(run.seq, run.lengths) for run in runs])
            except StaleMetadata:
                raise
            except (NotFound, Corrupt) as error:
                raise self._given_up(file, str(error)) from error
            if found is None:
                raise self._given_up(file, "it has compressed blocks")
            starts.update(zip((run.seq for run in runs), found, strict=True))
        for one in used.maps:
            one.close([starts[run.seq] for _, run in one.runs])

    async def _linked(self, file: _File, since_ms: float) -> SealedFile:
        if file.stored is None and file.segment.base_seq < self._copied_to:
            raise NotLinked(f"segment {file.segment.id} is copied like the one before it")
        if file.sealed is None:
            await self._wait_for_seal(file, since_ms)
            file.sealed = await self._segments.open(file.segment)
        if file.stored is None:
            key, storage = file.sealed.key, file.segment.storage
            file.stored = await self._store.link(file.token, key, storage, file.sealed.size_bytes)
            if file.stored is None:
                self._refused_ms = self._runtime.monotonic_ms()
                raise self._given_up(file, "the file system refuses the link")
            assert file.segment.end is not None
            self._store.figures.linked_ends.add(file.segment.end.seq)
        return file.sealed

    async def _wait_for_seal(self, file: _File, since_ms: float) -> None:
        runtime, interval_ms = self._runtime, self._settings.archive_interval_ms
        roll_ms, has_rolled = since_ms + linking.FILL_PATIENCE * interval_ms, False
        until_ms = max(roll_ms, runtime.monotonic_ms()) + linking.SEAL_PATIENCE * interval_ms
        while file.segment.sealed is None:
            if (segment := await self._segments.current(file.segment)) is None:
                raise self._given_up(file, "it was trimmed")
            file.segment = segment
            if segment.sealed is not None:
                break
            if runtime.monotonic_ms() >= until_ms:
                raise self._given_up(file, "it is not sealed in time")
            if segment.end is not None:
                await self._segments.hurry(segment)
            elif runtime.monotonic_ms() >= roll_ms and not has_rolled:
                self._writer.roll()
                has_rolled = True
            await runtime.sleep_ms(linking.LOOK * interval_ms)
        if file.segment.is_indexed:
            raise self._given_up(file, "it is not one object")

    def _given_up(self, file: _File, why: str) -> NotLinked:
        # Later segments may well fail too, and each failure costs the rounds in flight.
        self._copied_to = max(self._fold.next_seq, file.segment.base_seq + 1)
        return NotLinked(f"segment {file.segment.id} is copied instead of linked: {why}")
