"""Gathers the facts from which ``core/readiness.py`` decides. It changes nothing in either cluster."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool, together
from woodpecker.errors import Corrupt, InvalidRequest, Unavailable
from woodpecker.kafka.api.offsets import EARLIEST, LATEST
from woodpecker.streaming.client.replicas.descriptions import describe_replicas
from woodpecker.streaming.codec.kafka_records import read_head
from woodpecker.streaming.core.channels.topic_policy import RETENTION_BYTES
from woodpecker.streaming.core.mirror.source import former_source_of, source_of
from woodpecker.streaming.requests import Channel
from woodpecker.tools.mirror.acls import AclCopier, acl_findings
from woodpecker.tools.mirror.contents import has_diverged
from woodpecker.tools.mirror.core.batches import pick_committed
from woodpecker.tools.mirror.core.facts import (
    Facts,
    GroupFacts,
    Key,
    PartitionFacts,
    Stage,
    TopicFacts,
)
from woodpecker.tools.mirror.core.findings import GAPS, NO_ACLS, Finding
from woodpecker.tools.mirror.core.readiness import quiet_readers
from woodpecker.tools.mirror.core.rules import (
    HALF_REVERTED,
    OR_FORCE,
    Comparison,
    Selection,
    identity_problem,
)
from woodpecker.tools.mirror.link import AT_ONCE, Compared, Link, topic_problem
from woodpecker.tools.mirror.source import SourcePartition, SourceTopic, grouped, require
from woodpecker.tools.mirror.survey_groups import read_groups

# Clients commit every five seconds by default, so this sees one even if it is late.
WATCH_MS = 10_000
SAMPLE_BYTES = 256 << 10
# So few offsets at the end of a partition may all belong to markers and aborted messages.
NEAR_END = 16
# Together, these outlast the election of a leader.
PAUSES_MS = (200, 1_500, 6_000)


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """What a command checks.

    Attributes:
        mirrors: The names of the mirrored topics.
        selection: Which of the source's topics must have been mirrored.
        allowed: The keys of the findings that the user has overridden.
        allow_gaps: Whether gaps are allowed in all topics.
        watch_ms: How long to wait for a commit of a group that shows no other sign of use.
        reads_messages: Whether to compare each copy's last message with the source's, where topic
            ids and leader epochs leave a doubt. That takes a Fetch for each partition.
    """

    mirrors: Collection[str] = ()
    selection: Selection = field(default_factory=lambda: Selection(()))
    acls: AclCopier | None = None
    allowed: Collection[str] = ()
    allow_gaps: bool = False
    watch_ms: int = 0
    reads_messages: bool = False


@dataclass(slots=True)
class Located:
    """A topic on both sides. ``channels`` has the partitions that can be compared."""

    facts: TopicFacts
    there: SourceTopic | None
    here: Channel | None
    channels: Mapping[SourcePartition, Channel] = field(default_factory=dict)

    def fail(self, error: Exception) -> None:
        """Keep an error that concerns only this topic."""
        if isinstance(error, Unavailable):
            self.facts = replace(self.facts, error=str(error))
        else:
            self.facts = replace(self.facts, refusal=self.facts.refusal or str(error))


@dataclass(frozen=True, slots=True)
class Topics:
    """The topics in a scope, and what the source's other topics are here."""

    located: Sequence[Located]
    promoted: Sequence[SourceTopic]
    unmirrored: frozenset[str]

    @property
    def channels(self) -> dict[Key, Channel]:
        """The partitions that exist on both sides."""
        return {
            (partition.topic, partition.number): channel
            for topic in self.located
            for partition, channel in topic.channels.items()
        }


@dataclass(frozen=True, slots=True)
class Survey:
    """The facts, and the topics that they were read from."""

    facts: Facts
    topics: Topics


async def watched(link: Link, scope: Scope, stage: Stage) -> Survey:
    """Gather the facts, and do so again after a while if a group may still be committing."""
    first = await survey(link, scope, stage)
    if not (scope.watch_ms and quiet_readers(first.facts)):
        return first
    await link.runtime.sleep_ms(scope.watch_ms)
    return await survey(link, scope, stage, first.facts)


