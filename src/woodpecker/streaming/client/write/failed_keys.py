"""Keeps a key's later messages from overtaking a submitted one that has failed.

[C1265] The caller of ``submit`` learns of a failure late. If the key's next message were written
meanwhile, sending the failed one again would reverse their order. So the key's queued messages fail
too, and new ones are refused until the caller has seen a failure of that key. An invalid message and
a conflict are exempt, because nobody sends those again as they were.
"""

from typing import NamedTuple

from woodpecker.base.runtime.senders import Failed, Submissions, is_retrieved
from woodpecker.errors import NotWritten, WoodpeckerError
from woodpecker.streaming.client.messages import Item
from woodpecker.streaming.core.refusals import CONDITIONAL, FOREIGN, STRAY_KEY, ErrorCode, Refusal
from woodpecker.streaming.message_columns import MISSING_KEY


def key_of(item: Item) -> bytes | None:
    """Return the key of a message, if it has one."""
    return None if isinstance(item, bytes) else item.key


def is_own_fault(refusal: Refusal) -> bool:
    """Return whether a refusal concerns the messages themselves, and not their channel."""
    if refusal.reason:
        return refusal.reason in (MISSING_KEY, STRAY_KEY, CONDITIONAL, FOREIGN)
    return refusal.kind is ErrorCode.INVALID


def behind(cause: WoodpeckerError) -> NotWritten:
    """Return the error of a message that would have overtaken a failed one."""
    error = NotWritten(
        f"this message was not written, because one that was submitted before it, and whose order it "
        f"must keep, has failed ({cause}). Get that failure from its future or from flush(), and "
        "then send both again"
    )
    error.retryable = False
    return error


class _Failure(NamedTuple):
    """The error of a key, and the first and the last of its futures that have failed."""

    error: WoodpeckerError
    first: Failed
    last: Failed


class FailedKeys:
    """The keys of one producer whose failures its caller may not have seen.

    Once ``Submissions`` has dropped futures, it takes no more keys, and refuses all until a flush.
    """

    def __init__(self, submissions: Submissions) -> None:
        self.by_key: dict[bytes, _Failure] = {}
        self._submissions = submissions
        self._newest: _Failure | None = None
        self._calls = 0  # since the last ``forget_seen``

    def add(self, key: bytes, future: Failed, error: WoodpeckerError) -> None:
        """Note the future of a submitted message that has just failed."""
        known = self.by_key.get(key)
        if known is not None and not self._is_seen(known):
            self.by_key[key] = known._replace(last=future)
        elif not (self._submissions.has_dropped and self.by_key):
            self.by_key[key] = self._newest = _Failure(error, future, future)

    def error_for(self, item: Item) -> NotWritten | None:
        """Return why a message must not be queued. It changes nothing, so any thread may ask."""
        if not (key := key_of(item)):
            return None
        found = self._newest if self._submissions.has_dropped else self.by_key.get(key)
        return None if found is None or self._is_seen(found) else behind(found.error)

    def refusal(self, items: list[Item]) -> NotWritten | None:
        """Return why one of these messages must not be queued."""
        # A program may look at its futures, and never flush.
        self._calls += 1
        if self._calls >= len(self.by_key):
            self.forget_seen()
        return next(filter(None, map(self.error_for, items)), None)

    def forget_seen(self) -> None:
        """Drop all keys that are free again."""
        self.by_key = {key: found for key, found in self.by_key.items() if not self._is_seen(found)}
        self._calls, self._newest = 0, self._newest if self.by_key else None

    def _is_seen(self, failure: _Failure) -> bool:
        is_looked_at = is_retrieved(failure.first) or is_retrieved(failure.last)
        return is_looked_at and not self._submissions.has_dropped
