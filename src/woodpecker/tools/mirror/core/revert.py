"""Decides what going back to the source does to each topic and group, and what stands in its way.

Unless a finding is allowed, every group then reads from the source exactly what it would have read
here, and the topics are complete mirrors again.
"""

import shlex
from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import counted, first_few
from woodpecker.tools.mirror.core.facts import Key
from woodpecker.tools.mirror.core.findings import FINAL
from woodpecker.tools.mirror.core.readiness import Judged, Readiness
from woodpecker.tools.mirror.core.rules import START_AGAIN, Comparison, copy_problem

# What is done to a topic or a group. One that stays is left as it is.
REVERT, RETURN, DISCARD, STAY = "revert", "return", "discard", "stay"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionFacts:
    """A partition's offsets here, and its ``source``, whose ``copied`` is the end of the copy.

    Attributes:
        differs_at: A copied offset at which the source was found to have another message.
    """

    start: int
    end: int
    is_mirrored: bool
    source: Comparison
    differs_at: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicFacts:
    """A topic that is or was a mirror.

    Attributes:
        partitions: Those that the source has too. It is empty if the source has another topic.
        is_mirror: Whether its record and all its logs say so.
        is_verified: Whether the source's topic is known to be the one that was copied.
        other_topic: Why it is known not to be, or "".
        refusal: Why a log would refuse to make it a mirror, or "".
    """

    name: str
    count: int
    partitions: Sequence[PartitionFacts] = ()
    is_mirror: bool = False
    is_verified: bool = True
    is_compacted_only_here: bool = False
    other_topic: str = ""
    refusal: str = ""

    @property
    def is_written(self) -> bool:
        """Whether it is past the point of no return."""
        return any(partition.end > partition.source.copied for partition in self.partitions)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupFacts:
    """A group that has committed its own offsets here, and what it has in the source.

    Attributes:
        copies: Where its offset here is a copy of one that the source no longer has.
        active_here: The topics in which it may have consumers or an open transaction here.
    """

    name: str
    here: Mapping[Key, int]
    there: Mapping[Key, int] = field(default_factory=dict)
    copies: frozenset[Key] = frozenset()
    active_here: frozenset[str] = frozenset()
    is_active_there: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicStep:
    """What is done to a topic. Below ``ends``, its partitions have the source's messages."""

    topic: str
    action: str
    ends: Sequence[int]


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOffset:
    """A group's offset here, the one that it has in the source, and the one that it should have."""

    topic: str
    partition: int
    here: int
    source: int | None
    wanted: int


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupStep:
    """What is done to a group's offsets. Only ``RETURN`` writes to the source."""

    group: str
    action: str
    offsets: Sequence[GroupOffset]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The steps, which may be carried out only if no finding of the verdict is blocking."""

    topics: Sequence[TopicStep]
    groups: Sequence[GroupStep]
    verdict: Readiness


def offset_to_return(offset: int, *, source_start: int, copied: int) -> int:
    """Return the offset in the source from which a group skips nothing that is there [C288].

    A consumer that found itself below the start would reset, by default to the end.
    """
    return max(min(offset, copied), source_start)


def plan_revert(
    topics: Sequence[TopicFacts],
    groups: Sequence[GroupFacts],
    allowed: Container[str],
    *,
    may_write: bool,
    kept: Collection[str] = (),
) -> Plan:
    """Return what to do, given the keys of allowed findings and the groups of ``--keep-offsets``."""
    partitions = {
        (topic.name, at): own for topic in topics for at, own in enumerate(topic.partitions)
    }
    found = [finding for topic in topics for finding in _topic_findings(topic)]
    removed = {
        (topic.name, at): _removed_here(topic, own)
        for topic in topics
        for at, own in enumerate(topic.partitions)
    }
    group_steps, remarks = [], []
    for group in groups:
        is_kept = group.name in kept
        step, own = _plan_group(group, partitions, removed, may_write=may_write, is_kept=is_kept)
        group_steps.append(step)
        found += own
        if is_kept and step.action == DISCARD and (differing := _differing(step.offsets)):
            remarks.append(f"group {group.name} keeps the source's offsets, {_effect(differing)}")
    remarks += [
        f"--keep-offsets {name} matches no group that has moved in these topics"
        for name in sorted(set(kept) - {listed.name for listed in groups})
    ]
    found = [
        replace(finding, is_allowed=finding.key in allowed and finding.kind not in FINAL)
        for finding in found
    ]
    return Plan(
        topics=[
            TopicStep(
                topic=topic.name,
                action=STAY if topic.is_written else REVERT,
                ends=[own.source.copied for own in topic.partitions],
            )
            for topic in topics
        ],
        groups=group_steps,
        verdict=Readiness(found, remarks),
    )


# --- topics ---


def _topic_findings(topic: TopicFacts) -> Iterator[Judged]:
    def finding(kind: str, problem: str, remedy: str) -> Judged:
        name = topic.name
        return Judged(
            kind=kind, subject=name, problem=f"{name}: {problem}", remedy=remedy, topics=(name,)
        )

    no_way_back = "check the source's address, or leave the topic out with --exclude"
    if topic.other_topic:
        yield finding("other-topic", topic.other_topic, no_way_back)
        return
    if not topic.is_verified:
        text = "an earlier release promoted it, and kept no id of the source's topic"
        yield finding("unverified", text, "allow this if the source has not recreated the topic")
    # With a start of 0, only a truncation counts.
    if lost := [
        f"below offset {partition.source.copied} of partition {at}"
        for at, partition in enumerate(topic.partitions)
        if copy_problem(replace(partition.source, start=0))
    ]:
        text = f"the source has lost copied messages ({first_few(lost)})"
        yield finding("truncated", text, no_way_back)
    elif other := [
        f"at offset {partition.differs_at} of partition {at}"
        for at, partition in enumerate(topic.partitions)
        if partition.differs_at is not None
    ]:
        text = f"the source has other messages than the copy ({first_few(other)})"
        yield finding("truncated", f"{text}, so it was truncated or recreated", no_way_back)
    if len(topic.partitions) < topic.count:
        text = f"it has {counted(topic.count, 'partition')} here and {len(topic.partitions)} in the source"
        yield finding("partitions", text, "add the others to the source too")
    if topic.is_written:
        yield from (finding(*problem) for problem in _of_written(topic))
    elif not topic.is_mirror:
        yield from (finding(*problem) for problem in _of_promoted(topic))


def _of_written(topic: TopicFacts) -> Iterator[tuple[str, str, str]]:
    remedy = "see `woodpecker docs mirror-undo`; allowing this returns only the groups"
    if any(partition.is_mirrored for partition in topic.partitions):
        remedy = f"`mirror promote --force` makes all its partitions writable; then {remedy}"
    written = _where(topic, lambda partition: range(partition.source.copied, partition.end))
    yield "written", f"it was written to after its promotion ({written})", remedy
    if late := _where(
        topic, lambda partition: range(partition.source.copied, partition.source.end)
    ):
        yield (
            "late-writes",
            f"the source was written to as well ({late})",
            "allow this, and do not let MirrorMaker 2 move groups, which would skip those messages",
        )


def _of_promoted(topic: TopicFacts) -> Iterator[tuple[str, str, str]]:
    afterwards = f"allow this, and afterwards {START_AGAIN}"
    if topic.refusal:
        yield "transaction", topic.refusal, "stop its producer, and wait until it is aborted"
    if gaps := _where(
        topic, lambda partition: range(partition.source.copied, partition.source.start)
    ):
        text = f"the source has deleted messages that were never copied ({gaps})"
        yield "gaps", f"{text}, so the mirror would stop", afterwards
    if old := _where(
        topic, lambda partition: range(partition.start, min(partition.end, partition.source.start))
    ):
        text = f"the source has deleted messages that are still here ({old})"
        yield (
            "expired",
            f"{text}, and the mirror would delete them too",
            "allow this if nobody needs them",
        )
    if cut := _where(topic, lambda partition: range(partition.source.start, partition.start)):
        text = f"messages that the source still has were removed here ({cut})"
        yield "trimmed", f"{text}, and the mirror cannot get them back", afterwards
    if topic.is_compacted_only_here:
        yield "compacted", "it is compacted only here, so the mirror may lack messages", afterwards


def _removed_here(topic: TopicFacts, partition: PartitionFacts) -> range:
    """Return the offsets at which the source may have messages that are gone here."""
    source = partition.source
    return range(source.start, source.copied if topic.is_compacted_only_here else partition.start)


def _where(topic: TopicFacts, offsets_of: Callable[[PartitionFacts], range]) -> str:
    return first_few(
        [
            f"offsets {offsets[0]} to {offsets[-1]} of partition {at}"
            for at, partition in enumerate(topic.partitions)
            if (offsets := offsets_of(partition))
        ]
    )


# --- groups ---


def _plan_group(
    group: GroupFacts,
    partitions: Mapping[Key, PartitionFacts],
    removed: Mapping[Key, range],
    *,
    may_write: bool,
    is_kept: bool,
) -> tuple[GroupStep, list[Judged]]:
    """Return the step that applies if the group's findings are allowed, and those findings."""
    offsets, skipped, unread = [], [], []
    for key in sorted(group.here.keys() & partitions.keys()):
        here, there, partition = group.here[key], group.there.get(key), partitions[key]
        start, copied = partition.source.start, partition.source.copied
        wanted = offset_to_return(here, source_start=start, copied=copied)
        offsets.append(
            GroupOffset(topic=key[0], partition=key[1], here=here, source=there, wanted=wanted)
        )
        # Offsets do not show whether it read these messages before they were removed [C288].
        passed = range(max(there or 0, removed[key].start), min(wanted, removed[key].stop))
        if passed and key not in group.copies:
            skipped.append(_offsets_of(offsets[-1], passed))
        if lost := range(max(here, partition.start), min(start, copied)):
            unread.append(_offsets_of(offsets[-1], lost))
    action, found = _group_action(group, _differing(offsets), may_write=may_write, is_kept=is_kept)
    if skipped and action == RETURN:
        text = f"it would skip messages in the source that it may have missed, because they were removed or compacted here ({first_few(skipped)})"
        found.append(("group-skips", text, _keep_advice(group)))
    if unread and action != STAY:
        text = f"the source has deleted messages that it has yet to read ({first_few(unread)})"
        found.append(
            ("group-unread", text, "let it read them here first, or allow this to skip them")
        )
    return GroupStep(group=group.name, action=action, offsets=offsets), [
        Judged(
            kind=kind,
            subject=group.name,
            problem=f"group {group.name}: {problem}",
            remedy=remedy,
            topics=tuple(sorted({offset.topic for offset in offsets})),
        )
        for kind, problem, remedy in found
    ]


