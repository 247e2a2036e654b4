"""Decides whether topics are ready for promotion. The dry run, ``status`` and ``promote`` all ask it.

After a promotion, every group must read exactly what it would have read from the source.

- [C272] Each group that has not committed in a partition here has the source's offset there, or
  none if the source has none. No group has read further in the source than here.
- [C273] No group may still move its offsets in the source, as far as the source shows that.
- [C274] The limits that promotion puts in force remove nothing that the source still has, and no
  group has yet to begin on messages that compaction may have removed only here.
- [C1400] No replica needs a snapshot that only the source has, and no subscription or queue has
  unfinished messages there.
"""

import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import counted, first_few
from woodpecker.streaming.core.channels.topic_attributes import POLICY, RETENTION, policy_words
from woodpecker.streaming.core.channels.topic_policy import MIN_LAG, RETENTION_BYTES
from woodpecker.streaming.core.mirror.health import last_complete_ms
from woodpecker.tools.mirror.core import findings as kinds
from woodpecker.tools.mirror.core.facts import (
    Facts,
    GroupFacts,
    Key,
    Stage,
    TopicFacts,
    first_problem,
)
from woodpecker.tools.mirror.core.findings import Finding
from woodpecker.tools.mirror.core.rules import START_AGAIN, promotion_problem, slow_first_copy

# A running copier renews the time at which a topic was complete about once a minute.
STALE_MS = 120_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Judged(Finding):
    """A finding with the topics that it holds up, and whether the user has overridden it."""

    topics: tuple[str, ...]
    is_allowed: bool = False

    @property
    def text(self) -> str:
        """The problem and its remedy in one line."""
        return self.problem if self.kind == kinds.STOPPED else f"{self.problem}: {self.remedy}"


@dataclass(frozen=True, slots=True)
class Readiness:
    """The result of the check. Remarks prevent nothing."""

    findings: Sequence[Judged] = ()
    remarks: Sequence[str] = ()

    @property
    def blocking(self) -> list[Judged]:
        """The findings that are not overridden."""
        return [finding for finding in self.findings if not finding.is_allowed]


def check(facts: Facts, allowed: Collection[str] = ()) -> Readiness:
    """Find all that would break the rule of this module. ``allowed`` has the keys of overrides."""
    left = {name: _left_to_read(facts, group) for name, group in facts.groups.items()}
    found = [
        finding for topic in facts.topics.values() for finding in _of_topic(facts, topic, left)
    ]
    found += [finding for group in facts.groups.values() for finding in _of_group(facts, group)]
    found += [
        Judged(**asdict(finding), topics=_topics_of(facts, finding)) for finding in facts.of_acls
    ]
    return Readiness(
        [
            replace(finding, is_allowed=finding.key in allowed and finding.kind not in kinds.FINAL)
            for finding in found
        ],
        list(_remarks(facts)),
    )


def quiet_readers(facts: Facts) -> list[str]:
    """Return the groups that show no sign of use, but have messages left to read in the source.

    Only their next commit would reveal consumers that assign partitions themselves [C273].
    """
    return [
        name
        for name, group in facts.groups.items()
        if _left_in_source(facts, group) and not _still_read(facts, group)
    ]


def copy_lacks(facts: Facts, topic: TopicFacts) -> str:
    """Say what a mirror that is not stopped lacks and what to do about it, or return ""."""
    here, there = topic.partitions_here, topic.partitions_there
    counts = f"it has {counted(here, 'partition')} here and {there} in the source"
    if 0 < there < here:
        return f"{counts}: add the others to the source too, or {START_AGAIN}"
    if here != there:
        return f"{counts}: let `mirror run` catch up"
    if problem := first_problem(
        promotion_problem(partition.offsets) for partition in topic.partitions
    ):
        return problem
    before = facts.earlier.topics.get(topic.name) if facts.earlier else None
    if before and not before.error and _ends(before) != _ends(topic):
        return "it is still being written to in the source: stop its producers"
    # Promotion has copied the earlier settings, so the check of the limits would not hold.
    if before and facts.stage is Stage.FINAL and before.settings != topic.settings:
        return "its settings changed in the source during the check: try again"
    return ""


