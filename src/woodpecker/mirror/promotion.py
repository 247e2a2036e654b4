"""Makes mirrored topics writable, after checking that the source has nothing that they lack."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from woodpecker.errors import Conflict, OutcomeUnknown, Unavailable
from woodpecker.mirror.core.rules import NOT_A_MIRROR, Selection
from woodpecker.mirror.groups import Ends, copy_group, wanted_offsets
from woodpecker.mirror.link import AT_ONCE, STOPPED, Compared, Link
from woodpecker.mirror.source import SourceGroup
from woodpecker.mirror.status import ComparedTopic, compare_topics
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import ChangeChannel, Channel
from woodpecker.streaming.requests.mirror import CopiedRange

SHOWN_PROBLEMS = 3


@dataclass(frozen=True, slots=True)
class Promoted:
    """A topic that is writable now, and the offset at which each partition's copy ended."""

    topic: str
    ends: Sequence[int]


async def promote(link: Link, topics: Sequence[Channel], selection: Selection) -> list[Promoted]:
    """Promote all of these topics, or none if anything is missing.

    Args:
        selection: What the user has asked for. No such topic may exist in the source alone.

    Raises:
        Conflict: Something is missing, or the source was written to during the promotion.
        OutcomeUnknown: The topics were promoted, but the source could not be checked afterwards.
    """

    async def make_writable(topic: ComparedTopic) -> Promoted:
        ends = [one.offsets.copied for one in topic.partitions]
        await link.mirrors.promote(topic.here, ends)
        return Promoted(topic.here.name, ends)

    complete = await link.patiently(lambda: _prepare(link, topics, selection))
    promoted = await in_pool(make_writable, complete, AT_ONCE)
    await check_late_writes(link, [one.name for one in topics])
    return promoted


async def check_late_writes(link: Link, names: Collection[str]) -> None:
    """Check that the source still ends where these topics were promoted.

    Raises:
        Conflict: It has more.
        OutcomeUnknown: It could not be asked.
    """

    async def compare() -> list[Compared]:
        there = await link.source.topics()
        wanted = there.keys() & names
        topics = [one for one in await link.mirrors.topics() if one.name in wanted]
        pairs = await in_pool(lambda one: link.pairs(there[one.name], one), topics, AT_ONCE)
        return await link.compare({one: own[one] for own in pairs for one in own})

    try:
        after = await link.patiently(compare)
    except Unavailable as error:
        raise OutcomeUnknown(
            f"the topics are promoted, but the source could not be checked for late writes: {error}"
        ) from error
    late = [
        f"{one.there} has offsets {one.offsets.copied} to {one.offsets.end - 1} only in the source"
        for one in after
        if one.offsets.end > one.offsets.copied
    ]
    if late:
        raise Conflict(
            "the topics are promoted, but a producer still wrote to the source; stop it, and send "
            f"these messages again: {'; '.join(late)}"
        )


async def force(mirrors: Mirrors, topics: Sequence[Channel]) -> list[Promoted]:
    """Promote topics wherever they end, without asking their source."""

    async def make_writable(topic: Channel) -> Promoted:
        topic = await mirrors.promote(topic, None)
        if STOPPED in dict(topic.attributes):
            await mirrors.change(ChangeChannel(name=topic.name, without=(STOPPED,)))
        states = await mirrors.describe(await mirrors.partitions(topic))
        return Promoted(topic.name, [one.promoted_at for one in states])

    return await in_pool(make_writable, topics, AT_ONCE)


async def promoted_earlier(mirrors: Mirrors, selection: Selection) -> list[Promoted]:
    """Return the selected topics that are already promoted, so that the command can be repeated."""

    async def look_up(topic: Channel) -> list[Promoted]:
        states = await mirrors.describe(await mirrors.partitions(topic))
        # A log that has lost its newest records with a disk may have lost its promotion too.
        if any(one.is_mirrored for one in states):
            return await force(mirrors, [topic])
        ends = [one.promoted_at for one in states if one.promoted_at >= 0]
        return [Promoted(topic.name, ends)] if ends else []

    topics = [
        one
        for one in await mirrors.topics()
        if one.name in selection and not source_of(one.attributes)
    ]
    return [one for found in await in_pool(look_up, topics, AT_ONCE) for one in found]


