"""Fetch sessions (KIP-227), in which requests and responses name only what has changed.

They save the server little, because idle partitions cost it almost nothing anyway. They save the
client from handling a response for each of its partitions in every Fetch.

A session belongs to its connection. A client that reconnects is told that its session is unknown,
and starts a new one with a full request.
"""

from collections.abc import Iterable, Sequence, Sized
from itertools import compress, count
from operator import attrgetter, ne
from typing import cast

from woodpecker.kafka.wire.encoded import Rows
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic

NEW_EPOCH, NO_EPOCH = 0, -1  # a full request that starts a session, and one without a session
INT32_MAX = 0x7FFFFFFF
# A session is limited to the partitions that a full request of about this size names.
SESSION_MAX_BYTES = 1 << 20
_ROW_BYTES = 28
_UNSENT = b""
_NAME, _ROWS = attrgetter("topic"), attrgetter("partitions")
_KEY, _ASKED = attrgetter("key"), attrgetter("asked")


class _Topic:
    """Holds the partitions of one topic. Both dicts are by partition, and in the same order.

    Attributes:
        key: Stands for the topic's request among idle topics. It is new whenever the client has
            named the topic, so an idle topic is one about which the client knows everything.
    """

    def __init__(self, name: str, rows: Rows[FetchPartition]) -> None:
        self.key = b""
        self.asked: dict[int, bytes] = {}  # the latest encoded request
        self.sent: dict[int, bytes] = {}  # the latest encoded response, if it had no records
        self._name, self._read = name, rows.read

    def request(self) -> FetchTopic:
        return FetchTopic(topic=self._name, partitions=Rows([*self.asked.values()], self._read))


class FetchSession:
    """Keeps the one session of a connection.

    Attributes:
        id: The id of the session, or 0 while there is none.
    """

    def __init__(self) -> None:
        self.id = 0
        self._last_id = self._next_epoch = self._version = 0
        self._topics: dict[str, _Topic] = {}
        # No encoded topic equals such a key: its name would have a negative length, or its id be cut.
        self._keys = map(b"\xff\xff\xff\xff\xff%d".__mod__, count())

    def topics_for(self, request: FetchRequest, version: int) -> Rows[FetchTopic]:
        """Apply a received request to the session, and return all the topics that it stands for.

        Raises:
            KafkaRefusal: FETCH_SESSION_ID_NOT_FOUND or INVALID_FETCH_SESSION_EPOCH.
        """
        named: Rows[FetchTopic] = request.topics  # type: ignore[assignment]  # it stays encoded
        epoch = request.session_epoch
        if epoch in (NEW_EPOCH, NO_EPOCH):
            if self.id:
                self._close()
            if epoch == NO_EPOCH or not _fits(map(_NAME, named), map(_ROWS, named)):
                return named
            self.id = self._last_id = _following(self._last_id)
            self._version = version
        elif not self.id or request.session_id != self.id or version != self._version:
            raise KafkaRefusal(
                Error.FETCH_SESSION_ID_NOT_FOUND, "this connection has no such session"
            )
        elif epoch != self._next_epoch:
            raise KafkaRefusal(Error.INVALID_FETCH_SESSION_EPOCH, f"expected is {self._next_epoch}")
        self._next_epoch = _following(epoch)
        self._add(named)
        if epoch != NEW_EPOCH:
            for topic in request.forgotten_topics_data:
                self._forget(topic.topic, topic.partitions)
        if not _fits(self._topics, map(_ASKED, self._topics.values())):
            self._close()
            raise KafkaRefusal(Error.FETCH_SESSION_ID_NOT_FOUND, "the session has grown too large")
        by_key = dict(zip(map(_KEY, self._topics.values()), self._topics.values(), strict=True))
        return Rows([*by_key], lambda key: by_key[key].request())

    def respond(self, name: str, idle: Sequence[bytes | None], served: Sequence[int]) -> list[int]:
        """Return the positions of those partitions of a topic that the response must include.

        Args:
            idle: The encoded response at each position, or None if the partition is not idle.
            served: The positions that have records. They come last from now on, so that a full
                response does not always leave out the same partitions.
        """
        topic = self._topics[name]
        indexes = list(topic.sent)
        changed = list(compress(count(), map(ne, idle, topic.sent.values(), strict=False)))
        for position in changed:
            topic.sent[indexes[position]] = idle[position] or _UNSENT
        for index in map(indexes.__getitem__, served):
            topic.asked[index], topic.sent[index] = topic.asked.pop(index), topic.sent.pop(index)
        if served:
            self._topics[name] = self._topics.pop(name)
        return changed

    def _add(self, named: Rows[FetchTopic]) -> None:
        for wanted in filter(_ROWS, map(named.read, named.encoded)):
            name, rows = wanted.topic, cast("Rows[FetchPartition]", wanted.partitions)
            topic = self._topics.get(name) or self._topics.setdefault(name, _Topic(name, rows))
            topic.key = next(self._keys)
            for row in rows.encoded:
                index = rows.read(row).partition
                topic.asked[index], topic.sent[index] = row, _UNSENT

    def _forget(self, name: str, indexes: Sequence[int]) -> None:
        topic = self._topics.get(name)
        if topic is None:
            return
        topic.key = next(self._keys)
        for index in indexes:
            topic.asked.pop(index, None)
            topic.sent.pop(index, None)
        if not topic.asked:
            del self._topics[name]

    def _close(self) -> None:
        self.id = 0
        self._topics.clear()


def _following(number: int) -> int:
    return number % INT32_MAX + 1


def _fits(names: Iterable[str], partitions: Iterable[Sized]) -> bool:
    return sum(map(len, names)) + _ROW_BYTES * sum(map(len, partitions)) <= SESSION_MAX_BYTES
