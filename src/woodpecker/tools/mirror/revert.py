"""Goes back to the source: makes promoted topics mirrors again, and returns the groups that moved.

This is the only part of the mirror that writes to the source. Each step can be repeated, and
leaves a state from which a new check finds the remaining ones.
"""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.kafka.admin.cluster import error_name
from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.core.channels.topic_attributes import settings_of
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.source import MirrorSource, former_source_of, source_of
from woodpecker.streaming.requests import Channel
from woodpecker.tools.mirror.core.facts import Key
from woodpecker.tools.mirror.core.revert import (
    RETURN,
    STAY,
    GroupFacts,
    GroupStep,
    PartitionFacts,
    Plan,
    TopicFacts,
    plan_revert,
)
from woodpecker.tools.mirror.core.rules import Selection, identity_problem
from woodpecker.tools.mirror.core.settings import CopiedSettings, changes
from woodpecker.tools.mirror.link import AT_ONCE, Compared, Link
from woodpecker.tools.mirror.samples import find_difference
from woodpecker.tools.mirror.source import (
    DENIED,
    GroupDenied,
    Source,
    SourceGroup,
    SourcePartition,
    SourceTopic,
)
from woodpecker.tools.mirror.source_groups import (
    PENDING,
    find_group,
    stable_offsets,
    subscribed_topics,
)

HAS_MEMBERS = (Error.UNKNOWN_MEMBER_ID, Error.NON_EMPTY_GROUP, Error.GROUP_SUBSCRIBED_TO_TOPIC)


def known_source(topic: Channel) -> MirrorSource | None:
    """Return the source that a topic mirrors, or from which it was promoted."""
    return source_of(topic.attributes) or former_source_of(topic.attributes)


async def copied_topics(mirrors: Mirrors, selection: Selection) -> list[Channel]:
    """Return the selected topics that are mirrors or were promoted."""
    topics = [topic for topic in await mirrors.topics() if topic.name in selection]
    states = await mirrors.describe(topics)
    return [
        topic
        for topic, state in zip(topics, states, strict=True)
        if known_source(topic) or state.is_mirrored or state.promoted_at >= 0
    ]


