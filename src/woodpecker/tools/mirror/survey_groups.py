"""Gathers the facts about consumer groups for ``survey.py``."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.requests import Channel
from woodpecker.tools.mirror.core.facts import GroupFacts, Key
from woodpecker.tools.mirror.groups import copied_keys
from woodpecker.tools.mirror.link import AT_ONCE, Link
from woodpecker.tools.mirror.source import GroupDenied, SourceGroup
from woodpecker.tools.mirror.source_groups import (
    PENDING,
    find_group,
    shared_topics,
    stable_offsets,
    subscribed_topics,
)

TRIES = 8


async def read_groups(
    link: Link, counts: Mapping[str, int], channels: Mapping[Key, Channel]
) -> dict[str, GroupFacts]:
    """Return the groups by name. One group's error stays in its facts.

    Args:
        counts: The number of partitions that each checked topic has in the source.
        channels: The partitions that exist here.
    """
    listed = {group.name: group for group in await link.source.groups()}
    copies = await copied_keys(link, channels)

    async def read(name: str) -> GroupFacts:
        copied, is_first = copies.get(name, set()), True

        async def attempt() -> GroupFacts:
            nonlocal is_first
            group = listed.get(name) or await find_group(link.source, name)
            if not is_first:
                group = replace(
                    group, coordinator=(await find_group(link.source, name)).coordinator
                )
            is_first = False
            return await _with_ours(link, await _in_source(link, group, counts), channels, copied)

        try:
            facts = await with_retries(link.runtime, attempt, Unavailable, tries=TRIES)
        except (InvalidRequest, Unavailable) as error:
            facts = GroupFacts(
                name=name, error=str(error), is_denied=isinstance(error, GroupDenied)
            )
        return replace(facts, has_copies=bool(copied))

    groups = await in_pool(read, sorted({*listed, *copies}), AT_ONCE)
    return {group.name: group for group in groups}


async def _in_source(link: Link, group: SourceGroup, counts: Mapping[str, int]) -> GroupFacts:
    source = link.source
    if group.is_share_group:
        return GroupFacts(name=group.name, shared=await shared_topics(source, group))
    # In this order, a consumer that commits and leaves is seen either as a member or by its commit.
    has_members = await source.has_members(group)
    subscribed = await subscribed_topics(source, group) if has_members else None
    there = {key: committed.offset for key, committed in (await source.committed(group)).items()}
    # A group without any offset may be about to get its first ones, in any topic.
    topics = {*(name for name, _ in there), *(subscribed or ())} or counts.keys()
    keys = [(name, at) for name in sorted(counts.keys() & topics) for at in range(counts[name])]
    stable = await stable_offsets(source, group, keys)
    return GroupFacts(
        name=group.name,
        there=there | {key: offset for key, offset in stable.items() if offset >= 0},
        has_members=has_members,
        subscribed=subscribed,
        pending=frozenset(name for (name, _), offset in stable.items() if offset == PENDING),
    )


async def _with_ours(
    link: Link, facts: GroupFacts, channels: Mapping[Key, Channel], copied: Collection[Key]
) -> GroupFacts:
    topics = {name for name, _ in (*facts.there, *copied)}
    asked = {key: channel for key, channel in channels.items() if key[0] in topics}
    if not asked:
        return facts
    ours = await link.mirrors.group(facts.name, list(asked.values()))
    return replace(
        facts,
        here={
            key: ours.offsets[channel.vcid]
            for key, channel in asked.items()
            if channel.vcid in ours.offsets
        },
        own=frozenset(key for key, channel in asked.items() if channel.vcid in ours.own),
        has_moved=ours.has_moved,
        is_followed=ours.is_followed,
    )