def late_commits(
    groups: Iterable[GroupFacts], ends: Mapping[Key, int], allowed: Collection[str]
) -> list[str]:
    """Describe the groups that have read on in the source since the promotion at these ends."""
    found = []
    for group in groups:
        there = {key: min(group.there[key], ends[key]) for key in sorted(group.there.keys() & ends)}
        late = {
            key: offset
            for key, offset in there.items()
            if key not in group.own and group.here.get(key) != offset
        }
        keys = (f"{kind}:{group.name}" for kind in (kinds.ACTIVE, kinds.PENDING, kinds.UNCOPIED))
        if late and not any(key in allowed for key in keys):
            found.append(
                f"group {group.name} has later offsets in the source, in {_partition_names(late)}: "
                f"stop its consumers, and {_reset_advice(group.name, late)}"
            )
    return found


# --- topics ---


def _of_topic(
    facts: Facts, topic: TopicFacts, left: Mapping[str, Mapping[Key, int]]
) -> Iterator[Judged]:
    name = topic.name

    def finding(kind: str, problem: str, remedy: str) -> Judged:
        return Judged(kind=kind, subject=name, problem=problem, remedy=remedy, topics=(name,))

    if reason := topic.stop_reason:
        yield finding(kinds.STOPPED, f"{name}: {reason}", "see `woodpecker docs mirror-running`")
        return
    if topic.error:
        problem = f"{name} cannot be checked, because {topic.error}"
        yield finding(kinds.UNAVAILABLE, problem, "try again later, or leave it out with --exclude")
        return
    if facts.stage is Stage.PLAN:
        is_first = not any(partition.offsets.copied for partition in topic.partitions)
        kept_ms = topic.settings.tombstones_kept_ms
        if is_first and (slow := slow_first_copy(name, kept_ms, topic.lag or 0)):
            yield finding(slow.kind, f"{name}: {slow.problem}", slow.remedy)
    elif not topic.is_mirror:
        remedy = "mirror it, or leave it out with --exclude"
        yield finding(kinds.MISSING, f"{name} exists only in the source", remedy)
    elif lacking := copy_lacks(facts, topic):
        problem, _, remedy = lacking.rpartition(": ")
        yield finding(
            kinds.BEHIND, f"{name}: {problem}", remedy + _copier_hint(topic, facts.now_ms)
        )
    if any(partition.kept_from > partition.offsets.start for partition in topic.partitions):
        problem = "it lacks old messages of the source, which were removed while it was promoted"
        yield finding(kinds.TRIMMED, f"{name}: {problem}", START_AGAIN)
    yield from (finding(*case) for case in _left_behind(topic))
    numbers, limits, raised = _over_limits(topic, facts.now_ms)
    if numbers:
        readers = _readers(left, {(name, at) for at in numbers})
        yield finding(
            kinds.RETENTION if readers else kinds.OLD_MESSAGES,
            f"{name}: once it is promoted, {limits} may remove messages that the source still has, "
            + (f"and {readers}" if readers else "which a consumer without a known group may need"),
            f"raise {raised} in the source, and lower it here once those messages are read",
        )
    if topic.settings.tombstones_kept_ms is not None:
        waiting = {group: left[group] for group in left if name not in facts.groups[group].moved_in}
        young_ms = facts.now_ms - int(topic.settings.values.get(MIN_LAG, 0))
        old = {
            (name, at)
            for at, partition in enumerate(topic.partitions)
            if partition.oldest_ms <= young_ms
        }
        if readers := _readers(waiting, old):
            yield finding(
                kinds.COMPACTION,
                f"{name}: compaction here may remove values and tombstones that the source still "
                f"has, and {readers}",
                _compaction_remedy(
                    [facts.groups[group] for group in waiting if not old.isdisjoint(waiting[group])]
                ),
            )


