"""Finds out what a mirror would copy and what it cannot, without changing anything."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.kafka.api.offsets import EARLIEST, LATEST
from woodpecker.mirror.core.batches import pick_committed
from woodpecker.mirror.core.rules import Comparison, Selection, copy_problem
from woodpecker.mirror.link import AT_ONCE, Link, topic_problem
from woodpecker.mirror.source import SourceGroup, SourcePartition, SourceTopic, grouped, require
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import Channel

CREATE, RESUME, PROMOTED = "create", "resume", "promoted"
# The first is for a topic that cannot become a mirror, and the second for one that cannot continue.
REFUSE, STOP = "refuse", "stop"


@dataclass(slots=True, kw_only=True)
class PlannedTopic:
    """What would happen to a topic. ``lag`` counts the offsets to copy, if they were looked up."""

    topic: str
    partitions: int
    action: str
    lag: int | None = None
    settings: Mapping[str, str] = field(default_factory=dict)
    notes: Sequence[str] = ()
    problem: str = ""


async def plan_topics(
    link: Link, selection: Selection, *, is_thorough: bool = False, allow_gaps: bool = False
) -> list[PlannedTopic]:
    """Check the names and settings of the selected topics. Raises: NotFound: there are none.

    Args:
        is_thorough: Also compare the offsets, and read the oldest batch of each new partition.
    """
    there = [one for one in (await link.source.topics()).values() if one.name in selection]
    if not there:
        raise NotFound(no_match(link.source.servers, selection.patterns))
    existing = {one.name: one for one in await link.mirrors.topics()}

    async def plan(topic: SourceTopic) -> PlannedTopic:
        here = existing.get(topic.name)
        planned = PlannedTopic(topic=topic.name, partitions=len(topic.partitions), action=CREATE)
        if here is not None and source_of(here.attributes) is not None:
            planned.action = RESUME
        elif here is not None and await link.is_promoted(here):
            planned.action = PROMOTED
            return planned
        try:
            if here is not None and (problem := topic_problem(here, topic, allow_gaps=allow_gaps)):
                raise InvalidRequest(problem)
            settings = await link.settings_for(topic)
            planned.settings, planned.notes = settings.values, settings.notes
            if is_thorough:
                planned.lag = await _checked_lag(link, topic, here, allow_gaps=allow_gaps)
        except (InvalidRequest, Corrupt) as error:
            planned.problem = str(error)
            planned.action = REFUSE if planned.action == CREATE else STOP
        return planned

    return await in_pool(plan, there, AT_ONCE)


def no_match(servers: str, patterns: Sequence[str]) -> str:
    """Say that these patterns select nothing in the source, and what the reason may be."""
    return (
        f"{servers} shows this user no topic that matches {', '.join(patterns)}: check the user's "
        "permissions and --exclude, and write patterns such as 'orders*', not regular expressions"
    )


async def plan_groups(link: Link, selection: Selection) -> tuple[list[str], list[str]]:
    """Return the groups whose offsets would be copied, and the share groups, which cannot be."""

    async def is_copied(group: SourceGroup) -> bool:
        return not group.is_share_group and any(
            topic in selection for topic, _ in await link.source.committed(group)
        )

    groups = await link.source.groups()
    copied = zip(groups, await in_pool(is_copied, groups, AT_ONCE), strict=True)
    return [one.name for one, is_so in copied if is_so], [
        one.name for one in groups if one.is_share_group
    ]


async def _checked_lag(
    link: Link, topic: SourceTopic, here: Channel | None, *, allow_gaps: bool
) -> int:
    compared = [] if here is None else await link.compare(await link.pairs(topic, here))
    for one in compared:
        if problem := copy_problem(one.offsets, allow_gaps=allow_gaps):
            raise InvalidRequest(f"partition {one.there.number}: {problem}")
    lag = sum(one.offsets.lag for one in compared)
    for led in grouped(topic.partitions[len(compared) :], lambda one: one.leader).values():
        starts, ends = (
            await link.source.offsets(led, EARLIEST),
            await link.source.offsets(led, LATEST),
        )
        for partition, start, end in zip(led, starts, ends, strict=True):
            new = Comparison(start=start, stable=end, end=end, copied=0, is_added=here is not None)
            if problem := copy_problem(new, allow_gaps=allow_gaps):
                raise InvalidRequest(f"partition {partition.number}: {problem}")
            lag += end - start
            if start < end:
                await _read_one_batch(link, partition, start)
    return lag


async def _read_one_batch(link: Link, partition: SourcePartition, offset: int) -> None:
    for answer in (await link.source.fetch({partition: offset}, max_bytes=1)).values():
        require(answer.error_code, f"return the messages of {partition.topic}")
        pick_committed(b"".join(answer.records), offset, ())
