"""Applies a change of topics that one group member has found to all members at once [C654]. Pure.

Each member's topics depend on its user's permissions, which only its own heartbeat can check. So
the others are *expected* to find the same, and the target assignment reserves their shares.
"""

from collections.abc import Callable, Iterable, Mapping

from woodpecker.streaming.core.groups.members import GroupMember, MatchedTopic

Topics = tuple[MatchedTopic, ...]
TopicChanges = dict[str, MatchedTopic | None]  # by name; None means that the topic is gone
Matches = Callable[[str, str], bool]  # whether a pattern matches the name of a topic


def changes_in(found: Topics, stored: Topics, expected: Topics) -> TopicChanges:
    """Return what a member with an unchanged subscription has found that concerns the others."""
    now, before, assumed = map(_by_name, (found, stored, expected))
    # If it lacks a topic that it never had, that only shows what its own user may read.
    return {name: now.get(name) for name in {**before, **now} if now.get(name) != assumed.get(name)}


def expected_after(
    changes: TopicChanges,
    members: Iterable[GroupMember],
    expected: Mapping[str, Topics],
    matches: Matches,
) -> dict[str, Topics]:
    """Return the topics that members are expected to find, where those are not their own yet."""
    results: dict[tuple[tuple[str, ...], str, Topics], Topics] = {}
    after = {}
    for member in members:
        key = member.names, member.pattern, expected.get(member.id, member.topics)
        if (topics := results.get(key)) is None:
            topics = results[key] = _changed(*key, changes, matches)
        if topics != member.topics:
            after[member.id] = topics
    return after


def _changed(
    names: tuple[str, ...], pattern: str, topics: Topics, changes: TopicChanges, matches: Matches
) -> Topics:
    found, named = _by_name(topics), set(names)
    for name, topic in changes.items():
        if topic is None:
            found.pop(name, None)
        elif name in found or name in named or (pattern and matches(pattern, name)):
            # Vcids and partitions only grow, so the result of an older lookup loses.
            found[name] = max(topic, found.get(name, topic))
    return tuple(sorted(found.values()))


def _by_name(topics: Topics) -> dict[str, MatchedTopic]:
    return {topic[0]: topic for topic in topics}
