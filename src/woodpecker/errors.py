"""The exceptions that Woodpecker raises, grouped by what the caller should do next.

An error's message says what happened, to what, and what to do. Further facts are attributes.
Exceptions of the libraries that Woodpecker uses are always converted to one of these.
"""

from typing import Any, ClassVar, Literal

Outcome = Literal["not_written", "unknown"]


class WoodpeckerError(Exception):
    """The base class of all of Woodpecker's errors.

    Attributes:
        code: A stable name for the kind of error, which also appears in JSON output.
        retryable: Whether the same call may succeed later without any change by the caller.
    """

    code: ClassVar[str] = "error"
    retryable: bool = False  # of the class; an instance may know better


class InvalidRequest(WoodpeckerError):
    """The call cannot succeed, because a name, size, option, URL or credential is invalid."""

    code = "invalid_request"


class NotFound(WoodpeckerError):
    """The log, channel, cursor, subscription, bucket, object or file does not exist."""

    code = "not_found"


class AlreadyExists(WoodpeckerError):
    """Something with this name already exists."""

    code = "already_exists"


class Conflict(WoodpeckerError):
    """A condition of the call did not hold.

    For example, a key was written after ``unchanged_since``, ``expect_seq`` did not match, the
    ``claim`` of ``Log.open_writer`` was refused, or metadata changed after the client had read it.

    Attributes:
        actual: The value that was found, if it is known. For ``expect_seq`` it is the next seq.
        position: For ``unchanged_since``, the ``Position`` of the write that came between, or None
            if that is unknown.
    """

    code = "conflict"

    def __init__(
        self,
        message: str,
        *,
        actual: int | str | None = None,
        position: Any = None,  # noqa: ANN401  this layer does not know channels
    ) -> None:
        super().__init__(message)
        self.actual = actual
        self.position = position


class NotWritten(WoodpeckerError):
    """The entry or message was not written and never will be, so it is safe to send it again."""

    code = "not_written"
    retryable = True


class Overloaded(NotWritten):
    """A queue or a disk is full, or a limit has been reached. Nothing was written.

    Try again later. If the queue of a writer or producer is full, await its ``ready()`` first.
    """

    code = "overloaded"


class Aborted(NotWritten):
    """The transaction was aborted, and nobody will see its messages. Run all of it again.

    Attributes:
        reason: ``"expired"`` if no heartbeat arrived within ``keep_alive_s``, ``"too old"`` if it
            was open for too long, ``"fenced"`` if a newer producer took the name or the store was
            restored, ``"deleted"`` if the channel was deleted, or ``"aborted"`` if its producer
            aborted it.
    """

    code = "aborted"

    def __init__(self, message: str, *, reason: str = "") -> None:
        super().__init__(message)
        self.reason = reason


class OutcomeUnknown(WoodpeckerError):
    """The write may or may not take effect.

    For a log, call ``LogWriter.resolve`` before you write the entry again. For a channel, read the
    channel to see whether the message was written, or make sure that a duplicate does no harm.

    Attributes:
        position: Set by ``ChannelReplica.execute`` if its message is durable, and only the result
            is unknown. Otherwise it is None.
    """

    code = "outcome_unknown"
    position: Any = None  # this layer does not know channels


class ProducerExpired(OutcomeUnknown):
    """The service has forgotten the producer and cannot detect its retries. Open a new one."""

    code = "producer_expired"


class Fenced(WoodpeckerError):
    """A newer writer, producer or consumer has taken over, or the log was deleted.

    A writer, producer or subscription that has been fenced cannot be used any more.

    Attributes:
        outcome: What is known about the write that failed, ``"not_written"`` or ``"unknown"``.
    """

    code = "fenced"

    def __init__(self, message: str, *, outcome: Outcome = "unknown") -> None:
        super().__init__(message)
        self.outcome: Outcome = outcome


class LogEnded(NotWritten):
    """The log was ended with ``Log.end`` and accepts no more entries."""

    code = "log_ended"
    retryable = False


class ChannelFinished(NotWritten):
    """The channel was finished with ``Channel.finish`` and accepts no more messages."""

    code = "channel_finished"
    retryable = False


class OutOfRange(WoodpeckerError):
    """The position cannot be read, because it was removed or has not been written yet.

    Attributes:
        earliest: The first seq that can be read, if the position was removed.
        tail: The seq after the last entry, if the position is beyond it.
    """

    code = "out_of_range"

    def __init__(
        self, message: str, *, earliest: int | None = None, tail: int | None = None
    ) -> None:
        super().__init__(message)
        self.earliest = earliest
        self.tail = tail


class Unavailable(WoodpeckerError):
    """A store, node or disk did not respond in time, or another process did not release a lock.

    The call changed nothing, unless its documentation says otherwise, or the error is also an
    ``OutcomeUnknown``. It can be both for a call that is safe to repeat, such as a deletion.
    """

    code = "unavailable"
    retryable = True


class Unconfirmed(OutcomeUnknown, Unavailable):
    """Internal: an outage has interrupted a change that may take effect, and is safe to repeat.

    It is also ``Unavailable``, so that whoever retries that error retries this one too.
    """


class Corrupt(WoodpeckerError):
    """Stored data failed its integrity checks.

    Attributes:
        where: The damaged object or file, and the place in it.
    """

    code = "corrupt"

    def __init__(self, message: str, *, where: str = "") -> None:
        super().__init__(message)
        self.where = where


class Closed(WoodpeckerError):
    """The handle or its client is closed, or has not been opened yet."""

    code = "closed"


ALL_ERRORS: tuple[type[WoodpeckerError], ...] = (
    InvalidRequest,
    NotFound,
    AlreadyExists,
    Conflict,
    NotWritten,
    Overloaded,
    Aborted,
    OutcomeUnknown,
    ProducerExpired,
    Fenced,
    LogEnded,
    ChannelFinished,
    OutOfRange,
    Unavailable,
    Corrupt,
    Closed,
)
