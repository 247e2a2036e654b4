"""What the replicas of logs and of channels share: the user's functions, errors and closing.

[C1166] If ``load`` raises, the older snapshots are tried. Once a load has begun, only another load
may follow, because the state may hold a part of a snapshot.
"""

import asyncio
import inspect
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from pathlib import Path
from typing import IO, Any, Self

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.threads import Threads
from woodpecker.errors import (
    Closed,
    Conflict,
    Corrupt,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.environment import Environment
from woodpecker.log.replicas.snapshot_checks import ADVICE
from woodpecker.log.replicas.window import has_threads
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.snapshots import MOST_KEPT
from woodpecker.observability.visible import log_visibly

UseFile = Callable[[IO[bytes]], object]
UseFolder = Callable[[Path], object]

# A call that a thread hands to the event loop runs in a copy of that thread's context.
_loading = ContextVar["StateFunctions | None"]("whose load runs in this thread", default=None)

_log = logging.getLogger("woodpecker.replica")


class StateFunctions:
    """Calls the user's functions in the event loop, and awaits what they return if it is awaitable."""

    def __init__(
        self,
        apply: Callable[[Any], object],
        save: UseFile | None,
        load: UseFile | None,
        *,
        checkpoint: UseFolder | None = None,
        restore: UseFolder | None = None,
        load_in_thread: bool = False,
    ) -> None:
        given = {"save": save, "load": load, "checkpoint": checkpoint, "restore": restore}
        for name, function in (("apply", apply), *given.items()):
            if not callable(function) and (function is not None or name == "apply"):
                raise InvalidRequest(f"{name}= must be a function, not {function!r}")
            if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
                raise InvalidRequest(f"{name}= is a generator, whose body would never run")
        for writer, reader in (("save", "load"), ("checkpoint", "restore")):
            if given[writer] is not None and given[reader] is None:
                raise InvalidRequest(
                    f"{writer}= needs {reader}=, because a snapshot replaces trimmed entries"
                )
        if save is not None and checkpoint is not None:
            raise InvalidRequest("give save= or checkpoint=, because a snapshot is made by one")
        if type(load_in_thread) is not bool:
            raise InvalidRequest(f"load_in_thread={load_in_thread!r}: use True or False")
        if load_in_thread and (load is None or inspect.iscoroutinefunction(load)):
            raise InvalidRequest("load_in_thread=True needs a plain function as load=")
        self.apply, self.save, self.load = apply, save, load
        self.checkpoint, self.restore = checkpoint, restore
        self.loads_in_thread = load_in_thread
        self._task: asyncio.Task[object] | None = None

    @property
    def is_caller(self) -> bool:
        """Whether the running code was called by one of the functions."""
        return self._task is asyncio.current_task() or _loading.get() is self

    async def _wait(self, result: Awaitable[object]) -> object:
        self._task = asyncio.current_task()
        try:
            return await result
        finally:
            self._task = None

    async def apply_all(self, items: Iterable[object]) -> object:
        """Call ``apply`` with each item in order, and return its last result."""
        result = None
        for item in items:
            if (result := self.apply(item)) is not None and inspect.isawaitable(result):
                result = await self._wait(result)
        return result

    async def use_file(self, function: Callable[[Any], object], file: object) -> object:
        """Call ``save``, ``load``, ``checkpoint``, ``restore`` or the like, and return its result."""
        if self.loads_in_thread and function is self.load and has_threads():
            result = await self._in_thread(function, file)
        else:
            result = function(file)
        return await self._wait(result) if inspect.isawaitable(result) else result

    async def _in_thread(self, function: Callable[[Any], object], file: object) -> object:
        def call() -> object:
            _loading.set(self)
            try:
                return function(file)
            except (StopIteration, SystemExit) as error:
                # A future cannot carry the first, and the second would stop the event loop.
                raise RuntimeError(f"{function!r} raised {error!r}") from error

        # In the loop's shared threads, waiting loads could leave none for their downloads.
        thread = Threads("woodpecker-load", 1)
        try:
            return await thread.run(call)
        except asyncio.CancelledError:
            # The file must stay open until the function has returned.
            await thread.run(lambda: None)
            raise
        finally:
            thread.stop()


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
    if functions.load is not None or functions.restore is not None:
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
        self._label = "" if name is None else f" {name!r}"  # for messages
        self._functions = functions
        self._moved = asyncio.Event()
        self._state_lock = asyncio.Lock()  # held while one of the user's functions runs
        self._saving_lock = asyncio.Lock()
        self._error: BaseException | None = None
        self._snapshot_error: Exception | None = None
        self._is_reported = False
        self._is_torn = False  # the state may hold a part of a batch or of a snapshot
        self._refusals: list[tuple[str, Exception]] = []  # of ``load``, since it last succeeded
        self._load_error: Exception | None = None  # what the present call of ``load`` has raised
        self._has_opened = False
        self._is_closed = False
        self._is_at_end = False
        self._scope = Scope(runtime, f"the replica of {subject}")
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
        """Finish an automatic snapshot that has begun, and stop. A second call has no effect.

        None of your functions runs after it has returned. Calls that still wait raise ``Closed``.
        """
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
        await self._scope.close()
        # The function of a ``transact`` runs in its caller's task.
        async with self._state_lock:
            pass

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

    async def _change_state(self, change: Callable[[], Awaitable[object]]) -> None:
        """Apply or load. The caller holds the state's lock."""
        self._check_client()
        self._is_torn = True
        try:
            await change()
        except Exception as error:
            # The error reaches ``_run`` only after the reads have ended, and ``close`` may cancel that.
            if self._is_failure(error):
                self._error = error
            raise
        self._is_torn = False

    async def _try_load(self, named: str, load: Callable[[], Awaitable[None]]) -> bool:
        """Load a snapshot, or return False if the user's function raises [C1166].

        The caller holds the state's lock. Unless a load succeeds, it must call ``_check_loaded``.

        Args:
            load: calls ``_call_load``.
        Raises: the other errors of ``load``, such as those of a download.
        """
        self._is_torn = True
        try:
            await load()
        except Exception as error:
            if error is not self._load_error or not self._is_failure(error):
                raise
            self._refusals.append((named, error))
            return False
        finally:
            self._load_error = None
        for refused, why in self._refusals:
            text = f"{self._subject}: {refused} cannot be loaded ({why!r}), so {named} was"
            log_visibly(_log, logging.WARNING, text, why)
        self._is_torn, self._refusals = False, []
        return True

    def _check_loaded(self) -> None:
        """Raise if a load has begun and none has succeeded, since the state may then be partial."""
        if not self._is_torn:
            return
        refusals, self._refusals = self._refusals, []
        if not refusals:
            text = f"{self!r} has loaded a part of a damaged snapshot, and no other one is intact"
            raise Corrupt(f"{text}: {ADVICE}", where=repr(self))
        error = refusals[0][1]
        for named, other in refusals:
            error.add_note(f"{self._subject}: {named} cannot be loaded: {other!r}")
        error.add_note("no other snapshot is left to try: run a program that can load one of them")
        self._error = error
        raise error

    async def _call_load(self, file: IO[bytes] | Path) -> None:
        """Pass a file to ``load``, or a folder to ``restore``."""
        self._check_client()
        functions = self._functions
        name = "restore" if isinstance(file, Path) else "load"
        function = functions.restore if isinstance(file, Path) else functions.load
        assert function is not None
        try:
            result = await functions.use_file(function, file)
        except Exception as error:
            self._load_error = error
            raise
        # It has most likely left the state empty, and the next snapshots would make that permanent.
        # ``restore`` may return what ``shutil.copytree`` and the like do.
        if result is not None and not (name == "restore" and isinstance(result, str | Path)):
            raise InvalidRequest(
                f"{self._subject}: {name}= of replica {self._name!r} returned a value of type "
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

    def _check_client(self) -> None:
        if self._is_client_closed:
            raise Closed(f"{self._subject}: the client of this replica is closed")

    def _check_whole(self) -> None:
        self._check_client()
        if self._is_torn:
            raise Closed(f"{self._subject}: this replica has stopped; open a new one")

    def _start_saving(self, snapshot: Callable[[], Awaitable[object]]) -> None:
        if self._saving is None or self._saving.done():
            name = f"snapshot of {self._subject}"
            self._saving = self._scope.background(self._save_by_itself(snapshot), name)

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