def _left_behind(topic: TopicFacts) -> Iterator[tuple[str, str, str]]:
    """Yield a kind, a problem and a remedy for the native readers that cannot continue here."""
    name, readers = topic.name, topic.readers
    shortened = {at for at, partition in enumerate(topic.partitions) if partition.offsets.start}
    stranded = [
        (replica or "(unreadable)") + ("" if at is None else f" of partition {at}")
        for replica, at in readers.saved_there
        if (replica, at) not in readers.saved_here
        and (shortened if at is None else at in shortened)
    ]
    if stranded:
        problem = (
            f"{name}: the source has removed its first messages, and the copy lacks the snapshots "
            f"of replica {first_few(stranded)}, which cannot start here without them"
        )
        restore = f"`woodpecker restore PLACE --channel {name}`"
        remedy = f"delete the copy, and move the channel with a backup of the source and {restore}"
        yield kinds.SNAPSHOTS, problem, remedy
    if readers.unfinished:
        problem = (
            f"{name}: the source has unfinished messages for "
            f"{counted(readers.unfinished, 'subscription')}, whose progress is not copied"
        )
        remedy = (
            f"see `woodpecker subscription list {name}` there, and let each one finish or delete "
            "it, or move the channel with a backup"
        )
        yield kinds.SUBSCRIPTIONS, problem, remedy
    if readers.has_broadcast_keys:
        problem = (
            f"{name}: the source remembers keys of broadcasts, which are not copied, so a repeat "
            "would be applied twice here"
        )
        remedy = "make sure that no program repeats one, or move the channel with a backup"
        yield kinds.BROADCASTS, problem, remedy


def _copier_hint(topic: TopicFacts, now_ms: int) -> str:
    complete_ms = last_complete_ms(partition.health for partition in topic.partitions)
    if now_ms - complete_ms <= STALE_MS:
        return ""
    age_s = (now_ms - complete_ms) // 1000
    when = f"was last complete {age_s:,} s ago" if complete_ms else "has not been complete yet"
    return f"; it {when}, so check that `mirror run` is running"


def _compaction_remedy(readers: Sequence[GroupFacts]) -> str:
    """A group that was used here may read this topic from either cluster, and keeps its copies."""
    staying = [group.name for group in readers if not group.has_moved]
    moved = [group.name for group in readers if group.has_moved]
    parts = (
        [f"let {first_few(staying)} reach the end in the source, or delete such a group there"]
        if staying
        else []
    )
    if moved:
        parts.append(
            f"let {first_few(moved)} commit in it here if the topic's consumers have moved, and "
            "otherwise reach the end in the source"
        )
    return "; ".join(parts)


def _over_limits(topic: TopicFacts, now_ms: int) -> tuple[set[int], str, str]:
    """Return the partitions that promotion may shorten, the settings that do it, and safe values.

    Kafka removes only whole segments, so it usually keeps more than its limits say [C274].
    """
    values, partitions = topic.settings.values, topic.partitions
    numbers, limits, raised = set[int](), [], []
    if policy_words(values.get(POLICY, "")) == {"compact"}:
        return numbers, "", ""
    sizes = [partition.size_bytes for partition in partitions]
    ages = [partition.oldest_ms and now_ms - partition.oldest_ms for partition in partitions]
    # The remedy of a trimmed copy is to copy it again, and the new limit must hold that too.
    whole = [partition.size_bytes + partition.removed_bytes for partition in partitions]
    for setting, amounts, needed in ((RETENTION_BYTES, sizes, whole), (RETENTION, ages, ages)):
        limit = int(values.get(setting, -1))
        if over := {at for at, amount in enumerate(amounts) if 0 <= limit < amount}:
            numbers |= over
            limits.append(f"{setting}={limit}")
            raised.append(f"{setting} well above {max(needed)}")
    return numbers, " and ".join(limits), " and ".join(raised)


