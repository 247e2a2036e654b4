"""The client that creates, opens, lists and deletes the logs of one store."""

import logging
from collections.abc import Awaitable, Callable
from typing import Self

from woodpecker.base.runtime.senders import closing_after, raise_if
from woodpecker.errors import AlreadyExists, Closed, InvalidRequest, NotFound
from woodpecker.log.environment import Environment
from woodpecker.log.export import import_file
from woodpecker.log.export.export import ExportReport
from woodpecker.log.handle import Log
from woodpecker.log.rules.commands import CreateLog
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.options import LIMITS, lower_limits, make_options
from woodpecker.log.upkeep import deletion
from woodpecker.log.upkeep.background import BackgroundWorker, WorkReport

Opener = Callable[[], Awaitable[Environment]]

_log = logging.getLogger("woodpecker")


class Client:
    """A connection to one store, as returned by ``woodpecker.connect``.

    Use it in ``async with``, or call ``open`` and ``close``. While it is open, it seals segments,
    applies retention and collects garbage in the background, unless it was opened with
    ``read_only=True`` or ``background=False``.

    Any number of tasks of one event loop may share a client. For threads, use
    ``woodpecker.blocking``.
    """

    def __init__(
        self, opener: Opener, closer: Callable[[], Awaitable[None]], *, background: bool
    ) -> None:
        self._opener = opener
        self._closer = closer
        self._has_background = background
        self._environment: Environment | None = None
        self._worker: BackgroundWorker | None = None
        self._is_closed = False

    def __repr__(self) -> str:
        if self._environment is None or self._is_closed:
            return f"<Client, {'closed' if self._is_closed else 'not open'}>"
        return f"<Client of {self._environment.url}>"

    async def open(self) -> Client:
        """Connect to the store and check that it is a Woodpecker store.

        ``async with`` calls this method. A second call has no effect. For the errors that it can
        raise, see ``woodpecker.connect``.
        """
        if self._is_closed:
            raise Closed("this client is closed; connect again")
        if self._environment is None:
            self._environment = await self._opener()
            if self._has_background and not self._environment.read_only:
                self._worker = BackgroundWorker(self._environment)
                self._worker.start()
        return self

    async def create_log(
        self,
        name: str,
        *,
        exist_ok: bool = False,
        attributes: dict[str, str] | None = None,
        **options: object,
    ) -> Log:
        """Create a log and return it.

        Args:
            name: The name of the log.
            exist_ok: If the log exists, open it and leave its options unchanged. If you give a
                retention, it must keep at least as much as a new log would.
            attributes: Your own keys and values to store with the log, as strings.
            options: Log options such as ``mode``, ``compression`` and ``retention_age_s``.
                ``woodpecker docs log-details`` lists them all.
        Raises:
            AlreadyExists: The log exists, and ``exist_ok`` is false or it keeps less than you ask
                for.
            InvalidRequest: The name or an option is invalid.
            Unavailable: The store is unreachable.
            OutcomeUnknown: The log may have been created. Repeat the call with ``exist_ok=True``.
        """
        env = self._env
        check_name(name)
        defaults = Options(mode=env.adapters.default_kind, sealing=env.default_sealing)
        wanted = make_options(defaults, options)
        env.adapters.check_kind(wanted.mode, "")
        await env.require_whole()
        command = CreateLog(
            name=name,
            log_id=env.runtime.token(),
            now_ms=env.runtime.now_us() // 1000,
            options=wanted,
            attributes=attributes or {},
        )
        try:
            manifest = await env.catalog.change(name, command)
        except AlreadyExists:
            if not exist_ok:
                raise
            manifest = await env.catalog.read(name)
            lower = lower_limits(manifest.options, wanted) if LIMITS & options.keys() else []
            if lower:
                found = " and ".join(f"{one}={getattr(manifest.options, one)}" for one in lower)
                raise AlreadyExists(
                    f"log {name!r} exists with {found}, and so keeps less than you ask for: change "
                    "it with `woodpecker log alter`, or ask for what it has"
                ) from None
        return Log(env, name, manifest.log_id)

    async def open_log(self, name: str) -> Log:
        """Open an existing log.

        Raises:
            NotFound: There is no such log.
            Unavailable: The store is unreachable.
        """
        check_name(name)
        try:
            manifest = await self._env.catalog.read(name)
        except NotFound:
            await self._env.staleness.check(name)
            raise
        return Log(self._env, name, manifest.log_id)

    async def log_exists(self, name: str) -> bool:
        """Return whether a log exists.

        Raises:
            Unavailable: The store is unreachable, so the answer is unknown.
        """
        try:
            await self.open_log(name)
        except NotFound:
            return False
        return True

    async def list_logs(self, prefix: str = "") -> list[str]:
        """Return the sorted names of the logs that start with ``prefix``."""
        return await self._env.catalog.names(prefix, hidden=False)

    async def delete_log(self, name: str, *, force: bool = False) -> None:
        """Fence a log's writer and delete the log with its data.

        Small marker objects stay in the store for 30 days, to keep old writers fenced.

        Args:
            name: The name of the log.
            force: Delete the log without fencing its last writer. Use this if that writer's host is
                gone. If the writer is still running, a few of its appends may be acknowledged but
                never be readable. ``force`` also allows deleting a log in which a service keeps its
                channels, or one that a channel's replica has as ``snapshots``. That loses the state
                of all messages that the replica has trimmed.
        Raises:
            NotFound: There is no such log.
            InvalidRequest: A service keeps its data in the log, or a channel's replica its snapshots.
            Fenced: Another client opened a writer during the call. Try again.
            Unavailable: The store is unreachable.
        """
        check_name(name)
        lost = await deletion.snapshots_lost_with(self._env, name) if force else ""
        await deletion.delete_log(self._env, name, force=force)
        if lost:
            _log.warning(
                "the snapshots of %s are lost with log %r. If their channel was trimmed, save a "
                "snapshot from a replica that is still running, or restore the channel",
                lost, name,
            )  # fmt: skip

    async def run_background(self, name: str | None = None) -> WorkReport:
        """Do the background work that is due, and return when it is finished.

        Args:
            name: The log to work on. The default is all logs.
        Returns:
            What was done, and the error of each log on which the work failed.
        Raises:
            NotFound: There is no such log.
            InvalidRequest: The client is read-only, or has no access to the store's bucket.
        """
        if self._env.read_only:
            raise InvalidRequest("this client was opened read_only=True: nothing can be changed")
        if not self._env.has_rights:
            raise InvalidRequest(
                f"this client has no access to {self._env.url}, so it cannot seal segments or collect garbage"
            )
        worker = self._worker or BackgroundWorker(self._env)
        return await worker.run_once(name)

    async def import_log(self, name: str, path: str) -> ExportReport:
        """Create a log from a file that ``Log.export`` wrote, with the same seqs and bytes.

        The file is verified as it is read. If the call is cancelled, the log does not appear, and
        the data written so far is removed within a day.

        Raises:
            AlreadyExists: A log with this name exists.
            NotFound: There is no such file.
            Corrupt: The file is damaged.
        """
        return await import_file.import_log(self._env, name, path)

    async def close(self) -> None:
        """Stop the background work and close the connections. A second call has no effect.

        Close your writers first. If a writer is still open, the client waits up to ten seconds for
        its queued entries. Once it is closed, it raises ``OutcomeUnknown`` if any are left, or else
        the failures that ``LogWriter.close`` would have raised.
        """
        if self._is_closed:
            return
        self._is_closed = True
        unwritten = None
        if self._environment is not None:
            unwritten = await self._environment.senders.flush_before_close()
            await self._environment.standby_calls.close()
        if self._worker is not None:
            await self._worker.stop()
        if self._environment is not None:
            await self._environment.pending_notes.close()
            self._environment.is_closed = True
            await self._closer()
        raise_if(unwritten)

    @property
    def environment(self) -> Environment:
        """Internal: the state that the drivers share, for the command line, tools and tests."""
        return self._env

    @property
    def _env(self) -> Environment:
        if self._is_closed:
            raise Closed("this client is closed; connect again")
        if self._environment is None:
            raise Closed(
                "this client is not open: `await client.open()`, or use `async with` for it"
            )
        return self._environment

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *exc: object) -> None:
        with closing_after(exc[1]):
            await self.close()
