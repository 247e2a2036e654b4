"""The compare-and-swap loop through which manifests, cursors, nodes and service records change.

[L6] When the reply to a write is lost, the same bytes are sent again under the same condition. Once the
version has moved, the caller's ``decide`` sees the new state and must recognise its own effect in it. A
version that moved proves nothing by itself, because somebody else may have written.
"""

from collections.abc import Awaitable, Callable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, InvalidRequest, NotWritten, OutcomeUnknown, Unavailable
from woodpecker.log.metadata.base import MetadataStore

CHANGE_TIMEOUT_MS = 30_000


@dataclass(frozen=True, slots=True)
class Write[State]:
    """A new state of a record, and the bytes that store it."""

    state: State
    data: bytes


@dataclass(slots=True, kw_only=True)
class Swap[State]:
    """One change of one record. Call ``run`` once.

    Attributes:
        read: returns the record's state and its version, which is None if the key is absent.
        decide: returns what to write over a state, or None to leave it. It is called again whenever the
            version has moved. An error that it raises ends the change.
        what: names the record in error messages.
        seen: what ``read`` would return, if the caller has just read or written the record.
        before_write: is awaited with the expected version before each new write.
        has_lost_reply: whether the reply to any write was lost. That write may have taken effect,
            even if the state that ``decide`` sees no longer shows it.
    """

    store: MetadataStore
    runtime: Runtime
    key: str
    read: Callable[[], Awaitable[tuple[State, str | None]]]
    decide: Callable[[State], Write[State] | None]
    what: str
    seen: tuple[State, str | None] | None = None
    timeout_ms: int = CHANGE_TIMEOUT_MS
    before_write: Callable[[str | None], Awaitable[None]] | None = None
    has_lost_reply: bool = False
    # A write that may have taken effect, or still may, and the version that it expects.
    _in_doubt: tuple[Write[State], str | None] | None = None

    async def run(self) -> tuple[State, str | None]:
        """Return the state that shows the change, and its version.

        Raises:
            Unavailable: the store did not answer in time, and nothing was changed.
            OutcomeUnknown: a write was sent, and the store failed before its outcome was known.
        Cancellation: the change may still take effect.
        """
        backoff = Backoff(self.runtime, timeout_ms=self.timeout_ms)
        while True:
            try:
                if (done := await self._attempt()) is not None:
                    return done
            except (Unavailable, OutcomeUnknown, NotWritten, InvalidRequest) as error:
                is_transient = isinstance(error, Unavailable | OutcomeUnknown)
                if is_transient and not backoff.is_overdue():
                    await backoff.pause()
                    continue
                if self._in_doubt is None:
                    raise
                # These errors say "nothing was changed", which is true only of the last request.
                raise OutcomeUnknown(
                    f"{self.what}: a change was sent to {self.store.url} and not answered, so it may "
                    f"or may not take effect: {error}"
                ) from error

    async def _attempt(self) -> tuple[State, str | None] | None:
        """Read, decide and write. Returns None if the version moved in between."""
        (state, version), self.seen = self.seen or await self.read(), None
        if self._in_doubt is not None and self._in_doubt[1] == version:
            return await self._send(*self._in_doubt)
        # The version has moved, so an earlier write either shows in this state or can never land.
        self._in_doubt = None
        write = self.decide(state)
        if write is not None and self.before_write is not None:
            await self.before_write(version)
        return (state, version) if write is None else await self._send(write, version)

    async def _send(self, write: Write[State], expect: str | None) -> tuple[State, str] | None:
        try:
            return write.state, await self.store.put(self.key, write.data, expect=expect)
        except Conflict:
            return None
        except OutcomeUnknown:
            self._in_doubt, self.has_lost_reply = (write, expect), True
            raise
