"""Shows how mirrored topics and their groups compare with the source. It needs no running copier."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.core.mirror import health
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.mirror import MirroredPartition
from woodpecker.tools.mirror.core.facts import Facts, GroupFacts, Key, PartitionFacts, Stage
from woodpecker.tools.mirror.core.readiness import Readiness, check, copy_lacks
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.link import AT_ONCE, Link
from woodpecker.tools.mirror.survey import Located, Scope, watched

CAUGHT_UP, BEHIND, STOPPED, UNKNOWN, MOVED = "caught up", "behind", "stopped", "unknown", "moved"


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicStatus:
    """The state of a mirrored topic.

    Attributes:
        lag: The number of offsets that remain to be copied, or None if that is unknown.
        copied_ms: When something was last copied, in milliseconds since 1970, or 0.
        complete_ms: When a copier last found that it lacked nothing, or 0.
        problem: What its copy lacks, or "".
        is_ready: Whether no finding holds up its promotion.
    """

    topic: str
    source: str
    state: str
    partitions: int
    lag: int | None
    copied_ms: int
    complete_ms: int
    problem: str
    is_ready: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupStatus:
    """The state of a group.

    Attributes:
        lag: The distance between its copied offsets and the source's, or None once it has moved.
        unmirrored_topics: The topics in which it has offsets that nothing copies.
    """

    group: str
    source: str
    state: str
    lag: int | None
    is_active_in_source: bool
    unmirrored_topics: Sequence[str] = ()


async def mirrored_topics(mirrors: Mirrors, selection: Selection) -> dict[str, list[Channel]]:
    """Return the selected topics that are mirrors, by the addresses of their source."""
    found: dict[str, list[Channel]] = {}
    for topic in await mirrors.topics():
        if topic.name in selection and (source := source_of(topic.attributes)):
            found.setdefault(source.servers, []).append(topic)
    return found


async def status_of(
    link: Link, scope: Scope
) -> tuple[list[TopicStatus], list[GroupStatus], Readiness]:
    """Return the state of the mirrored topics, that of their groups, and the check's findings."""
    found, servers = await watched(link, scope, Stage.COPY), link.source.servers
    facts, verdict = found.facts, check(found.facts, scope.allowed)
    waiting = {name for finding in verdict.blocking for name in finding.topics}

    async def status(topic: Located) -> TopicStatus:
        own = topic.facts
        assert topic.here is not None
        problem = own.stop_reason or own.error or copy_lacks(facts, own)
        state = UNKNOWN if own.error else BEHIND if problem else CAUGHT_UP
        return replace(
            await _known_here(link.mirrors, topic.here, servers, own.partitions),
            state=STOPPED if own.stop_reason else state,
            lag=own.lag,
            problem=problem,
            is_ready=own.name not in waiting,
        )

    mirrors = [topic for topic in found.topics.located if topic.facts.is_mirror]
    groups = [_group_status(facts, group, servers) for group in facts.groups.values()]
    return await in_pool(status, mirrors, AT_ONCE), list(filter(None, groups)), verdict


async def status_without_source(
    mirrors: Mirrors, topics: Sequence[Channel], servers: str, problem: str
) -> list[TopicStatus]:
    """Return what is known here about topics whose source cannot be asked."""

    async def status(topic: Channel) -> TopicStatus:
        reason = health.stop_reason_of(topic.attributes)
        known = await _known_here(mirrors, topic, servers, ())
        return replace(known, state=STOPPED if reason else UNKNOWN, problem=reason or problem)

    return await in_pool(status, topics, AT_ONCE)


def alarms(topics: Sequence[TopicStatus], now_ms: int, max_age_ms: int) -> list[str]:
    """Describe each topic that is stopped, or has not been complete for too long."""

    def alarm(topic: TopicStatus) -> str:
        if topic.state == STOPPED:
            return f"{topic.topic} is stopped: {topic.problem}"
        age_ms = now_ms - topic.complete_ms
        if age_ms <= max_age_ms:
            return ""
        when = (
            f"was last complete {age_ms // 1000:,} s ago"
            if topic.complete_ms
            else "is not complete yet"
        )
        return f"{topic.topic} {when}: check that `mirror run` is running and keeps up"

    return list(filter(None, map(alarm, topics)))


async def _known_here(
    mirrors: Mirrors, topic: Channel, servers: str, compared: Sequence[PartitionFacts]
) -> TopicStatus:
    states: Sequence[PartitionFacts | MirroredPartition] = compared
    if len(compared) < topic.partitions:
        states = await mirrors.describe(await mirrors.partitions(topic))
    return TopicStatus(
        topic=topic.name,
        source=servers,
        state=UNKNOWN,
        partitions=topic.partitions,
        lag=None,
        copied_ms=max(partition.copied_ms for partition in states),
        complete_ms=health.last_complete_ms(partition.health for partition in states),
        problem="",
    )


def _group_status(facts: Facts, group: GroupFacts, servers: str) -> GroupStatus | None:
    def shown(offsets: Mapping[Key, int]) -> dict[Key, int]:
        # A group must not seem caught up because one of its topics is unavailable.
        return facts.checked(offsets) | {
            key: offset
            for key, offset in offsets.items()
            if key[0] in facts.topics and facts.topics[key[0]].error
        }

    there, here = shown(group.there), shown(group.here)
    if not (there or here):
        return None
    # A group that has moved keeps the copies that the source has deleted [C271].
    followed = (there.keys() if group.has_moved else there.keys() | here.keys()) - group.own
    is_equal = all(here.get(key) == there.get(key) for key in followed)
    # ``has_moved`` also counts other topics, and outlasts a revert.
    has_left = bool(group.own) or not group.is_followed
    state = BEHIND if not is_equal else MOVED if has_left else CAUGHT_UP
    lag = sum(abs(there.get(key, 0) - here.get(key, 0)) for key in followed)
    return GroupStatus(
        group=group.name,
        source=servers,
        state=state,
        lag=None if state == MOVED else lag,
        is_active_in_source=group.has_members or bool(facts.changed(group)),
        unmirrored_topics=facts.unmirrored_topics(group),
    )