async def _prepare(
    link: Link, topics: Sequence[Channel], selection: Selection
) -> list[ComparedTopic]:
    """Check the messages, and copy the latest settings, starts and group offsets."""
    known = {one.name: one for one in await link.mirrors.topics()}

    async def why_not_copied(name: str) -> str:
        if name not in known:
            return f"{name} exists only in the source: mirror it, or leave it out with --exclude"
        # A client that was moved too early may have created an empty topic of this name.
        is_copy = source_of(known[name].attributes) or await link.is_promoted(known[name])
        return "" if is_copy else f"{name}: {NOT_A_MIRROR}"

    selected = [name for name in await link.source.topics() if name in selection]
    _refuse(await in_pool(why_not_copied, selected, AT_ONCE))
    compared = await _complete(link, topics)
    await in_pool(lambda topic: _align(link, topic), compared, AT_ONCE)
    ends = {
        (one.there.topic, one.there.number): (one.here, one.offsets.copied)
        for topic in compared
        for one in topic.partitions
    }
    groups = await link.source.groups()
    _refuse(await in_pool(lambda group: _finish_group(link, group, ends), groups, AT_ONCE))
    # That took time, in which a producer that is still running is likely to show itself.
    again = await _complete(link, topics)
    _refuse(
        [
            f"{one.there} is still being written to in the source: stop its producers"
            for topic in again
            for one in topic.partitions
            if one.offsets.copied != ends[one.there.topic, one.there.number][1]
        ]
    )
    return again


async def _complete(link: Link, topics: Sequence[Channel]) -> list[ComparedTopic]:
    compared = await compare_topics(link, topics)
    _refuse([f"{one.here.name}: {one.problem}" for one in compared if one.problem])
    return compared


async def _align(link: Link, topic: ComparedTopic) -> None:
    assert topic.there is not None
    await link.align(topic.there, topic.here, await link.settings_for(topic.there))
    trims = [
        (
            one.here,
            CopiedRange(
                vcid=one.here.vcid,
                expected_end=one.state.end,
                end=one.state.end,
                start=one.offsets.start,
                leader_epoch=one.state.leader_epoch,
            ),
        )
        for one in topic.partitions
        if one.state.is_mirrored and one.state.start < one.offsets.start
    ]
    for state in await link.mirrors.append(trims):
        if state.refusal is not None:
            raise Unavailable(state.refusal.message)


async def _finish_group(link: Link, group: SourceGroup, ends: Ends) -> str:
    """Copy a group's offsets for the last time, and say why they may not be final, if so."""
    own = {key: ends[key] for key in await wanted_offsets(link, group, ends)}
    if not own:
        return ""
    topics = {topic for topic, _ in own}
    is_pending = not topics.isdisjoint(await link.source.pending_topics(group))
    is_active = await link.source.has_members(group)
    state, arrived = await copy_group(link, group, own)
    if state.has_moved:
        return ""
    if len(arrived) < len(own):
        raise Unavailable(f"the offsets of group {group.name} changed while they were copied")
    if is_pending:
        return f"group {group.name} has offsets in an open transaction: wait until it ends"
    if is_active and any(one.offset < own[key][1] for key, one in arrived.items()):
        return f"group {group.name} still reads from the source: stop its consumers, or let them reach the end"
    return ""


def _refuse(problems: Sequence[str]) -> None:
    if found := list(filter(None, problems)):
        more = [f"and {len(found) - SHOWN_PROBLEMS} more"] if len(found) > SHOWN_PROBLEMS else []
        raise Conflict("; ".join(["nothing was promoted", *found[:SHOWN_PROBLEMS], *more]))
