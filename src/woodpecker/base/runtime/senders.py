"""Makes sure that no entry of a writer or producer is dropped silently.

[C1020] ``flush`` and ``close`` raise every failure that nobody has retrieved from its future. A
closing client does the same for the senders that were left open, after waiting a limited time for
their entries. When the program exits, nobody could catch an error, so it becomes a warning.
"""

import asyncio
import warnings
import weakref
from collections import Counter, deque
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from itertools import islice
from typing import Any, Protocol

from woodpecker.base.runtime.forks import refuse_after_fork
from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.runtime.watched_future import WatchedFuture
from woodpecker.errors import Closed, Fenced, NotWritten, OutcomeUnknown, WoodpeckerError

LEAVE_S = 10.0
KEPT_FAILURES = 100_000  # an older one is reported even if its future is looked at later
_PRUNE_FROM = 64


class Sender(Protocol):
    """Takes data and writes it later."""

    @property
    def what(self) -> str:
        """The name of its destination, for errors."""

    @property
    def unwritten(self) -> int:
        """The number of accepted entries that have no outcome yet."""

    @property
    def submissions(self) -> Submissions:
        """The record of its failures."""

    async def flush(self) -> None:
        """Wait until all entries have an outcome. Raises: WoodpeckerError: a write failed."""


Failed = asyncio.Future[Any] | WatchedFuture[Any]


def is_retrieved(future: Failed) -> bool:
    """Return whether anybody has looked at the error of a future."""
    if isinstance(future, WatchedFuture):
        return future.is_retrieved
    # asyncio keeps this flag for its own warning. A subclass would slow down every ``submit``.
    return not future._log_traceback  # noqa: SLF001


def _may_be_written(error: BaseException) -> bool:
    return isinstance(error, OutcomeUnknown) or (
        isinstance(error, Fenced) and error.outcome == "unknown"
    )


def _gravest(first: BaseException | None, second: BaseException) -> BaseException:
    """Prefer the first error, unless it would hide that sending everything again is unsafe."""
    if first is None or (_may_be_written(second) and not _may_be_written(first)):
        return second
    return first


class Submissions:
    """What one writer or producer knows about the calls that nobody waits for.

    Attributes:
        is_blocking: the calls come from other threads, which wait for room after their entry is
            queued. A full queue then takes the entry, and sets ``must_wait``.
        must_wait: those threads must call ``ready`` before they submit more.
    """

    def __init__(self, failing: dict[Submissions, None]) -> None:
        self.is_blocking = False
        self.must_wait = False
        self._failing = failing
        self._failed: deque[Failed] = deque()
        self._prune_at = _PRUNE_FROM
        self._counts: Counter[str] = Counter()  # of failures whose futures are no longer kept
        self._gravest: BaseException | None = None  # among those
        self._is_dismissed = False

    @property
    def has_dropped(self) -> bool:
        """Whether failures are left to report whose futures are no longer kept."""
        return bool(self._counts)

    def add_failed(self, future: Failed) -> None:
        """Keep a future that has just been given an error."""
        # A program that never flushes must still learn that its writer or producer has ended.
        self.must_wait = True
        if self._is_dismissed:
            future.exception()
            return
        if self not in self._failing:
            # A program may drop its failed writers without closing them.
            for other in list(islice(self._failing, 2)):
                other.leave_if_retrieved()
            self._failing[self] = None
        self._failed.append(future)
        if len(self._failed) >= self._prune_at:
            self._prune(KEPT_FAILURES)

    def leave_if_retrieved(self) -> None:
        """Leave the client's failing senders if nothing is left to report, or else go last."""
        del self._failing[self]
        self._prune(KEPT_FAILURES)
        if self._failed or self._counts:
            self._failing[self] = None

    def _prune(self, kept: int) -> None:
        self._failed = deque(future for future in self._failed if not is_retrieved(future))
        while len(self._failed) > kept:
            error = self._failed.popleft().exception()
            assert error is not None
            self._counts[type(error).__name__] += 1
            self._gravest = _gravest(self._gravest, error)
        self._prune_at = max(_PRUNE_FROM, 2 * len(self._failed))

    def take_error(self, own: BaseException | None = None) -> BaseException | None:
        """Return one error for ``own`` and all unretrieved failures, which are then forgotten."""
        self._prune(0)
        self._failing.pop(self, None)
        counts, self._counts = self._counts, Counter()
        gravest, self._gravest = self._gravest, None
        if gravest is None:
            return own
        error = copy(_gravest(own, gravest))
        if counts.total() > 1:
            kinds = ", ".join(f"{count} with {kind}" for kind, count in counts.items())
            error.args = (f"{error} ({counts.total()} calls have failed unnoticed: {kinds})",)
        return error

    async def report_after(self, wait: Awaitable[object]) -> None:
        """Await a flush or a close, and raise its error together with all unretrieved failures."""
        own = None
        try:
            await wait
        except WoodpeckerError as failure:
            own = failure
        if self._failed or self._counts:
            await asyncio.sleep(0)  # for the tasks that already await those futures
            raise_if(self.take_error(own))
        raise_if(own)

    def dismiss(self) -> None:
        """Forget all failures, also later ones, because nobody is left to be told."""
        self._is_dismissed = self.must_wait = True
        self.take_error()


