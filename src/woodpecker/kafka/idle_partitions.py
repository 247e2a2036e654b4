"""Remembers for one connection which partitions have not changed since it last fetched them.

A consumer names all its partitions in every Fetch, although few have new records. The encoded
request for a partition that is at its end is mapped to the encoded response, so such a partition
costs one lookup in a dict.

Three things can make an entry wrong. A change of the partition calls its watcher, which drops the
entry. A change of its whole log shows in ``PartitionLog.revision``, which ``revalidate`` compares.
Permissions are never cached.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from woodpecker.kafka.ports import Fetched, Partition, PartitionLog

_NO_RESPONSES: Mapping[bytes, bytes] = {}


class Watched:
    """Follows one partition from just before it is read until its next change.

    Attributes:
        is_current: Whether the partition is still as it was when the watch began.
        at_end: What a fetch at the partition's end returns, or None until it has been read.
        row: The encoded request for which a response is cached, if there is one.
    """

    def __init__(self, owner: IdlePartitions, topic: str, index: int, partition: Partition) -> None:
        self.topic, self.index = topic, index
        self.leader_epoch = partition.leader_epoch
        self.is_current = True
        self.at_end: Fetched | None = None
        self.row: bytes | None = None
        self._owner = owner
        self.unwatch = partition.watch(self._changed)

    def _changed(self) -> None:
        self._owner.forget(self)
        self._owner.changed.set()


class IdlePartitions:
    """Caches the responses for unchanged partitions. Close it when the connection ends.

    It holds at most one entry for each partition that this member leads.

    Attributes:
        changed: Is set when a watched partition changes.
    """

    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self._watched: dict[tuple[str, int], Watched] = {}
        self._responses: dict[str, dict[bytes, bytes]] = {}  # by topic and encoded request
        self._revisions: dict[PartitionLog, object] = {}
        self._form: object = None
        self._is_closed = False

    def revalidate(self, version: int, isolation_level: int) -> None:
        """Forget everything if a log, the version of Fetch or the isolation level has changed."""
        form, revisions = (version, isolation_level), self._revisions.items()
        if form != self._form or any(log.revision() != known for log, known in revisions):
            self._form = form
            self._clear()

    def responses(self, topic: str) -> Mapping[bytes, bytes]:
        """Return the encoded responses for a topic's idle partitions, by their encoded requests."""
        return self._responses.get(topic, _NO_RESPONSES)

    def watched(self, topic: str, index: int) -> Watched | None:
        """Return the partition's watch, if it has not changed since it was last read."""
        return self._watched.get((topic, index))

    def watch(self, topic: str, index: int, partition: Partition) -> Watched:
        """Start watching a partition. Call this before reading it, so that no change is missed."""
        earlier = self._watched.get((topic, index))
        if earlier is not None:
            self.forget(earlier)
        if partition.log not in self._revisions:
            self._revisions[partition.log] = partition.log.revision()
        watched = self._watched[topic, index] = Watched(self, topic, index, partition)
        if self._is_closed:
            self._clear()
        return watched

    def remember(self, watched: Watched, row: bytes, response: bytes) -> None:
        """Cache the response to ``row`` for as long as the partition stays unchanged."""
        if watched.is_current:
            self._drop_response(watched)
            watched.row = row
            self._responses.setdefault(watched.topic, {})[row] = response

    def forget(self, watched: Watched) -> None:
        """Stop watching a partition, and drop its response."""
        if watched.is_current:
            watched.is_current = False
            watched.unwatch()
            del self._watched[watched.topic, watched.index]
            self._drop_response(watched)

    def close(self) -> None:
        """Stop watching, also for a Fetch that is still in progress."""
        self._is_closed = True
        self._clear()

    def _clear(self) -> None:
        for watched in list(self._watched.values()):
            self.forget(watched)
        self._revisions.clear()

    def _drop_response(self, watched: Watched) -> None:
        if watched.row is not None:
            responses = self._responses[watched.topic]
            del responses[watched.row]
            watched.row = None
            if not responses:
                del self._responses[watched.topic]
