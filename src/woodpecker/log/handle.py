"""The handle through which users write, read and maintain one log."""

from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

from woodpecker.base.runtime.opening import Opening
from woodpecker.errors import Closed, InvalidRequest, LogEnded, NotFound
from woodpecker.log.cursor import Cursor, find_cursor, list_cursors, open_cursor
from woodpecker.log.describe import Description, describe
from woodpecker.log.environment import Environment
from woodpecker.log.export import export as export_module
from woodpecker.log.integrity import salvage, verify
from woodpecker.log.objects import HiddenObjects, LogObjects
from woodpecker.log.read import reader
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.replicas.replica import Apply, Replica, ReplicaOptions
from woodpecker.log.replicas.replica_base import StateFunctions, UseFile
from woodpecker.log.rules.commands import AlterLog, Command
from woodpecker.log.rules.manifest import Claim, Manifest
from woodpecker.log.rules.options import make_options
from woodpecker.log.rules.service_logs import check_free, may_be_hidden
from woodpecker.log.upkeep import holds, retention
from woodpecker.log.write import takeover
from woodpecker.log.write.heartbeats import HeartbeatSender
from woodpecker.log.write.standby import open_when_free
from woodpecker.log.write.writer import LogWriter
from woodpecker.tables.arrow import (
    DecodeFunction,
    InferRows,
    OnError,
    OnUnknownField,
    PayloadForm,
    require_pyarrow,
)

if TYPE_CHECKING:
    from woodpecker.tables.arrow.schemas import SchemaInput
    from woodpecker.tables.arrow.stream import ArrowStream

Start = int | str | datetime | timedelta | Cursor
End = int | str | datetime | timedelta | None


