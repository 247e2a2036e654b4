"""Compares mirrored topics and their groups with the source. It needs no running copier."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from woodpecker.mirror.core.rules import START_AGAIN, Selection, copy_problem, promotion_problem
from woodpecker.mirror.link import AT_ONCE, Compared, Link, topic_problem
from woodpecker.mirror.source import SourceGroup, SourcePartition, SourceTopic
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import Channel

CAUGHT_UP, BEHIND, STOPPED, UNKNOWN, MOVED = "caught up", "behind", "stopped", "unknown", "moved"


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicStatus:
    """The state of a mirrored topic.

    Attributes:
        lag: The number of offsets that remain to be copied, or None if that is unknown.
        copied_ms: When something was last copied, in milliseconds since 1970, or 0.
        problem: Why it cannot be promoted now, or "".
    """

    topic: str
    source: str
    state: str
    partitions: int
    lag: int | None
    copied_ms: int
    problem: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupStatus:
    """The state of a group. ``lag`` is the distance between its offsets here and in the source."""

    group: str
    source: str
    state: str
    lag: int | None
    is_active_in_source: bool


@dataclass(frozen=True, slots=True)
class ComparedTopic:
    """A topic on both sides. ``partitions`` is empty if the source no longer has the same topic."""

    here: Channel
    there: SourceTopic | None
    partitions: list[Compared] = field(default_factory=list)

    @property
    def stop_reason(self) -> str:
        """Why copying cannot continue, or ""."""
        return topic_problem(self.here, self.there) or self._first(
            [copy_problem(one.offsets) for one in self.partitions]
        )

    @property
    def problem(self) -> str:
        """Why the topic cannot be promoted, or ""."""
        if self.stop_reason or self.there is None:
            return self.stop_reason
        here, there = self.here.partitions, len(self.there.partitions)
        counts = f"it has {here} partitions here and {there} in the source"
        if 0 < there < here:
            return f"{counts}: add the others to the source too, or {START_AGAIN}"
        if here != there:
            return f"{counts}: let `mirror run` catch up"
        return self._first([promotion_problem(one.offsets) for one in self.partitions])

    @staticmethod
    def _first(problems: Sequence[str]) -> str:
        return next((f"partition {at}: {one}" for at, one in enumerate(problems) if one), "")


async def mirrored_topics(mirrors: Mirrors, selection: Selection) -> dict[str, list[Channel]]:
    """Return the selected topics that are mirrors, by the addresses of their source."""
    found: dict[str, list[Channel]] = {}
    for topic in await mirrors.topics():
        if topic.name in selection and (source := source_of(topic.attributes)):
            found.setdefault(source.servers, []).append(topic)
    return found


async def compare_topics(link: Link, topics: Sequence[Channel]) -> list[ComparedTopic]:
    """Look up the offsets of all partitions of these topics on both sides."""
    there = await link.source.topics()
    found = {one.name: ComparedTopic(one, there.get(one.name)) for one in topics}
    intact = [one for one in topics if not topic_problem(one, there.get(one.name), allow_gaps=True)]
    pairs: dict[SourcePartition, Channel] = {}
    for own in await in_pool(lambda one: link.pairs(there[one.name], one), intact, AT_ONCE):
        pairs.update(own)
    for partition in await link.compare(pairs):
        found[partition.there.topic].partitions.append(partition)
    return list(found.values())


async def status_of(
    link: Link, topics: Sequence[Channel]
) -> tuple[list[TopicStatus], list[GroupStatus]]:
    """Return the state of these topics, and of the groups that have offsets in them."""
    compared = await compare_topics(link, topics)
    channels = {
        (one.there.topic, one.there.number): one.here
        for topic in compared
        for one in topic.partitions
    }

    async def group_status(group: SourceGroup) -> GroupStatus | None:
        committed = {} if group.is_share_group else await link.source.committed(group)
        offsets = [(channels[key], one.offset) for key, one in committed.items() if key in channels]
        if not offsets:
            return None
        here = await link.mirrors.group(group.name, [one for one, _ in offsets])
        is_equal = all(here.offsets.get(one.vcid) == offset for one, offset in offsets)
        lag = sum(abs(offset - here.offsets.get(one.vcid, 0)) for one, offset in offsets)
        return GroupStatus(
            group=group.name,
            source=link.source.servers,
            state=MOVED if here.has_moved else CAUGHT_UP if is_equal else BEHIND,
            lag=None if here.has_moved else lag,
            is_active_in_source=await link.source.has_members(group),
        )

    groups = await in_pool(group_status, await link.source.groups(), AT_ONCE)
    return [_status(one, link.source.servers) for one in compared], list(filter(None, groups))


async def status_without_source(
    mirrors: Mirrors, topics: Sequence[Channel], servers: str, problem: str
) -> list[TopicStatus]:
    """Return what is known here about topics whose source cannot be asked."""

    async def status(topic: Channel) -> TopicStatus:
        states = await mirrors.describe(await mirrors.partitions(topic))
        return TopicStatus(
            topic=topic.name,
            source=servers,
            state=UNKNOWN,
            partitions=topic.partitions,
            lag=None,
            copied_ms=max(one.copied_ms for one in states),
            problem=problem,
        )

    return await in_pool(status, topics, AT_ONCE)


def _status(topic: ComparedTopic, servers: str) -> TopicStatus:
    is_whole = topic.there is not None and len(topic.partitions) == len(topic.there.partitions)
    return TopicStatus(
        topic=topic.here.name,
        source=servers,
        state=STOPPED if topic.stop_reason else BEHIND if topic.problem else CAUGHT_UP,
        partitions=topic.here.partitions,
        lag=sum(one.offsets.lag for one in topic.partitions) if is_whole else None,
        copied_ms=max((one.state.copied_ms for one in topic.partitions), default=0),
        problem=topic.problem,
    )