def _differing(offsets: Sequence[GroupOffset]) -> list[GroupOffset]:
    return [
        offset
        for offset in offsets
        if offset.source not in (offset.wanted, min(offset.here, offset.wanted))
    ]


def _keep_advice(group: GroupFacts) -> str:
    return f"add --keep-offsets {shlex.quote(group.name)} to keep the source's offsets"


def _group_action(
    group: GroupFacts, differing: Sequence[GroupOffset], *, may_write: bool, is_kept: bool
) -> tuple[str, list[tuple[str, str, str]]]:
    keep = "allow this to keep the source's offsets"
    if group.active_here:
        text = f"it has consumers or an open transaction here in {first_few(sorted(group.active_here))}"
        return STAY, [
            ("group-active-here", text, "stop them, or allow this to leave the group here")
        ]
    if is_kept:
        return DISCARD, []
    if differing and group.is_active_there:
        text = f"it has consumers or an open transaction in the source, {_effect(differing)}"
        return DISCARD, [("group-active", text, f"stop them, or {keep}")]
    if not may_write:
        text = f"its offsets would not reach the source, {_effect(differing)}"
        return DISCARD, [
            ("group-offsets", text, f"add --return-offsets, or {keep}")
        ] if differing else []
    if ahead := [offset for offset in differing if (offset.source or 0) > offset.wanted]:
        remedy = f"{_keep_advice(group)}, or allow this to move it back"
        return RETURN, [
            ("group-ahead", f"it is further ahead in the source, {_effect(ahead)}", remedy)
        ]
    return DISCARD if group.is_active_there else RETURN, []


def _effect(differing: Sequence[GroupOffset]) -> str:
    """Say what a group would do with the offsets that it has in the source."""
    effects: dict[str, list[str]] = {"repeat": [], "skip": [], "apply auto.offset.reset to": []}
    for offset in differing:
        if offset.source is None:
            effects["apply auto.offset.reset to"].append(f"{offset.topic}:{offset.partition}")
        elif offset.source < offset.wanted:
            effects["repeat"].append(_offsets_of(offset, range(offset.source, offset.wanted)))
        else:
            effects["skip"].append(_offsets_of(offset, range(offset.wanted, offset.source)))
    parts = [f"{verb} {first_few(texts)}" for verb, texts in effects.items() if texts]
    return f"where it would {', and '.join(parts)}"


def _offsets_of(offset: GroupOffset, offsets: range) -> str:
    return f"offsets {offsets[0]} to {offsets[-1]} of {offset.topic}:{offset.partition}"