async def survey(link: Link, scope: Scope, stage: Stage, earlier: Facts | None = None) -> Survey:
    """Gather the facts. One topic's error stays in its facts.

    Raises:
        Unavailable, InvalidRequest: A cluster does not answer or refuses.
    """

    async def attempt() -> Survey:
        topics = await locate(link, scope)
        usable = [topic for topic in topics.located if topic.there and not topic.facts.refusal]
        counts = {topic.facts.name: topic.facts.partitions_there for topic in usable}
        # The groups come first, so that a running one cannot seem to be beyond the end.
        groups = await read_groups(link, counts, topics.channels)
        of_acls = await _acl_findings(scope.acls, list(counts), stage) if scope.acls else []
        await _compare_each(link, scope, topics.located, groups.values())
        await in_pool(lambda topic: _add_removed_bytes(link, topic), usable, AT_ONCE)
        await in_pool(lambda topic: _add_readers(link, topic), usable, AT_ONCE)
        if stage is Stage.PLAN:
            usable = [topic for topic in usable if not (topic.facts.error or topic.facts.refusal)]
            await in_pool(lambda topic: _look_ahead(link, topic), usable, AT_ONCE)
        facts = Facts(
            stage=stage,
            now_ms=link.runtime.now_us() // 1000,
            topics={topic.facts.name: topic.facts for topic in topics.located},
            groups=groups,
            unmirrored=topics.unmirrored,
            of_acls=of_acls,
            earlier=earlier,
        )
        return Survey(facts, topics)

    for pause_ms in PAUSES_MS:
        found = await link.patiently(attempt)
        if not any(topic.error and not topic.refusal for topic in found.facts.topics.values()):
            return found
        await link.runtime.sleep_ms(pause_ms)
    return await link.patiently(attempt)


async def locate(link: Link, scope: Scope) -> Topics:
    """Find the topics on both sides and read their settings, but no offsets."""
    there = await link.source.topics()
    here = {topic.name: topic for topic in await link.mirrors.topics()}
    ordinary = [
        here[name] for name in there if name in here and not source_of(here[name].attributes)
    ]
    states = zip(ordinary, await link.mirrors.describe(ordinary), strict=True)
    promoted = {channel.name for channel, state in states if state.promoted_at >= 0}
    mirrors = {name for name, channel in here.items() if source_of(channel.attributes)}
    unmirrored = frozenset(there.keys() - promoted - mirrors)
    names = (mirrors & set(scope.mirrors)) | {
        name for name in unmirrored if name in scope.selection
    }

    async def find(name: str) -> Located:
        topic, own = there.get(name), here.get(name)
        allows_gaps = scope.allow_gaps or f"{GAPS}:{name}" in scope.allowed
        refusal = topic_problem(own, topic, allow_gaps=allows_gaps) if own else ""
        # If an old release promoted it, only its partitions show that it was ever a mirror.
        if own and await link.is_half_reverted(own):
            refusal = HALF_REVERTED
        facts = TopicFacts(
            name=name,
            is_mirror=name in mirrors,
            partitions_here=own.partitions if own else 0,
            partitions_there=len(topic.partitions) if topic else 0,
            refusal=refusal,
            error=_leader_problem(topic) if topic else "",
            allows_gaps=allows_gaps,
        )
        found = Located(facts, topic, own)
        if topic and own and name in mirrors and _is_copy_of(own, topic):
            found.channels = await link.pairs(topic, own)
        if topic and not facts.refusal:
            try:
                found.facts = replace(facts, settings=await link.settings_for(topic))
                if own is None:
                    await link.check_mode(found.facts.settings)
            except (InvalidRequest, Unavailable) as error:
                found.fail(error)
        return found

    selected = [there[name] for name in sorted(promoted) if name in scope.selection]
    return Topics(await in_pool(find, sorted(names), AT_ONCE), selected, unmirrored)


def _leader_problem(topic: SourceTopic) -> str:
    if not topic.partitions:
        return "the source does not list its partitions"
    leaderless = (partition for partition in topic.partitions if partition.leader < 0)
    return next((f"{partition} has no leader in the source" for partition in leaderless), "")