class Revert:
    """Checks and then reverts some topics of one source.

    Args:
        here: Asks the Kafka port of this service, which has the groups.
    """

    def __init__(self, link: Link, here: Source, topics: Sequence[Channel]) -> None:
        self._link = link
        self._here = here
        self._topics = {topic.name: topic for topic in topics}
        # What the last check has found.
        self._to_revert: dict[str, MirrorSource] = {}
        self._partitions: dict[Key, Channel] = {}
        self._offsets: dict[str, dict[Key, Committed]] = {}
        self._remarks: list[str] = []

    async def check(
        self, allowed: Container[str], *, may_write: bool, kept: Collection[str] = ()
    ) -> Plan:
        """Return what would be done. This changes nothing in either cluster.

        Args:
            kept: The groups that keep the offsets that they have in the source.
        """

        async def attempt() -> Plan:
            self._to_revert, self._partitions, self._offsets, self._remarks = {}, {}, {}, []
            there = await self._link.source.topics()
            ours = await self._here.topics()
            topics = await in_pool(
                lambda topic: self._topic_facts(topic, there.get(topic.name), ours.get(topic.name)),
                list(self._topics.values()),
                AT_ONCE,
            )
            groups = await self._group_facts()
            plan = plan_revert(topics, groups, allowed, may_write=may_write, kept=kept)
            remarks = [*sorted(self._remarks), *plan.verdict.remarks]
            return replace(plan, verdict=replace(plan.verdict, remarks=remarks))

        return await self._link.patiently(attempt)

    async def carry_out(self, plan: Plan) -> None:
        """Carry out a plan that nothing blocks. One group's failure does not stop the others.

        Raises:
            Conflict: A producer or a consumer has become active since the check.
            InvalidRequest: A permission is missing.
        """
        assert not plan.verdict.blocking
        # Producers are locked out first, because their first write would end the way back.
        await in_pool(self._revert_topic, sorted(self._to_revert), AT_ONCE)
        errors: list[WoodpeckerError] = []
        written = {topic.topic for topic in plan.topics if topic.action == STAY}

        async def move(step: GroupStep) -> None:
            try:
                await self._move_group(step, written)
            except WoodpeckerError as error:
                errors.append(error)

        await in_pool(move, [group for group in plan.groups if group.action != STAY], AT_ONCE)
        if errors:
            raise errors[0]

    # --- checking ---

    async def _topic_facts(
        self, here: Channel, there: SourceTopic | None, ours: SourceTopic | None
    ) -> TopicFacts:
        link, known = self._link, known_source(here)
        facts = TopicFacts(name=here.name, count=here.partitions, is_verified=known is not None)
        if there is None:
            return replace(facts, other_topic="the source has no such topic, or hides it")
        if known is not None and identity_problem(known.topic_id, there.id):
            text = f"it was copied from topic {known.topic_id}, but the source has {there.id}"
            return replace(facts, other_topic=text)
        if not there.partitions:
            raise Unavailable(f"the source does not list the partitions of {there.name}")
        compared = await link.compare(await link.pairs(there, here))
        self._partitions |= {
            (here.name, comparison.there.number): comparison.here for comparison in compared
        }
        if ours is None or len(ours.partitions) < len(compared):
            raise Unavailable(
                f"{self._here.servers} does not list the partitions of {here.name}: "
                "check that its user may read the topic"
            )
        partitions = await in_pool(
            lambda comparison: self._partition_facts(
                comparison, ours.partitions[comparison.there.number]
            ),
            compared,
            AT_ONCE,
        )
        facts = replace(facts, partitions=partitions)
        settings = CopiedSettings(settings_of(here.attributes, here.retention_age_s))
        theirs = await link.source.settings(here.name)
        only_here = settings.tombstones_kept_ms is not None and theirs.tombstones_kept_ms is None
        facts = replace(facts, is_compacted_only_here=only_here)
        if source_of(here.attributes) and all(
            partition.is_mirrored for partition in facts.partitions
        ):
            return replace(facts, is_mirror=True)
        if facts.is_written or len(compared) < here.partitions:
            return facts
        source = MirrorSource(
            servers=link.source.servers, topic_id=there.id if known is None else known.topic_id
        )
        self._to_revert[here.name] = source
        try:
            await link.mirrors.revert(here, source, dry_run=True)
        except Conflict as error:
            facts = replace(facts, refusal=str(error))
        if changed := changes(settings.values, theirs.values):
            self._remarks.append(f"the mirror will overwrite {', '.join(changed)} of {here.name}")
        return facts

    async def _partition_facts(self, found: Compared, ours: SourcePartition) -> PartitionFacts:
        state, source = found.state, found.offsets
        # A partition that was added after the promotion has copied nothing.
        copied = state.end if state.is_mirrored else max(state.promoted_at, 0)
        shared = range(max(state.start, source.start), min(copied, source.stable))
        return PartitionFacts(
            start=state.start,
            end=state.end,
            is_mirrored=state.is_mirrored,
            source=replace(source, copied=copied),
            differs_at=await find_difference(
                (self._here, ours), (self._link.source, found.there), shared
            ),
        )

    async def _group_facts(self) -> list[GroupFacts]:
        there = {group.name: group for group in await self._link.source.groups()}

        async def facts_of(group: SourceGroup) -> GroupFacts | None:
            if group.is_share_group:
                self._remarks.append(f"the state of share group {group.name} is not returned")
                return None
            try:
                offsets = await self._committed_here(group)
                pending = await self._pending(self._here, group)
            except GroupDenied:
                self._remarks.append(f"group {group.name} stays, because this user may not see it")
                return None
            if not (offsets or pending):
                return None
            self._offsets[group.name] = offsets
            active = pending | await self._read_here(group)
            return await self._compare_group(group.name, there.get(group.name), active)

        return list(filter(None, await in_pool(facts_of, await self._here.groups(), AT_ONCE)))

    async def _read_here(self, group: SourceGroup) -> frozenset[str]:
        """Return those of the topics that a group's members may read. Services can share its id."""
        if not await self._here.has_members(group):
            return frozenset()
        subscribed = await subscribed_topics(self._here, group)
        if subscribed is None:
            return frozenset(name for name, _ in self._offsets[group.name])
        return subscribed.intersection(self._topics)

    async def _compare_group(
        self, name: str, there: SourceGroup | None, active: frozenset[str]
    ) -> GroupFacts | None:
        """Return None for a group that has not used these topics here."""
        source, offsets = self._link.source, self._offsets[name]
        state = await self._link.mirrors.group(name, [self._partitions[key] for key in offsets])
        own = {key for key in offsets if self._partitions[key].vcid in state.own}
        if not (own or active):
            return None
        committed, is_active_there = {}, False
        if there is not None:
            committed = await source.committed(there)
            is_active_there = await source.has_members(there) or bool(
                await self._pending(source, there)
            )
        return GroupFacts(
            name=name,
            # A copy returns only if the source's offset has expired while the group was here.
            here={
                key: offset.offset
                for key, offset in offsets.items()
                if key in own or key not in committed
            },
            there={key: offset.offset for key, offset in committed.items()},
            copies=frozenset(offsets.keys() - own - committed.keys()),
            active_here=active,
            is_active_there=is_active_there,
        )

    async def _committed_here(self, group: SourceGroup) -> dict[Key, Committed]:
        committed = await self._here.committed(group)
        return {key: offset for key, offset in committed.items() if key in self._partitions}

    async def _pending(self, cluster: Source, group: SourceGroup) -> frozenset[str]:
        found = await stable_offsets(cluster, group, self._partitions)
        return frozenset(name for (name, _), offset in found.items() if offset == PENDING)

    # --- changing ---

    async def _revert_topic(self, name: str) -> None:
        await self._link.mirrors.revert(self._topics[name], self._to_revert[name])

    async def _move_group(self, step: GroupStep, written: Container[str]) -> None:
        patiently, seen = self._link.patiently, self._offsets[step.group]
        offsets = {
            (offset.topic, offset.partition): seen[offset.topic, offset.partition]
            for offset in step.offsets
        }
        await patiently(partial(self._check_unchanged, step.group, offsets))
        if step.action == RETURN:
            wanted = {
                (offset.topic, offset.partition): offsets[offset.topic, offset.partition]
                if offset.wanted == offset.here
                else Committed(offset=offset.wanted, leader_epoch=-1, metadata="")
                for offset in step.offsets
            }
            await patiently(partial(_commit, self._link.source, step.group, wanted))
        # MirrorMaker 2 needs the offsets in a topic that was written to.
        if mirrored := [key for key in offsets if key[0] not in written]:
            await patiently(partial(_delete_offsets, self._here, step.group, mirrored))

    async def _check_unchanged(self, name: str, offsets: Mapping[Key, Committed]) -> None:
        """Notice a consumer that chooses its own partitions, and so is no member of its group."""
        now = await self._committed_here(await _find(self._here, name))
        # A running copier may remove a copy that the source no longer has.
        if any(now.get(key, offset) != offset for key, offset in offsets.items()):
            raise Conflict(
                f"group {name} still commits here: stop its consumers, and repeat the command"
            )