def _left_to_read(facts: Facts, group: GroupFacts) -> dict[Key, int]:
    """Return how many offsets a group has yet to read in each partition of its topics."""
    kept = group.here if group.has_moved else {}
    positions = {**kept, **group.there, **{key: group.here[key] for key in group.own}}
    # Without an offset in a partition, it may begin at the start.
    keys = _keys_of(facts, {name for name, _ in positions})
    return {key: count for key in keys if (count := facts.unread(key, positions.get(key, 0)))}


def _readers(left: Mapping[str, Mapping[Key, int]], keys: Collection[Key]) -> str:
    """Name the groups that have messages left in these partitions, the slowest first."""
    totals = {name: sum(own.get(key, 0) for key in keys) for name, own in left.items() if own}
    slowest = sorted((name for name in totals if totals[name]), key=lambda name: -totals[name])
    return first_few([f"group {name} has {totals[name]:,} left to read" for name in slowest])


def _ends(topic: TopicFacts) -> list[int]:
    return [partition.offsets.end for partition in topic.partitions]


# --- groups ---


def _of_group(facts: Facts, group: GroupFacts) -> Iterator[Judged]:
    for kind, topics, problem, remedy in (*_obstacles(facts, group), *_differences(facts, group)):
        if names := sorted(facts.topics.keys() & topics):
            yield Judged(
                kind=kind,
                subject=group.name,
                problem=f"group {group.name} {problem}",
                remedy=remedy,
                topics=tuple(names),
            )


_Case = tuple[str, Iterable[str], str, str]
"""A kind, the topics in which it occurs, the problem and the remedy. Without topics it is void."""


def _obstacles(facts: Facts, group: GroupFacts) -> Iterator[_Case]:
    """Yield the reasons for which a group's final position in the source is not known [C273]."""
    if group.error and (group.has_copies or not group.is_denied):
        remedy = "let the source's user describe it" if group.is_denied else "try again"
        yield kinds.UNKNOWN, facts.topics, f"cannot be checked, because {group.error}", remedy
    yield (
        kinds.SHARE_GROUP,
        group.shared,
        f"is a share group, whose position in {first_few(group.shared & facts.topics.keys())} is not copied",
        "let it finish in the source and delete it there, and start its consumers here before the producers",
    )
    yield kinds.PENDING, group.pending, "has offsets in an open transaction", "wait until it ends"
    read = _still_read(facts, group)
    yield (
        kinds.ACTIVE,
        read,
        f"still reads {first_few(read)} from the source",
        "stop its consumers there, or let them commit the end of every partition",
    )


def _left_in_source(facts: Facts, group: GroupFacts) -> int:
    """Count what a group has yet to read in the partitions in which it has not committed here."""
    keys = set(_keys_of(facts, _names(group.there))) - group.own
    return sum(facts.unread(key, group.there.get(key, 0)) for key in keys)


def _still_read(facts: Facts, group: GroupFacts) -> set[str]:
    """Return the topics in which consumers in the source may get ahead of the copied offsets."""
    there, subscribed = facts.checked(group.there), group.subscribed
    if subscribed is None:
        known = {name for name, _ in there if group.has_members}
        subscribed = frozenset(name for name in known if name not in group.moved_in)
    # A running consumer has a position even where it has committed none.
    keys = [
        key
        for key in _keys_of(facts, subscribed)
        if key not in there or facts.unread(key, there[key])
    ]
    keys += [key for key in facts.changed(group) if facts.unread(key, there[key])]
    if facts.stage is Stage.FINAL and group.is_followed and not group.copy_error:
        keys += _stale(facts, group)
    return {name for name, _ in keys}


