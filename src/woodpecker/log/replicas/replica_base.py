"""What the replicas of logs and of channels share: the user's functions, errors and closing."""

from __future__ import annotations

import asyncio
import inspect
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from typing import IO, Any, Self

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import (
    Closed,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.environment import Environment
from woodpecker.log.replicas.snapshots import SnapshotFile
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.snapshots import MOST_KEPT
from woodpecker.observability.visible import log_visibly

UseFile = Callable[[IO[bytes]], object]

_log = logging.getLogger("woodpecker.replica")


class StateFunctions:
    """Calls the user's functions in the event loop, and awaits what they return if it is awaitable."""

    def __init__(
        self, apply: Callable[[Any], object], save: UseFile | None, load: UseFile | None
    ) -> None:
        for name, function in (("apply", apply), ("save", save), ("load", load)):
            if not callable(function) and (function is not None or name == "apply"):
                raise InvalidRequest(f"{name}= must be a function, not {function!r}")
            if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
                raise InvalidRequest(f"{name}= is a generator, whose body would never run")
        if save is not None and load is None:
            raise InvalidRequest("save= needs load=, because a snapshot replaces trimmed entries")
        self.apply, self.save, self.load = apply, save, load
        self._task: asyncio.Task[object] | None = None

    @property
    def is_caller(self) -> bool:
        """Whether the running code was called by one of the functions."""
        return self._task is asyncio.current_task()

    async def _wait(self, result: Awaitable[object]) -> object:
        self._task = asyncio.current_task()
        try:
            return await result
        finally:
            self._task = None

    async def apply_all(self, items: Iterable[object]) -> None:
        """Call ``apply`` with each item in order."""
        for item in items:
            if (result := self.apply(item)) is not None and inspect.isawaitable(result):
                await self._wait(result)

    async def use_file(self, function: UseFile, file: IO[bytes]) -> object:
        """Call ``save`` or ``load``, and return its result."""
        result = function(file)
        return await self._wait(result) if inspect.isawaitable(result) else result


def check_counts(every: int | None, keep: int, unit: str) -> None:
    """Raise InvalidRequest unless ``snapshot_every`` and ``keep_snapshots`` are valid."""
    if every is not None and (type(every) is not int or every < 1):
        raise InvalidRequest(f"snapshot_every={every!r}: use a number of {unit}, 1 or more")
    if type(keep) is not int or not 1 <= keep <= MOST_KEPT:
        raise InvalidRequest(f"keep_snapshots={keep!r}: use 1 to {MOST_KEPT}")


def name_of(name: str | None, functions: StateFunctions) -> str:
    """Return a replica's name. Raises: InvalidRequest: it is invalid, or snapshots need one."""
    if name is not None:
        return check_name(name, "replica")
    # With a default name, replicas with different states would load each other's snapshots.
    if functions.load is not None:
        raise InvalidRequest(
            "a replica with save= or load= needs name=, under which its snapshots are stored. Give "
            "each kind of state its own name. Snapshots that were saved without one have "
            'name="state"'
        )
    return "state"


def why_no_writing(env: Environment) -> str | None:
    """Return why a client cannot save snapshots, or None if it can."""
    if env.read_only:
        return "this client was opened read_only=True: it cannot save snapshots"
    if not env.has_rights:
        return f"this client has no access to {env.url}, so it cannot save snapshots"
    return None


class BaseReplica(ABC):
    """Runs the task that applies and the one that saves, and keeps the error that ended the first.

    Args:
        subject: such as "log 'orders'", for messages.
    """

    def __init__(
        self, runtime: Runtime, subject: str, name: str | None, functions: StateFunctions
    ) -> None:
        self._runtime = runtime
        self._subject = subject
        self._name = name_of(name, functions)
        self._functions = functions
        self._moved = asyncio.Event()
        self._state_lock = asyncio.Lock()  # held while one of the user's functions runs
        self._saving_lock = asyncio.Lock()
        self._error: BaseException | None = None
        self._snapshot_error: Exception | None = None
        self._is_reported = False
        self._is_torn = False  # the state may hold a part of a batch or of a snapshot
        self._has_opened = False
        self._is_closed = False
        self._is_at_end = False
        self._following: asyncio.Task[None] | None = None
        self._saving: asyncio.Task[None] | None = None

    @property
    def ended_by(self) -> BaseException | None:
        """The error that ended this replica, or None if there has been none."""
        return self._error

    @property
    def snapshot_error(self) -> Exception | None:
        """The error of the last automatic snapshot, or None if a snapshot has succeeded since."""
        return self._snapshot_error

    async def close(self) -> None:
        """Finish an automatic snapshot that has begun, and stop. A second call has no effect."""
        self._check_caller("close")
        try:
            if self._saving is not None:
                await asyncio.gather(self._saving, return_exceptions=True)
        finally:
            await self._stop()
        if self._error is not None and not self._is_reported:
            self._check()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *exc: object) -> None:
        await (self.close() if kind is None else self._stop())

    async def _stop(self) -> None:
        self._is_closed = True
        self._wake()
        await cancel_and_wait(self._following, self._saving)

    @property
    @abstractmethod
    def _is_client_closed(self) -> bool: ...

    @abstractmethod
    async def _keep_up(self) -> None:
        """Apply what arrives, and return only if nothing more can."""

    @abstractmethod
    def _why_no_saving(self) -> str | None: ...

    @abstractmethod
    def _postpone_saving(self) -> None:
        """Count from here to the next automatic snapshot."""

    async def _run(self) -> None:
        try:
            await self._keep_up()
            self._is_at_end = True
        except Exception as error:  # noqa: BLE001  raised by the next call
            if self._is_failure(error):
                self._error = error
                # While it opens, the caller gets the error at once.
                if self._has_opened and not isinstance(error, WoodpeckerError):
                    log_visibly(_log, logging.ERROR, f"{self!r} has ended: {error!r}", error)
                else:
                    _log.error("%r has ended: %r", self, error)
        finally:
            self._is_closed |= not self._is_at_end
            self._wake()

    def _is_failure(self, error: Exception) -> bool:
        return not (isinstance(error, Closed) and self._is_client_closed)

    async def _change_state(self, change: Callable[[], Awaitable[None]]) -> None:
        """Apply or load. The caller holds the state's lock."""
        self._is_torn = True
        try:
            await change()
        except Exception as error:
            # The error reaches ``_run`` only after the reads have ended, and ``close`` may cancel that.
            if self._is_failure(error):
                self._error = error
            raise
        self._is_torn = False

    async def _call_load(self, file: SnapshotFile) -> None:
        assert self._functions.load is not None
        result = await self._functions.use_file(self._functions.load, file)
        # It has most likely left the state empty, and the next snapshots would make that permanent.
        if result is not None:
            raise InvalidRequest(
                f"{self._subject}: load= of replica {self._name!r} returned a value of type "
                f"{type(result).__name__}, so the replica has ended. Make it replace your state "
                "itself, and return None. The snapshots are unchanged"
            )

    def _wake(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()

    def _check(self) -> None:
        if self._error is not None:
            self._is_reported = True
            raise self._error
        if self._is_closed or self._is_client_closed:
            raise Closed(f"{self._subject}: this replica is closed; open a new one")

    def _check_caller(self, method: str) -> None:
        if self._functions.is_caller:
            raise InvalidRequest(
                f"{self._subject}: {method}() waits for the replica's own function that has "
                "called it: call it from another task or thread, and do not wait for that here"
            )

    def _check_can_save(self) -> None:
        if (reason := self._why_no_saving()) is not None:
            raise InvalidRequest(reason)

    def _check_whole(self) -> None:
        if self._is_torn:
            raise Closed(f"{self._subject}: this replica has stopped; open a new one")

    def _start_saving(self, snapshot: Callable[[], Awaitable[object]]) -> None:
        if self._saving is None or self._saving.done():
            name = f"snapshot of {self._subject}"
            self._saving = self._runtime.spawn(self._save_by_itself(snapshot), name)

    async def _save_by_itself(self, snapshot: Callable[[], Awaitable[object]]) -> None:
        try:
            await snapshot()
        except Exception as error:  # noqa: BLE001  nothing has been trimmed
            self._postpone_saving()
            is_repeated, self._snapshot_error = type(error) is type(self._snapshot_error), error
            text = f"{self!r} could not finish a snapshot, and will try again: {error!r}"
            if is_repeated or isinstance(error, Unavailable | OutcomeUnknown | Conflict | Closed):
                _log.warning("%s", text)
            else:
                log_visibly(
                    _log,
                    logging.WARNING,
                    f"{text}; {self._subject} grows until one succeeds",
                    error,
                )
