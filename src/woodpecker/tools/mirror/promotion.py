"""Makes mirrored topics writable, once ``core/readiness.py`` finds nothing against it."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import first_few
from woodpecker.errors import Conflict, OutcomeUnknown, Unavailable
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.core.mirror.health import STOPPED
from woodpecker.streaming.core.mirror.source import SOURCE_FINISHED, source_of
from woodpecker.streaming.requests import ChangeChannel, Channel
from woodpecker.streaming.requests.mirror import CopiedRange
from woodpecker.tools.copies import Copy, left_behind
from woodpecker.tools.mirror.acls import AclCopier
from woodpecker.tools.mirror.core import findings as kinds
from woodpecker.tools.mirror.core.facts import Stage
from woodpecker.tools.mirror.core.readiness import Readiness, check, late_commits, quiet_readers
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.groups import GroupCopier
from woodpecker.tools.mirror.link import AT_ONCE, Link
from woodpecker.tools.mirror.survey import WATCH_MS, Located, Scope, Survey, survey
from woodpecker.tools.mirror.survey_groups import read_groups


@dataclass(frozen=True, slots=True)
class Promoted:
    """A topic that is writable now, and the offsets at which its partitions' copies end and begin."""

    topic: str
    ends: Sequence[int]
    starts: Sequence[int]


def remarks_on(promoted: Sequence[Promoted]) -> list[str]:
    """Say what stays in the source, and which topics cannot rebuild a replica's state [C1400]."""
    lacking = [f"a mirror does not copy {text}" for text in left_behind(Copy.PROMOTION)]
    names = [topic.topic for topic in promoted if any(topic.starts)]
    text = (
        f"the first messages of {first_few(names)} were removed in the source, and a mirror copies "
        "no snapshots. A replica is refused here unless it has a snapshot in this service. To move "
        "a replica's state too, restore the channel from a backup of the source"
    )
    return [text] * bool(names) + lacking * bool(promoted)


async def promote(
    link: Link,
    topics: Sequence[Channel],
    selection: Selection,
    *,
    acls: AclCopier | None = None,
    allowed: Collection[str] = (),
    watch_ms: int = WATCH_MS,
    on_verdict: Callable[[Readiness], None] = lambda _: None,
) -> list[Promoted]:
    """Promote all of these topics, or none if the check finds anything that is not allowed.

    Args:
        selection: What the user has asked for. No such topic may exist in the source alone.
        on_verdict: Gets the result of the check that decides.

    Raises:
        Conflict: The check has failed, or the source was used during the promotion.
        Unavailable: The source, or one of these topics in it, could not be checked.
        OutcomeUnknown: The topics were promoted, but the source could not be checked afterwards.
    """

    async def make_writable(topic: Located) -> Promoted:
        assert topic.here is not None
        ends = [partition.offsets.copied for partition in topic.facts.partitions]
        await link.mirrors.promote(topic.here, ends, finish=topic.facts.readers.is_finished)
        starts = [partition.offsets.start for partition in topic.facts.partitions]
        return Promoted(topic.here.name, ends, starts)

    names = [topic.name for topic in topics]
    scope = Scope(mirrors=names, selection=selection, acls=acls, allowed=allowed, watch_ms=watch_ms)
    found, verdict = await _prepare(link, scope)
    on_verdict(verdict)
    if problems := [finding.text for finding in verdict.blocking]:
        may_pass = all(finding.kind == kinds.UNAVAILABLE for finding in verdict.blocking)
        text = f"nothing was promoted; {first_few(problems, separator='; ')}"
        raise Unavailable(text) if may_pass else Conflict(text)
    promoted = await in_pool(make_writable, found.topics.located, AT_ONCE)
    await check_late_writes(link, names, allowed)
    return promoted


async def check_late_writes(
    link: Link, names: Collection[str], allowed: Collection[str] = ()
) -> None:
    """Check that the source still ends where these topics were promoted, and that no group has read on.

    Raises:
        Conflict: It has more messages, or later commits.
        OutcomeUnknown: It could not be asked.
    """

    async def look() -> tuple[list[str], list[str]]:
        there = await link.source.topics()
        wanted = there.keys() & names
        topics = [topic for topic in await link.mirrors.topics() if topic.name in wanted]
        pairs = await in_pool(lambda topic: link.pairs(there[topic.name], topic), topics, AT_ONCE)
        channels = {
            (partition.topic, partition.number): own[partition]
            for own in pairs
            for partition in own
        }
        groups = await read_groups(link, {}, channels)
        compared = await link.compare(
            {partition: own[partition] for own in pairs for partition in own}
        )
        writes = [
            f"{comparison.there} has offsets {comparison.offsets.copied} to "
            f"{comparison.offsets.end - 1} only in the source"
            for comparison in compared
            if comparison.offsets.end > comparison.offsets.copied
        ]
        ends = {
            (comparison.there.topic, comparison.there.number): comparison.offsets.copied
            for comparison in compared
        }
        return writes, late_commits(groups.values(), ends, allowed)

    try:
        writes, commits = await link.patiently(look)
    except Unavailable as error:
        raise OutcomeUnknown(
            f"the topics are promoted, but the source could not be checked for late writes: {error}"
        ) from error
    if writes:
        advice = "a producer still wrote to the source; stop it, and send these messages again"
        commits = [f"{advice}: {'; '.join(writes)}", *commits]
    if commits:
        raise Conflict(f"the topics are promoted, but {'; '.join(commits)}")