def raise_if(error: BaseException | None) -> None:
    """Raise ``error`` unless it is None."""
    if error is not None:
        raise error


@contextmanager
def closing_after(error: object) -> Iterator[None]:
    """Keep an error of ``close`` from replacing the ``error`` that is leaving a ``with`` block."""
    try:
        yield
    except WoodpeckerError as failure:
        # These two may end a program or a generator without a word.
        if not isinstance(error, BaseException) or isinstance(error, SystemExit | GeneratorExit):
            raise
        error.add_note(f"Closing failed too, with {type(failure).__name__}: {failure}")


class Senders:
    """The open senders of one client. Each removes itself when it is closed.

    Args:
        runtime: with the real runtime, unwritten entries are also reported when the program exits.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._open: dict[int, Sender] = {}
        self._failing: dict[Submissions, None] = {}
        self._is_real = isinstance(runtime, SystemRuntime)  # simulated programs end all the time
        refuse_after_fork(self)

    def new_submissions(self) -> Submissions:
        """Return the record for a new writer or producer."""
        return Submissions(self._failing)

    def add(self, sender: Sender) -> None:
        """Register a sender that can now accept entries."""
        self._open[id(sender)] = sender
        if self._is_real:
            _in_use.add(self)

    def discard(self, sender: Sender) -> None:
        """Remove a sender that is closed, or that has reported its failure to its callers."""
        self._open.pop(id(sender), None)
        if not (self._open or self._failing):
            _in_use.discard(self)

    def on_fork(self) -> None:
        """Forget all senders, because the parent process writes and reports their entries."""
        self._open = {}
        self._failing.clear()
        _in_use.discard(self)

    async def flush_before_close(self) -> BaseException | None:
        """Wait for unwritten entries, and return the error that the closing client must raise."""
        waiting = [sender for sender in self._open.values() if sender.unwritten]
        if waiting:
            with suppress(TimeoutError):
                async with asyncio.timeout(LEAVE_S):
                    await asyncio.gather(*(s.flush() for s in waiting), return_exceptions=True)
        if self._failing:
            await asyncio.sleep(0)  # for the tasks that already await the failed futures
        return self.take_error()

    def take_error(self) -> BaseException | None:
        """Return one error for all entries that are unwritten or failed, and forget all senders."""
        senders, self._open = self._open, {}
        _in_use.discard(self)
        errors = [
            error for submissions in list(self._failing) if (error := submissions.take_error())
        ]
        for sender in senders.values():
            sender.submissions.dismiss()
            if count := sender.unwritten:
                what = "1 entry was" if count == 1 else f"{count} entries were"
                text = f"{sender.what}: {what} handed over and may not be written"
                errors.append(OutcomeUnknown(text))
        if not errors:
            return None
        gravest = next(filter(_may_be_written, errors), errors[0])
        # Whoever closes a client twice ignores ``Closed``.
        error = NotWritten() if isinstance(gravest, Closed) else copy(gravest)
        advice = "close writers and producers, or call flush(), before the client or program ends"
        error.args = ("; ".join([*map(str, errors), advice]),)
        return error


def warn_at_exit(error: BaseException | None) -> None:
    """Show an error that nobody could catch, because the program has left its client open."""
    if error is not None:
        warnings.warn(str(error), RuntimeWarning, stacklevel=2)


_in_use: set[Senders] = set()


def _warn_of_all() -> None:
    for senders in list(_in_use):
        warn_at_exit(senders.take_error())


# Finalizers run in reverse order of creation, so clients with their own thread have closed before
# this one runs.
weakref.finalize(Senders, _warn_of_all)