def _by_topic[T](items: Iterable[tuple[str, T]]) -> Iterable[tuple[str, list[T]]]:
    found = defaultdict[str, list[T]](list)
    for topic, item in items:
        found[topic].append(item)
    return found.items()


async def _find(cluster: Source, group: str) -> SourceGroup:
    await cluster.router.metadata([])
    return await find_group(cluster, group)


async def _commit(cluster: Source, group: str, offsets: Mapping[Key, Committed]) -> None:
    """Commit without leader epochs, for which a consumer of the source would wait in vain."""
    partitions = (
        (
            topic,
            groups_api.CommittedPartition(
                partition_index=number,
                committed_offset=offset.offset,
                committed_metadata=offset.metadata,
            ),
        )
        for (topic, number), offset in offsets.items()
    )
    topics = [
        groups_api.CommittedTopic(name=name, partitions=own) for name, own in _by_topic(partitions)
    ]
    request = groups_api.OffsetCommitRequest(group_id=group, topics=topics)
    answer = await cluster.router.ask((await _find(cluster, group)).coordinator, request)
    for partition in (partition for topic in answer.topics for partition in topic.partitions):
        _require(partition.error_code, f"commit the offsets of group {group} in {cluster.servers}")


async def _delete_offsets(cluster: Source, group: str, keys: Sequence[Key]) -> None:
    partitions = (
        (key[0], groups_api.OffsetDeletePartition(partition_index=key[1])) for key in keys
    )
    topics = [
        groups_api.OffsetDeleteTopic(name=name, partitions=own)
        for name, own in _by_topic(partitions)
    ]
    request = groups_api.OffsetDeleteRequest(group_id=group, topics=topics)
    answer = await cluster.router.ask((await _find(cluster, group)).coordinator, request)
    for part in (answer, *(partition for topic in answer.topics for partition in topic.partitions)):
        # An earlier attempt may have deleted the group with its last offset.
        if part.error_code != Error.GROUP_ID_NOT_FOUND:
            _require(part.error_code, f"delete the offsets of group {group} in {cluster.servers}")


def _require(code: int, action: str) -> None:
    if not code:
        return
    text = f"cannot {action}: {error_name(code)}"
    if code in HAS_MEMBERS:
        raise Conflict(f"{text}; stop its consumers, and repeat the command")
    if code in DENIED:
        raise InvalidRequest(
            f"{text}; get the permissions that `woodpecker docs mirror-undo` lists, and repeat the command"
        )
    raise Unavailable(f"{text}; repeat the command")