class Log:
    """A handle to one log, as returned by ``Client.create_log`` and ``Client.open_log``.

    A handle has no connection of its own and does not need to be closed. Any number of tasks of one
    event loop may share it. It is not thread-safe.

    Attributes:
        name: The name of the log.
        log_id: A unique id. A log that is deleted and created again gets a new one.
    """

    def __init__(self, env: Environment, name: str, log_id: str) -> None:
        self.name = name
        self.log_id = log_id
        self._env = env
        self._objects = (HiddenObjects if may_be_hidden(name) else LogObjects)(env, name, log_id)
        self._claim: Claim | None = None  # of the writer that was opened by this handle

    def __repr__(self) -> str:
        return f"<Log {self.name!r} of {self._env.url}>"

    # --- writing ---

    def open_writer(
        self,
        *,
        producer: str | None = None,
        claim: tuple[int, str] | None = None,
        standby: bool = False,
    ) -> Opening[LogWriter]:
        """Become the only writer of the log, and fence the previous writer.

        Use the result in ``async with``, which also closes the writer, or await it. If the call is
        cancelled, the previous writer may already be fenced, but no acknowledged entry is lost.

        Args:
            producer: A producer id. With it, you can number your batches, so that a repeated batch
                is written only once. See ``sequence`` in ``LogWriter.append_many``.
            claim: A pair ``(number, holder)`` from your own leader election. The call is refused if
                the log was claimed with a higher number, or with the same number by another holder.
            standby: Wait until the current writer has closed or stopped responding, instead of
                fencing it at once. Of several standbys, one takes over and the others keep waiting.
                The wait has no time limit, and outlasts an outage of the store. It cannot be
                combined with ``claim``.
        Raises:
            NotFound: The log was deleted.
            LogEnded: The log has ended.
            Conflict: The claim was refused, or the log needs one.
            Fenced: Another client opened a writer at the same time and won.
            Unavailable: A store is unreachable, or the previous writer used a local file on
                another host. Such a writer can only be fenced from that host.
            Corrupt: The log is damaged. ``verify`` finds the damage.
        """
        return Opening(self._open_writer(producer, claim, standby=standby))

    async def _open_writer(
        self, producer: str | None, claim: tuple[int, str] | None, *, standby: bool
    ) -> LogWriter:
        self._check_writable()
        if standby and claim is not None:
            raise InvalidRequest(
                "standby=True elects the writer, and claim= brings the result of your own election: "
                "pass only one of them"
            )
        wanted = None if claim is None else Claim(number=claim[0], holder=claim[1])
        await self._env.require_whole()
        take_over = partial(self._take_over, producer, wanted)
        if standby:
            return await open_when_free(self._env, self.name, self.log_id, take_over)
        return await take_over(None)

    async def _take_over(
        self, producer: str | None, claim: Claim | None, seen_epoch: int | None
    ) -> LogWriter:
        env = self._env
        beats = HeartbeatSender(env.standby_calls, self.name, was_standby=seen_epoch is not None)
        try:
            taken = await takeover.take_over(
                env,
                self.name,
                claim=claim,
                log_id=self.log_id,
                seen_epoch=seen_epoch,
                # A claimed log can have no standby.
                on_epoch=beats.start if claim is None else None,
            )
            writer = LogWriter(env, self.name, taken, producer=producer, beats=beats)
        except BaseException:
            await beats.stop()
            raise
        self._claim = claim
        try:
            await writer.open_session()
        except BaseException:
            await writer.close()
            raise
        return writer

    async def end(self) -> int:
        """End the log permanently, and return the seq after its last entry.

        This fences the current writer. New writers get ``LogEnded``, and readers that follow the
        log stop at its end. The call raises the same errors as ``open_writer``, except that ending
        a log twice is not an error.
        """
        try:
            writer = await self.open_writer()
        except LogEnded:
            return (await self._manifest()).next_seq
        return await writer.end_log()  # this closes the writer even if it fails

    # --- reading ---

    def read(
        self,
        start: Start = "earliest",
        end: End = None,
        *,
        follow: bool = False,
        max_pause_ms: int = 1000,
    ) -> reader.EntryReader:
        """Return an async iterator over the entries from ``start`` up to ``end``.

        It has the same arguments and errors as ``read_batches``, which is faster.
        """
        return reader.EntryReader(
            self.read_batches(start, end, follow=follow, max_pause_ms=max_pause_ms)
        )

    def read_batches(
        self,
        start: Start = "earliest",
        end: End = None,
        *,
        follow: bool = False,
        max_pause_ms: int = 1000,
    ) -> reader.BatchReader:
        """Return an async iterator over batches of entries from ``start`` up to ``end``.

        A batch holds entries that were stored together. You can cancel a read at any time, and
        resume with a new reader at the seq after the last one that you saw.

        Args:
            start: A seq, ``"earliest"``, ``"latest"`` or a ``Cursor``. A negative number counts
                back from the tail. A datetime with a time zone selects the first entry at or after
                that time. A timedelta, or a duration such as ``"1h"``, means that long ago.
            end: Where to stop, exclusive. It is a seq, a time, or ``"tail"``, which is where
                the log ends when the read begins. Without ``follow``, the default is ``"tail"``.
            follow: Wait for new entries until the reader reaches ``end``, or the log is ended
                permanently with ``Log.end``.
            max_pause_ms: The longest pause between two polls of a bucket, from 10 to 3,600,000. A
                longer one makes an idle reader cheaper, and delays the first entry after a quiet
                time. A reader that the store can notify gets new entries at once.
        Raises:
            InvalidRequest: An argument is invalid. For the errors that can occur during
                iteration, see ``BatchReader``.
        """
        return reader.read_batches(
            self._env, self.name, self.log_id,
            start=start, end=end, follow=follow, max_pause_ms=max_pause_ms,
        )  # fmt: skip

    def replica(
        self,
        apply: Apply,
        *,
        save: UseFile | None = None,
        load: UseFile | None = None,
        snapshot_every: int | None = None,
        keep_snapshots: int = 2,
        name: str | None = None,
        max_pause_ms: int = 1000,
        trim: bool = False,
    ) -> Opening[Replica]:
        """Rebuild your state from the newest snapshot and the log, and keep it up to date.

        Use the result in ``async with``, which also closes the replica, or await it. The replica is
        returned once it has reached the tail. Begin with an empty state. Your functions may be plain
        or ``async``, and only one of them runs at a time.

        Args:
            apply: Changes your state by one ``Entry``. It gets each entry once and in order, except
                those that a loaded snapshot covers.
            save: Writes your whole state to the binary file that it is given, in any size.
                Unless the client is read-only, retention then keeps the entries that no snapshot
                covers yet.
            load: Replaces your whole state with the contents of such a file. It is called at the
                start, and again whenever the next entry has been trimmed. It must return None,
                or the replica ends with ``InvalidRequest``. If it raises, it is called again with
                the next older snapshot.
            snapshot_every: Save a snapshot in the background after this many entries. By default,
                only ``Replica.snapshot`` saves one.
            keep_snapshots: How many snapshots to keep, from 1 to 100. The log keeps its entries
                from the oldest of them on, so that it can stand in for a newer one that is damaged.
            name: Required with ``save`` or ``load``. Replicas with the same name share their
                snapshots, so give each kind of state that you derive from one log its own name.
            max_pause_ms: The same as in ``read_batches``.
            trim: After each snapshot, trim the log to the oldest kept one, but not past any cursor.
        Raises:
            InvalidRequest: An argument is invalid.
            OutOfRange: Entries were trimmed, and no snapshot covers them.
            Corrupt: The log is damaged, or all snapshots that could replace trimmed entries are.
            NotFound: The log was deleted.
            Unavailable: The store was unreachable for a minute.
        """
        options = ReplicaOptions(
            name=name,
            snapshot_every=snapshot_every,
            keep_snapshots=keep_snapshots,
            max_pause_ms=max_pause_ms,
            trim=trim,
        )
        return Opening(replica_of(self, StateFunctions(apply, save, load), options).open())

    def to_arrow(
        self,
        start: Start = "earliest",
        end: End = None,
        *,
        payload: PayloadForm = "binary",
        schema: SchemaInput | None = None,
        errors: OnError = "raise",
        unknown_fields: OnUnknownField = "error",
        infer_rows: InferRows | None = None,
        decode: DecodeFunction | None = None,
    ) -> ArrowStream:
        """Return the entries as a table with the columns seq, time, headers and payload.

        Args:
            start: The first entry, as in ``read_batches``.
            end: Where to stop, as in ``read_batches``. A table never extends beyond the current
                tail.
            payload: With ``"binary"`` or ``"text"``, the payload is one column. With ``"json"``,
                each field of a JSON object gets its own column.
            schema: The fields of JSON payloads. By default they are inferred.
            errors: With ``"null"``, a value that does not fit its column becomes null instead of
                raising an exception, and the column ``error`` gives the reason.
            unknown_fields: With ``"ignore"``, JSON fields that are not in the schema are left out.
            infer_rows: The number of payloads from which the schema is inferred, 10,000 by default,
                or ``"all"``.
            decode: A function that turns a payload into a dict, for formats other than JSON. Each
                field gets its own column, as with ``payload="json"``.
        Raises:
            InvalidRequest: An argument is invalid, or the ``arrow`` extra is not installed.
        """
        require_pyarrow()
        from woodpecker.log.read import arrow_source  # noqa: PLC0415  and so does this
        from woodpecker.tables.arrow import payloads, stream  # noqa: PLC0415  these import pyarrow

        form = payloads.Form(
            payload=payload,
            schema=schema,
            errors=errors,
            unknown_fields=unknown_fields,
            infer_rows=infer_rows,
            decode=decode,
        )
        source = arrow_source.LogSource(self._env, self.name, self.log_id, start, end)
        return stream.ArrowStream(source, form)

    async def earliest(self) -> int:
        """Return the first seq that can be read. All earlier entries were trimmed."""
        return (await self._manifest()).trim_point

    async def tail(self) -> int:
        """Return the seq after the last entry that this client can read."""
        return await reader.tail(self._env, self.name, self.log_id)

    async def cursor(
        self, name: str, *, start: int | str = "earliest", create: bool = True
    ) -> Cursor:
        """Open a durable cursor, and create it if it does not exist.

        If the call is cancelled, the cursor may still have been created. If the log was trimmed at
        the same time, that cursor may point to a removed entry. Reading from it then raises
        ``OutOfRange`` until a new position is committed.

        Args:
            name: The name of the cursor within the log.
            start: The position of a new cursor: a seq, ``"earliest"`` or ``"latest"``.
            create: Whether to create a missing cursor.
        Raises:
            NotFound: The cursor is missing and ``create`` is false, or the log was deleted.
            OutOfRange: ``start`` was trimmed or is beyond the tail.
        """
        if not create:
            return await find_cursor(self._env, self.name, self.log_id, name)
        return await open_cursor(self._env, self.name, self.log_id, name, start=start)

    async def cursors(self) -> list[Cursor]:
        """Return all cursors of the log, sorted by name."""
        return await list_cursors(self._env, self.name, self.log_id)

    @property
    def objects(self) -> LogObjects:
        """Named blobs of your own, such as checkpoints, that are stored and deleted with the log."""
        return self._objects

    # --- maintenance ---

    async def trim(
        self, before: int, *, dry_run: bool = False, force: bool = False
    ) -> retention.TrimReport:
        """Remove all entries below the seq ``before``. Their space is freed in the background.

        The trim stops at the lowest cursor, so it keeps what a reader, a replica's snapshots or a
        running backup still need. The report's ``held_by`` then names that cursor.

        Args:
            before: The first seq to keep.
            dry_run: Report what would be removed, and change nothing.
            force: Pass all cursors. Reading from one below ``before`` then raises ``OutOfRange``,
                and a replica whose newest snapshot lies below it loses its state. The report names
                such replicas, and the call logs an error for each.
        Raises:
            InvalidRequest: ``before`` is not a seq, or a service keeps its data in the log.
            OutOfRange: ``before`` is beyond the tail.
            Conflict: Other trims or cursors kept interfering. Try again.
        """
        if not dry_run:
            self._check_writable()
            check_free(await self._manifest(), by=self._claim)
        return await retention.trim(
            self._env,
            self.name,
            self.log_id,
            before=before,
            dry_run=dry_run,
            force=force,
            checks_snapshots=True,
        )

    async def alter(
        self,
        *,
        storage: str | None = None,
        attributes: dict[str, str] | None = None,
        **options: object,
    ) -> None:
        """Change the log's options. They take effect with the next segment.

        The numbering of entries continues without a break.

        Args:
            storage: The URL at which new segments are stored. The metadata does not move.
            attributes: Your own keys and values. They replace all those that the log had.
            options: Log options, as in ``Client.create_log``.
        Raises:
            InvalidRequest: An option is unknown or invalid, or the storage cannot be used.
        """
        self._check_writable()
        if storage is not None:
            storage = await self._env.adapters.admit(storage)
        manifest = await self._manifest()
        if any(name.startswith("retention_") for name in options):
            check_free(manifest)
        new_options = make_options(manifest.options, options)
        if storage is not None or "mode" in options:
            location = manifest.storages[manifest.storage] if storage is None else storage
            self._env.adapters.check_kind(new_options.mode, location)

        def command(current: Manifest | None) -> Command:
            if current is None or current.log_id != self.log_id:
                raise NotFound(f"log {self.name!r} was deleted")
            return AlterLog(
                log_id=self.log_id,
                options=make_options(current.options, options),
                attributes=current.attributes if attributes is None else attributes,
                storage=storage,
            )

        await self._env.catalog.change(self.name, command)
        self._env.hub.work(self.name)

    async def describe(self) -> Description:
        """Return the log's size, range of seqs, segments, cursors, snapshots and options."""
        return await describe(self._env, self.name, self.log_id)

    async def is_open(self) -> bool:
        """Return True if a writer has the log open, and also if a writer died without closing it.

        Raises:
            NotFound: The log was deleted.
            Unavailable: The store is unreachable.
        """
        return (
            await self._env.catalog.read(self.name, log_id=self.log_id)
        ).open_segment is not None

    async def is_held(self) -> bool:
        """Return whether a backup or an export is copying the log.

        Do not delete any of the log's ``objects`` while this is true.
        """
        return await holds.is_held(self._env, self.log_id)

    async def verify(
        self, start: int | None = None, end: int | None = None, *, repair: bool = False
    ) -> verify.VerifyReport:
        """Read the log and check every stored byte. It is safe to cancel the call.

        Args:
            start, end: Check only the segments that hold seqs in this range. ``end`` is exclusive.
                The snapshots of replicas are checked only without a range.
            repair: Repair the damage that can be repaired without losing an acknowledged entry.
        Raises:
            Corrupt: The log is damaged, or a replica lacks an intact snapshot to start from. The
                error's attribute ``where`` names the first damage that was found.
        """
        return await verify.verify_log(
            self._env, self.name, self.log_id, start=start, end=end, repair=repair
        )

    async def recover(self, *, accept_loss: bool = False) -> salvage.RecoverReport:
        """Close the segment that a dead writer left open, without opening a new writer.

        This fences the writer if it is still running.

        Args:
            accept_loss: If the segment is damaged or its host or file is gone, keep what can be
                read and record the rest as lost. This can lose acknowledged entries, so a person
                should decide it.
        Raises:
            Corrupt, Unavailable: The segment cannot be recovered.
            Fenced: Another client opened a writer during the call.
            NotFound: The log was deleted.
        """
        self._check_writable()
        return await salvage.recover_log(self._env, self.name, self.log_id, accept_loss=accept_loss)

    async def export(self, path: str) -> export_module.ExportReport:
        """Write the log and its cursors to one portable file, verifying every block.

        The file appears only when it is complete, and replaces an existing one.
        ``Client.import_log`` reads it.

        Raises:
            InvalidRequest: The path cannot be written.
            Corrupt: The log is damaged, or one of its replicas could not start from the copy.
            Unavailable: Too few journals respond to tell where the log ends.
        """
        return await export_module.export_log(self._env, self.name, self.log_id, path)

    async def _manifest(self) -> Manifest:
        return await self._env.catalog.read(self.name, log_id=self.log_id)

    def _check_writable(self) -> None:
        if self._env.read_only:
            raise InvalidRequest("this client was opened read_only=True: nothing can be changed")
        if self._env.is_closed:
            raise Closed("this client is closed; connect again")


def replica_of(log: Log, functions: StateFunctions, options: ReplicaOptions) -> Replica:
    """Return a replica that is not open yet. The blocking API brings its own ``functions``."""
    return Replica(log._env, log.name, log.log_id, functions, options)  # noqa: SLF001  its own module


def environment_of(log: Log) -> Environment:
    """Return that of the log's client."""
    return log._env  # noqa: SLF001  its own module


def snapshot_log_of(log: Log) -> SnapshotLog:
    """Return a log as the place for the snapshots of channels' replicas."""
    return SnapshotLog(log._env, log.name, log.log_id)  # noqa: SLF001  its own module
