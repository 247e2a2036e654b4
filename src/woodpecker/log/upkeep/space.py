"""Lets the service that writes a log see what is safe, and free the space behind it."""

from collections.abc import Callable

from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import Fenced, NotFound
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.commands import AlterLog, Command
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.space import SHORT_LIVED, Layout, layout_of
from woodpecker.log.upkeep import retention, scrubbing
from woodpecker.log.upkeep.kept import on_kept
from woodpecker.log.write.writer import LogWriter


class LogSpace:
    """The storage of a log, as its writer sees it. ``log/rules/space.py`` has the rules."""

    def __init__(self, writer: LogWriter) -> None:
        self._committer = writer._committer  # noqa: SLF001  this class is a part of the writer
        self._env = self._committer.env
        self._owner = self._committer.chain.owner
        self._name = writer.name

    @property
    def ends_at_loss(self) -> bool:
        """For a writer that has written nothing yet, whether its first seqs were used and lost."""
        return self._committer.chain.ends_at_loss

    @property
    def has_graves(self) -> bool:
        """Whether a log of this name was deleted lately."""
        return bool(self._committer.chain.seen.graves)

    async def may_have_used_journals(self) -> bool:
        """Whether a segment that the manifest no longer shows may have had mode ``quorum``.

        Raises: Unavailable.
        """
        journals = NodeRecords(self._env.catalog.store, self._env.runtime)
        return self.kind is Kind.QUORUM or bool(await journals.all())

    async def has_no_successor(self) -> bool:
        """Whether the journals prove that no later writer has acknowledged anything [C820].

        False proves nothing. Raises: nothing.
        """
        return await self._committer.chain.has_no_successor()

    @property
    def storage(self) -> str:
        """The URL of the storage to which the log is written, as last read."""
        manifest = self._committer.chain.seen
        return manifest.storages[manifest.storage]

    @property
    def kind(self) -> Kind:
        """The kind of the open segment, or of the next one."""
        return self._committer.chain.kind

    def known_layout(self) -> Layout:
        """Estimate the layout from the manifest that was last read, without asking the store."""
        committer, chain = self._committer, self._committer.chain
        return layout_of(chain.seen, visible=committer.visible, open_bytes=chain.open_bytes)

    def request_sweep(self) -> None:
        """Have this process's background worker delete what crashes have left of the log."""
        self._env.hub.unswept.add(self._name)
        self._env.hub.work(self._name)

    async def layout(self) -> Layout:
        """Read how the log is stored. This also proves that the writer still owns it [L34].

        Raises: Fenced: another writer owns the log. NotFound, Unavailable.
        """
        manifest, owner = await self._read(), self._owner
        if not manifest.owned_by(owner.log_id, owner.epoch, owner.token):
            raise Fenced(
                f"log {self._name!r}: epoch {manifest.epoch} owns it now", outcome="not_written"
            )
        committer = self._committer
        return layout_of(manifest, visible=committer.visible, open_bytes=committer.chain.open_bytes)

    async def segment_end(self, seq: int) -> int | None:
        """Return the end of the segment that holds an entry, None if it is open, or 0 if it is gone.

        Raises: NotFound, Corrupt, Unavailable.
        """

        async def find(manifest: Manifest) -> int | None:
            if seq < manifest.anchor.seq:
                return 0
            async with closing(self._env.segments(manifest, from_seq=seq + 1)) as segments:
                found = await anext(segments, None)
            return None if found is None or found.end is None else found.end.seq

        return await on_kept(self._env, await self._read(), find)

    async def compression(self) -> str:
        """Read the log's current compression option. Raises: NotFound, Unavailable."""
        return (await self._read()).options.compression

    async def trim(self, before: int, *, ignoring: Callable[[str], bool]) -> int:
        """Trim up to ``before`` or the lowest cursor, and return the trim point.

        Args:
            ignoring: decides from a cursor's name whether to ignore it.

        Raises: as ``Log.trim``.
        """
        report = await retention.trim(
            self._env, self._name, self._owner.log_id, before=before, ignoring=ignoring
        )
        return report.trim_point

    async def check_not_held(self) -> None:
        """Raise Unavailable if a backup keeps the log's bytes from being deleted [L33]."""
        await scrubbing.check_not_held(self._env, self._name, self._owner.log_id)

    async def scrub(self, before: int) -> None:
        """Delete all that is left of the trimmed entries below a seq. Raises: Unavailable."""
        await scrubbing.scrub_trimmed(self._env, self._name, self._owner.log_id, before)

    async def mark_short_lived(self) -> None:
        """Record that the log's segments are usually trimmed within minutes of being closed.

        Raises: NotFound, Unavailable, OutcomeUnknown.
        """

        def command(found: Manifest | None) -> Command:
            if found is None:
                raise NotFound(f"log {self._name!r} was deleted")
            attributes = {**found.attributes, SHORT_LIVED: "yes"}
            return AlterLog(log_id=self._owner.log_id, options=found.options, attributes=attributes)

        if SHORT_LIVED not in (await self._read()).attributes:
            await self._env.catalog.change(self._name, command)

    async def _read(self) -> Manifest:
        chain, before = self._committer.chain, self._committer.chain.seen
        manifest = await self._env.catalog.read(self._name, log_id=self._owner.log_id)
        # After a roll that finished meanwhile, the writer may know a newer one.
        if chain.seen is before:
            chain.seen = manifest
        return manifest