def _stale(facts: Facts, group: GroupFacts) -> dict[Key, int]:
    """Return the source's offsets that should be here, but are not."""
    return {
        key: offset
        for key, offset in facts.checked(group.there).items()
        if key not in group.own and group.here.get(key) != min(offset, _end_of(facts, key))
    }


def _differences(facts: Facts, group: GroupFacts) -> Iterator[_Case]:
    """Yield the ways in which a group would continue elsewhere than in the source [C272]."""
    there, here = facts.checked(group.there), facts.checked(group.here)
    ahead = {
        key: offset
        for key, offset in there.items()
        if key in group.own and facts.unread(key, offset) < facts.unread(key, here[key])
    }
    yield (
        kinds.DIVERGED,
        _names(ahead),
        f"has read further in the source than here, where it would repeat messages of {_partition_names(ahead)}",
        f"stop its consumers, and {_reset_advice(group.name, ahead)}",
    )
    beyond = [key for key in there if key not in group.own and there[key] > _end_of(facts, key)]
    yield (
        kinds.BEYOND_END,
        _names(beyond),
        f"has an offset beyond the end of {_partition_names(beyond)}, and would continue at the end here",
        "reset its offsets in the source",
    )
    stale = _stale(facts, group) if group.copy_error or not group.is_followed else {}
    reason = group.copy_error or "it is a share group here"
    yield (
        kinds.UNCOPIED,
        _names(stale),
        f"lacks the source's offsets in {_partition_names(stale)}, because {reason}",
        f"correct that, or {_reset_advice(group.name, stale)}",
    )
    # Copiers remove these offsets unless the group has moved [C271].
    deleted = [
        key
        for key in here
        if key not in there
        and key[0] not in group.moved_in
        and (group.has_moved or facts.stage is Stage.FINAL)
    ]
    yield (
        kinds.DELETED,
        _names(deleted),
        f"has copied offsets in {_partition_names(deleted)} that the source has deleted",
        "choose where it continues with `woodpecker group reset`",
    )


def _reset_advice(group: str, offsets: Mapping[Key, int]) -> str:
    """Say how to give a group these offsets here."""
    commands = [
        f"`woodpecker group reset {shlex.quote(group)} {name}:{number} {offset}`"
        for (name, number), offset in offsets.items()
    ]
    return f"run {first_few(commands, shown=5)}"


def _end_of(facts: Facts, key: Key) -> int:
    return facts.topics[key[0]].partitions[key[1]].offsets.end


def _keys_of(facts: Facts, topics: Iterable[str]) -> list[Key]:
    known = facts.topics.keys() & topics
    return [(name, at) for name in known for at in range(len(facts.topics[name].partitions))]


def _names(keys: Iterable[Key]) -> set[str]:
    return {name for name, _ in keys}


def _partition_names(keys: Iterable[Key]) -> str:
    """Name these partitions."""
    return first_few([f"{name}:{number}" for name, number in sorted(keys)])


# --- the rest ---


def _topics_of(facts: Facts, about_acls: Finding) -> tuple[str, ...]:
    is_of_topic = about_acls.kind in ("unusable", "frozen")
    return (about_acls.subject,) if is_of_topic else tuple(facts.topics)


def _remarks(facts: Facts) -> Iterator[str]:
    for group in facts.groups.values():
        if group.is_denied and not group.has_copies:
            yield f"group {group.name} is left out, because the source's user may not describe it"
        if facts.checked(group.there) and (others := facts.unmirrored_topics(group)):
            yield (
                f"group {group.name} also has offsets in topics that are not mirrored: mirror "
                f"{first_few(others)} before you move the consumers that read them"
            )
    if facts.stage is not Stage.PLAN and (quiet := quiet_readers(facts)):
        counts = (f"{name} ({_left_in_source(facts, facts.groups[name]):,})" for name in quiet)
        yield (
            "make sure that no consumer that assigns partitions itself still reads for a group with "
            f"messages left to read and no member in the source: {', '.join(counts)}"
        )
