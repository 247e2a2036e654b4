"""Finds the topics that the subscriptions of group members name or match."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import lru_cache

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.kafka.backend.topics import Topics
from woodpecker.kafka.groups.locality import LeaderZones, TopicZones
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.groups.members import MatchedTopic

# The more a lookup has cost, the longer its result is kept. It examines existing topics in memory,
# and a pattern examines them all. A name that does not exist can cost a read of the store.
KEPT_MIN_MS, KEPT_MAX_MS = 2_000, 300_000
KEPT_MS_PER_TOPIC, KEPT_MS_PER_MISSING_TOPIC = 1, 100
PATTERN_MEMORY_BYTES = 1 << 20
# A heartbeat waits only this long to learn whether its topics have changed.
LOOKUP_WAIT_S = 1.0


@lru_cache(maxsize=64)
def matcher(pattern: str) -> Callable[[str], bool]:
    """Return a test of whole topic names.

    It uses RE2 like Kafka, because with Python's ``re`` one bad pattern could stall the node.

    Raises:
        KafkaRefusal: INVALID_REGULAR_EXPRESSION.
    """
    try:
        import re2  # noqa: PLC0415  older installations of the extra lack it
    except ImportError:
        text = "subscribing by pattern needs RE2 on the server: pip install google-re2"
        raise KafkaRefusal(Error.INVALID_REGULAR_EXPRESSION, text) from None
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, PATTERN_MEMORY_BYTES
    try:
        compiled = re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0]
        reason = reason.decode(errors="replace") if isinstance(reason, bytes) else reason
        text = f"{pattern[:200]!r} is not a valid pattern for RE2: {reason:.200}"
        raise KafkaRefusal(Error.INVALID_REGULAR_EXPRESSION, text) from None
    return lambda name: compiled.fullmatch(name) is not None


def pattern_matches(pattern: str, name: str) -> bool:
    """Return whether a stored pattern matches. Another member may have accepted it, with RE2."""
    try:
        return matcher(pattern)(name)
    except KafkaRefusal:
        return False


@dataclass(frozen=True, slots=True)
class _Found:
    topics: Sequence[MatchedTopic]
    described: Sequence[Topic]
    kept_ms: int


@dataclass(slots=True)
class _Lookup:
    task: asyncio.Task[_Found | KafkaRefusal]
    started_ms: float
    zones: LeaderZones | None = None

    def is_expired(self, now_ms: float) -> bool:
        if not self.task.done():
            return False
        if self.task.cancelled() or self.task.exception() is not None:
            return True
        found = self.task.result()
        kept_ms = 0 if isinstance(found, KafkaRefusal) else found.kept_ms
        return now_ms >= self.started_ms + min(max(KEPT_MIN_MS, kept_ms), KEPT_MAX_MS)


class TopicMatcher:
    """Lets members with the same subscription share their lookups. All connections share one."""

    def __init__(self) -> None:
        self._scope: Scope | None = None  # the first lookup brings the runtime
        self._lookups: dict[tuple[tuple[str, ...], str], _Lookup] = {}
        self._sweep_ms = 0.0

    async def match(
        self,
        names: tuple[str, ...],
        pattern: str,
        topics: Topics,
        runtime: Runtime,
        *,
        is_new: bool,
    ) -> Sequence[MatchedTopic]:
        """Return the existing topics of a subscription, in order. The caller may give up waiting.

        Args:
            topics: All topics of the service, not only those that one user sees.
            is_new: The client has just subscribed, and may have just created the topics.

        Raises:
            KafkaRefusal: The topics cannot be looked up, or the pattern is invalid.
        """
        now_ms = runtime.monotonic_ms()
        if now_ms >= self._sweep_ms:
            self._sweep_ms = now_ms + KEPT_MIN_MS
            self._lookups = {k: v for k, v in self._lookups.items() if not v.is_expired(now_ms)}
        known = self._lookups.get((names, pattern))
        if known is None or known.is_expired(now_ms) or (is_new and known.task.done()):
            if self._scope is None:
                self._scope = Scope(runtime)
            task = self._scope.task(_look_up(names, pattern, topics), "kafka subscribed topics")
            known = self._lookups[names, pattern] = _Lookup(task, now_ms)
        found = await share_of(known.task)
        if isinstance(found, KafkaRefusal):
            raise KafkaRefusal(found.reason, found.message)
        return found.topics

    async def leader_zones(
        self,
        names: tuple[str, ...],
        pattern: str,
        zones_of_nodes: Callable[[], Awaitable[Mapping[str, str]]],
    ) -> LeaderZones:
        """Return where the topics are led that ``match`` has just found for this subscription."""
        known = self._lookups.get((names, pattern))
        if known is None or isinstance(found := await share_of(known.task), KafkaRefusal):
            return {}
        if known.zones is None:
            nodes = await zones_of_nodes()
            known.zones = {
                topic.partitions[0].vcid: TopicZones(
                    tuple(nodes.get(partition.leader, "") for partition in topic.partitions),
                    known.started_ms,
                )
                for topic in (found.described if nodes else ())
            }
        return known.zones

    async def close(self) -> None:
        """Cancel the lookups that are still running."""
        if self._scope is not None:
            await self._scope.clear()


async def _look_up(names: tuple[str, ...], pattern: str, topics: Topics) -> _Found | KafkaRefusal:
    """Return a refusal instead of raising it, because nobody may be waiting any more."""
    try:
        if pattern:
            matches, named, listed = matcher(pattern), set(names), await topics.list()
            found = [topic for topic in listed if topic.name in named or matches(topic.name)]
            examined, missing = len(listed), 0
        else:
            found = list(await topics.find(names))
            examined, missing = len(found), len(names) - len(found)
    except KafkaRefusal as refused:
        return refused
    matched = sorted(
        (topic.name, topic.partitions[0].vcid, len(topic.partitions)) for topic in found
    )
    return _Found(
        matched, found, KEPT_MS_PER_TOPIC * examined + KEPT_MS_PER_MISSING_TOPIC * missing
    )
