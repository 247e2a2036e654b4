"""Finds out what a mirror would copy and what it cannot, without changing anything."""

from collections.abc import Mapping, Sequence
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import NotFound
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.link import Link
from woodpecker.tools.mirror.survey import Scope, Topics, locate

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
    notes: Sequence[str] = ()  # the name in the JSON of a dry run
    problem: str = ""


async def plan_topics(
    link: Link, selection: Selection, *, allow_gaps: bool = False
) -> list[PlannedTopic]:
    """Check the names and settings of the selected topics. Raises: NotFound: there are none."""
    scope = replace(await scope_of(link, selection), allow_gaps=allow_gaps)
    return planned_topics(await locate(link, scope))


async def scope_of(link: Link, selection: Selection) -> Scope:
    """Return the scope of a mirror of these topics. Raises: NotFound: the source has none."""
    names = [name for name in await link.source.topics() if name in selection]
    if not names:
        raise NotFound(no_match(link.source.servers, selection.patterns))
    return Scope(mirrors=names, selection=selection)


def planned_topics(topics: Topics) -> list[PlannedTopic]:
    """Say what a mirror would do with each of these topics."""
    planned = [
        PlannedTopic(topic=topic.name, partitions=len(topic.partitions), action=PROMOTED)
        for topic in topics.promoted
    ]
    for facts in (topic.facts for topic in topics.located):
        problem = facts.stop_reason
        if problem:
            action = STOP if facts.is_mirror else REFUSE
        else:
            action = RESUME if facts.is_mirror else CREATE
        planned.append(
            PlannedTopic(
                topic=facts.name,
                partitions=facts.partitions_there,
                action=action,
                lag=None if problem else facts.lag,
                settings=facts.settings.values,
                notes=facts.settings.remarks,
                problem=problem,
            )
        )
    return sorted(planned, key=lambda topic: topic.topic)


def no_match(servers: str, patterns: Sequence[str]) -> str:
    """Say that these patterns select nothing in the source, and what the reason may be."""
    return (
        f"{servers} shows this user no topic that matches {', '.join(patterns)}: check the user's "
        "permissions and --exclude, and write patterns such as 'orders*', not regular expressions"
    )