async def force(mirrors: Mirrors, topics: Sequence[Channel]) -> list[Promoted]:
    """Promote topics wherever they end, without asking their source."""

    async def make_writable(topic: Channel) -> Promoted:
        topic = await mirrors.promote(topic, None, finish=SOURCE_FINISHED in topic.attributes)
        if STOPPED in dict(topic.attributes):
            await mirrors.change(ChangeChannel(name=topic.name, without=(STOPPED,)))
        states = await mirrors.describe(await mirrors.partitions(topic))
        ends = [state.promoted_at for state in states]
        return Promoted(topic.name, ends, [state.start for state in states])

    return await in_pool(make_writable, topics, AT_ONCE)


async def promoted_earlier(mirrors: Mirrors, selection: Selection) -> list[Promoted]:
    """Return the selected topics that are already promoted, so that the command can be repeated."""

    async def look_up(topic: Channel) -> list[Promoted]:
        states = await mirrors.describe(await mirrors.partitions(topic))
        # A log that has lost its newest records with a disk may have lost its promotion too.
        if any(state.is_mirrored for state in states):
            return await force(mirrors, [topic])
        copied = [state for state in states if state.promoted_at >= 0]
        ends, starts = [state.promoted_at for state in copied], [state.start for state in copied]
        return [Promoted(topic.name, ends, starts)] if ends else []

    topics = [
        topic
        for topic in await mirrors.topics()
        if topic.name in selection and not source_of(topic.attributes)
    ]
    return [promoted for found in await in_pool(look_up, topics, AT_ONCE) for promoted in found]


async def _prepare(link: Link, scope: Scope) -> tuple[Survey, Readiness]:
    """Copy the latest settings, starts, group offsets and ACLs between two checks."""
    first = await survey(link, replace(scope, reads_messages=True), Stage.COPY)
    verdict = check(first.facts, scope.allowed)
    # A copy may be within its limits once its start has followed the source's.
    if any(
        finding.kind not in (kinds.RETENTION, kinds.OLD_MESSAGES) for finding in verdict.blocking
    ):
        return first, verdict
    if quiet_readers(first.facts):
        await link.runtime.sleep_ms(scope.watch_ms)
    errors = await link.patiently(lambda: _copy_the_rest(link, scope, first))
    # That took time, in which a producer or a consumer that is still running shows itself.
    last = await survey(link, scope, Stage.FINAL, first.facts)
    groups = {
        name: replace(group, copy_error=errors.get(name, ""))
        for name, group in last.facts.groups.items()
    }
    return last, check(replace(last.facts, groups=groups), scope.allowed)


async def _copy_the_rest(link: Link, scope: Scope, found: Survey) -> dict[str, str]:
    """Return the errors of single groups, which the check then reports."""
    topics = found.topics.located
    await in_pool(lambda topic: _align(link, topic), topics, AT_ONCE)
    if scope.acls is not None:
        await scope.acls.copy([topic.facts.name for topic in topics])
    ends = {
        key: (channel, found.facts.topics[key[0]].partitions[key[1]].offsets.copied)
        for key, channel in found.topics.channels.items()
    }
    return {name: str(error) for name, error in (await GroupCopier(link).copy_each(ends)).items()}


async def _align(link: Link, topic: Located) -> None:
    assert topic.there is not None
    await link.align(topic.there, topic.here, topic.facts.settings)
    channels = list(topic.channels.values())
    states = await link.mirrors.describe(channels)
    trims = [
        (
            channel,
            CopiedRange(
                vcid=channel.vcid,
                expected_end=state.end,
                end=state.end,
                start=facts.offsets.start,
                leader_epoch=state.leader_epoch,
            ),
        )
        for channel, state, facts in zip(channels, states, topic.facts.partitions, strict=True)
        if state.is_mirrored and state.start < facts.offsets.start
    ]
    for state in await link.mirrors.append(trims):
        if state.refusal is not None:
            raise Unavailable(state.refusal.message)