def _is_copy_of(here: Channel, there: SourceTopic) -> bool:
    mirrored = source_of(here.attributes)
    return mirrored is not None and not identity_problem(mirrored.topic_id, there.id)


async def _acl_findings(acls: AclCopier, topics: Sequence[str], stage: Stage) -> list[Finding]:
    try:
        return await acl_findings(acls, topics, before_copy=stage is not Stage.FINAL)
    except InvalidRequest as error:
        remedy = "correct that, or leave out --acls"
        source = acls.link.source.servers
        return [Finding(kind=NO_ACLS, subject=source, problem=str(error), remedy=remedy)]


async def _compare_each(
    link: Link, scope: Scope, topics: Sequence[Located], groups: Collection[GroupFacts]
) -> None:
    """Compare all topics together, and separately if the error of one makes that fail."""
    topics = [topic for topic in topics if not topic.facts.error]
    try:
        await _compare(link, scope, topics, groups)
    except (InvalidRequest, Unavailable) as error:
        if len(topics) == 1:
            topics[0].fail(error)
        else:
            # If the whole source is gone, this fails once instead of once for each topic.
            await link.source.router.metadata([])
            await in_pool(
                lambda topic: _compare_each(link, scope, [topic], groups), topics, AT_ONCE
            )


async def _compare(
    link: Link, scope: Scope, topics: Sequence[Located], groups: Collection[GroupFacts]
) -> None:
    """Add the partitions that exist on both sides to the facts of their topics."""
    pairs = {
        partition: channel for topic in topics for partition, channel in topic.channels.items()
    }
    compared = {
        (result.there.topic, result.there.number): result for result in await link.compare(pairs)
    }
    near: dict[SourcePartition, int] = {}
    for group in groups:
        for key, offset in (*group.there.items(), *group.here.items()):
            if (
                comparison := compared.get(key)
            ) and comparison.offsets.start <= offset < comparison.offsets.end <= offset + NEAR_END:
                near[comparison.there] = min(offset, near.get(comparison.there, offset))
    tails: dict[SourcePartition, tuple[int, int]] = {}
    led = grouped(near, lambda partition: partition.leader).values()
    for own in await together(
        lambda own: _read_tails(link, {partition: near[partition] for partition in own}), list(led)
    ):
        tails.update(own)

    reverted = {
        located.facts.name
        for located in topics
        if located.here and former_source_of(located.here.attributes)
    }

    def facts_of(partition: SourcePartition) -> PartitionFacts:
        result = compared[partition.topic, partition.number]
        after_messages, read_to = tails.get(partition, (0, -1))
        return PartitionFacts(
            offsets=result.offsets,
            unread_below=after_messages if read_to == result.offsets.end else result.offsets.end,
            size_bytes=result.state.size_bytes,
            oldest_ms=result.state.oldest_ms,
            kept_from=result.state.start if partition.topic in reverted else 0,
            copied_ms=result.state.copied_ms,
            health=result.state.health,
        )

    for topic in topics:
        topic.facts = replace(
            topic.facts, partitions=[facts_of(partition) for partition in topic.channels]
        )
    if scope.reads_messages:
        await in_pool(lambda located: _compare_messages(link, located, compared), topics, AT_ONCE)


async def _compare_messages(link: Link, topic: Located, compared: Mapping[Key, Compared]) -> None:
    """Refuse a copy that seems complete, because the source was filled again to the same end."""
    mirrored = source_of(topic.here.attributes) if topic.here else None
    if not (mirrored and topic.there) or topic.facts.stop_reason or topic.facts.lag != 0:
        return
    has_ids = not (mirrored.topic_id.endswith("/") or topic.there.id.endswith("/"))
    for comparison in (compared[own.topic, own.number] for own in topic.channels):
        has_epochs = comparison.offsets.epoch_end[0] >= 0
        if not (has_ids and has_epochs) and await has_diverged(link, comparison):
            refusal = (
                f"partition {comparison.there.number}: the source has other messages than the "
                f"copy, so it was truncated or recreated: {OR_FORCE}"
            )
            topic.facts = replace(topic.facts, refusal=refusal)
            return


