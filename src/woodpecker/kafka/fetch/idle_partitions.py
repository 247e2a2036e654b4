"""Remembers for one connection which partitions have not changed since it last fetched them.

A consumer names all its partitions in every Fetch, although few have new records. The encoded
request for a partition that is at its end is mapped to the encoded response, so such a partition
costs one lookup in a dict. So does a whole topic, if all its partitions are idle.

Three things can make an entry wrong. A change of the partition calls its watcher, which drops the
entry. A change of its whole log shows in ``LogState.revision``, which ``revalidate`` compares.
A topic's entry also stands for the permission to read it, so ``revalidate`` drops all topics when the
rules of access or the login have changed.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from operator import methodcaller

from msgspec import Struct

from woodpecker.kafka.backend.log_state import LogState
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.streaming.core.access.grants import Rules

OWNERSHIP_MS = 1_000  # how often a log is told that its partitions are served from this cache
# A longer request for one topic is not kept. Its cost lies in its partitions anyway.
TOPIC_MAX_BYTES = 4 << 10
_REVISION = methodcaller("revision")


class Changes:
    """Wakes the one Fetch of a connection. It costs less than an ``asyncio.Event``."""

    def __init__(self) -> None:
        self.is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        """Note that something has changed."""
        self.is_set = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def next(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
        """Return a future that completes at the next call of ``set``."""
        self._waiter = loop.create_future()
        return self._waiter


class AtEnd(Struct, frozen=True):
    """The offsets at which a partition has nothing for a client, and the encoded response for them."""

    offsets: range
    response: bytes


class Watched(Struct, eq=False):
    """Follows one partition from just before it is read.

    Attributes:
        is_current: Whether the partition is still as it was when it was last read.
        at_end: What that read found, for as long as it is current.
        row: The encoded request for which a response is cached, if there is one.
    """

    topic: str
    partition: LedPartition
    unwatch: Callable[[], None] = lambda: None
    is_current: bool = True
    at_end: AtEnd | None = None
    row: bytes | None = None


class IdlePartitions:
    """Caches the responses for unchanged partitions. Close it when the connection ends.

    It holds at most one entry for each partition that this member leads, and for each of their topics.

    Attributes:
        changed: Is set when a watched partition changes.
        watched: The partitions that were read, by topic and index.
        responses: By topic, the encoded responses of idle partitions by their encoded requests.
        topics: The encoded responses of idle topics, by the keys of their requests.
        permitted: Some of the topics that the client was found to be allowed to read.
    """

    def __init__(self) -> None:
        self.changed = Changes()
        self.watched: dict[tuple[str, int], Watched] = {}
        self.responses: dict[str, dict[bytes, bytes]] = {}
        self.topics: dict[bytes, bytes] = {}
        self.permitted: set[str] = set()
        self._topic_keys: dict[str, bytes] = {}
        self._rules: Rules | None = None
        self._login: object = None
        self._revisions: dict[LogState, object] = {}
        self._form: object = None
        self._ownership_ms = 0.0
        self._is_closed = False

    def begin_fetch(self, form: object, now_ms: float) -> None:
        """Forget everything if the version of Fetch or the isolation level has changed."""
        if form != self._form:
            self._form = form
            self._clear()
        if now_ms >= self._ownership_ms:
            self._ownership_ms = now_ms + OWNERSHIP_MS
            for log in self._revisions:
                log.check_ownership()
            # A client counts against such a quota only for a while after its topics were checked.
            if self._rules and any(quota.consumers for quota in self._rules.quotas.values()):
                self._clear_topics()

    def revalidate(self, rules: Rules | None, login: object) -> None:
        """Drop what is outdated, and begin to wait for the next change."""
        self.changed.is_set = False
        if [*map(_REVISION, self._revisions)] != [*self._revisions.values()]:
            self._clear()
        if rules is not self._rules or login is not self._login:
            self._rules, self._login = rules, login
            self._clear_topics()

    def drop_outdated(self) -> None:
        """Forget everything if a log has changed. Call this only between requests."""
        self.revalidate(self._rules, self._login)

    def watch(self, topic: str, index: int, partition: LedPartition) -> Watched:
        """Start watching a partition. Call this before reading it, so that no change is missed."""
        watched = self.watched.get((topic, index))
        if watched is not None and watched.partition is partition:
            if watched.is_current:
                self._invalidate(watched)
            watched.is_current = True
            return watched
        if watched is not None:
            self._forget((topic, index))
        if partition.log not in self._revisions:
            self._revisions[partition.log] = partition.log.revision()
        self.responses.setdefault(topic, {})
        watched = self.watched[topic, index] = Watched(topic, partition)
        watched.unwatch = partition.watch(partial(self._changed, (topic, index)))
        if self._is_closed:
            self._clear()
        return watched

    def remember(self, watched: Watched, row: bytes, response: bytes) -> None:
        """Cache the response to ``row`` for as long as the partition stays unchanged."""
        if watched.is_current:
            responses = self.responses[watched.topic]
            if watched.row is not None:
                del responses[watched.row]
            watched.row, responses[row] = row, response

    def permit(self, name: str) -> None:
        """Note that the client may read a topic, unless none of its partitions was ever found."""
        if name in self.responses:
            self.permitted.add(name)

    def remember_topic(
        self, name: str, rows: Sequence[bytes], used: list[bytes], key: bytes, response: bytes
    ) -> None:
        """Cache a permitted topic's response, if those ``used`` for its ``rows`` are still cached."""
        if len(key) <= TOPIC_MAX_BYTES and [*map(self.responses.get(name, {}).get, rows)] == used:
            if name in self._topic_keys:
                del self.topics[self._topic_keys[name]]
            self._topic_keys[name], self.topics[key] = key, response

    def close(self) -> None:
        """Stop watching, also for a Fetch that is still in progress."""
        self._is_closed = True
        self._clear()

    def _changed(self, name: tuple[str, int]) -> None:
        watched = self.watched[name]
        if watched.is_current:
            self._invalidate(watched)
            self.changed.set()
        else:
            # The client has not read it since its last change, and may have given it up.
            self._forget(name)

    def _invalidate(self, watched: Watched) -> None:
        if watched.topic in self._topic_keys:
            del self.topics[self._topic_keys.pop(watched.topic)]
        if watched.row is not None:
            del self.responses[watched.topic][watched.row]
        watched.is_current, watched.at_end, watched.row = False, None, None

    def _forget(self, name: tuple[str, int]) -> None:
        watched = self.watched.pop(name)
        watched.unwatch()
        self._invalidate(watched)

    def _clear_topics(self) -> None:
        self.topics.clear()
        self._topic_keys.clear()
        self.permitted.clear()

    def _clear(self) -> None:
        for name in list(self.watched):
            self._forget(name)
        self._revisions.clear()
        self.responses.clear()
        self._clear_topics()