async def _read_tails(
    link: Link, offsets: Mapping[SourcePartition, int]
) -> dict[SourcePartition, tuple[int, int]]:
    """Read from these offsets, and return where the committed messages and the response end."""
    found = {}
    for partition, answer in (await link.source.fetch(offsets, 4 * SAMPLE_BYTES)).items():
        aborts = [
            (transaction.first_offset, transaction.producer_id)
            for transaction in answer.aborted_transactions or ()
        ]
        # The copier reports a batch that cannot be copied. Here it counts as unread.
        with suppress(InvalidRequest, Corrupt):
            picked = pick_committed(b"".join(answer.records), offsets[partition], aborts)
            last = read_head(picked.batches[-1]) if picked.batches else None
            found[partition] = (
                last.base_offset + last.span if last else offsets[partition],
                picked.end,
            )
    return found


async def _add_removed_bytes(link: Link, topic: Located) -> None:
    """Estimate how much larger a trimmed copy will be once it is copied again."""
    if topic.facts.error or int(topic.facts.settings.values.get(RETENTION_BYTES, -1)) < 0:
        return
    partitions = []
    for there, facts in zip(topic.channels, topic.facts.partitions, strict=False):
        start, removed = facts.offsets.start, 0
        if start < facts.kept_from <= facts.offsets.end:
            # Only a remedy depends on this, so a failure must not hold up the check.
            with suppress(InvalidRequest, Corrupt, Unavailable):
                removed = await _estimate(link, there, start, facts.kept_from, SAMPLE_BYTES)
        partitions.append(replace(facts, removed_bytes=removed))
    topic.facts = replace(topic.facts, partitions=partitions)


async def _add_readers(link: Link, topic: Located) -> None:
    """Add the replicas and subscriptions of a source that is a Woodpecker."""
    if topic.facts.error or topic.facts.refusal:
        return
    try:
        readers = await link.source.native_readers(topic.facts.name)
        if readers.saved_there and topic.here:
            saved = [
                (replica.name, replica.partition)
                for replica in await describe_replicas(link.mirrors.environment, topic.facts.name)
                if any(snapshot.damage is None for snapshot in replica.snapshots)
            ]
            readers = replace(readers, saved_here=saved)
    except (InvalidRequest, Unavailable) as error:
        topic.fail(error)
    else:
        topic.facts = replace(topic.facts, readers=readers)


async def _look_ahead(link: Link, topic: Located) -> None:
    """Add the partitions that exist only in the source, and estimate the size of their copies."""
    assert topic.there is not None
    known, found = topic.facts.partitions, dict[int, PartitionFacts]()
    is_limited = int(topic.facts.settings.values.get(RETENTION_BYTES, -1)) >= 0
    try:
        for led in grouped(
            topic.there.partitions[len(known) :], lambda partition: partition.leader
        ).values():
            starts = await link.source.offsets(led, EARLIEST)
            ends = await link.source.offsets(led, LATEST)
            for partition, start, end in zip(led, starts, ends, strict=True):
                offsets = Comparison(
                    start=start, stable=end, end=end, copied=0, is_added=bool(known)
                )
                size_bytes = await _estimate(
                    link, partition, start, end, SAMPLE_BYTES if is_limited else 1
                )
                found[partition.number] = PartitionFacts(
                    offsets=offsets, unread_below=end, size_bytes=size_bytes
                )
    except (InvalidRequest, Corrupt, Unavailable) as error:
        topic.fail(error)
    else:
        topic.facts = replace(
            topic.facts, partitions=[*known, *map(found.__getitem__, sorted(found))]
        )


async def _estimate(
    link: Link, partition: SourcePartition, start: int, end: int, max_bytes: int
) -> int:
    """Return a partition's size by its oldest batches. Raises: InvalidRequest, Corrupt: they cannot be copied."""
    if start == end:
        return 0
    for answer in (await link.source.fetch({partition: start}, max_bytes)).values():
        require(answer.error_code, f"return the messages of {partition.topic}")
        picked = pick_committed(b"".join(answer.records), start, ())
        return sum(map(len, picked.batches)) * (end - start) // max(1, picked.end - start)
    raise Unavailable(f"the source did not return the messages of {partition}")
