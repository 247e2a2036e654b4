"""The members of a classic group, indexed so that no request has to visit them all. Pure."""

from collections import Counter
from collections.abc import Iterable

from woodpecker.kafka.groups.values import LiveMember


class Roster:
    """Holds the members by id. Change them only through ``put`` and ``drop``.

    Attributes:
        holders: The ids of the static members, by instance.
        joining_count: How many members wait for the answer to a join.
    """

    def __init__(self, members: Iterable[LiveMember]) -> None:
        self.members: dict[str, LiveMember] = {}
        self.holders: dict[str, str] = {}
        self.joining_count = 0
        # Counts the members by the names of their protocols. Most groups have only one such list.
        self._preferences: dict[tuple[str, ...], int] = {}
        self._unheard: dict[tuple[str, str, str], set[str]] = {}
        for member in members:
            self.put(member)

    def put(self, member: LiveMember) -> None:
        """Add or replace a member."""
        before = self.members.get(member.id)
        self.members[member.id] = member
        self.joining_count += member.joining is not None
        if before is None:
            self._count(member, 1)
            if member.instance:
                self.holders[member.instance] = member.id
        else:
            self.joining_count -= before.joining is not None
            if before.protocols is not member.protocols:
                self._count(before, -1)
                self._count(member, 1)
            if before.is_unheard:
                self._forget_unheard(before)
        if member.is_unheard:
            self._unheard.setdefault(_origin(member), set()).add(member.id)

    def drop(self, key: str) -> None:
        """Remove a member."""
        member = self.members.pop(key)
        self.joining_count -= member.joining is not None
        self.holders.pop(member.instance, None)
        self._count(member, -1)
        self._forget_unheard(member)

    def holder(self, instance: str) -> LiveMember | None:
        """Return the static member of this name."""
        return self.members[self.holders[instance]] if instance in self.holders else None

    def unheard_like(self, new: LiveMember) -> list[LiveMember]:
        """Return the unheard members that have the client id, host and instance of ``new``."""
        return [self.members[key] for key in self._unheard.get(_origin(new), ())]

    def skip_unheard_like(self, new: LiveMember) -> None:
        """Leave those members out of ``unheard_like`` until they change again."""
        self._unheard.pop(_origin(new), None)

    def common_protocols(self, without: LiveMember | None = None) -> set[str]:
        """Return the protocols that all members support, ignoring those with unknown protocols."""
        own = None if without is None else _names(without)
        lists = [
            protocols
            for protocols, count in self._preferences.items()
            if protocols and count > (protocols == own)
        ]
        return set(lists[0]).intersection(*lists) if lists else set()

    def chosen_protocol(self) -> str:
        """Return the protocol that most members prefer, among those that all support."""
        common, votes = self.common_protocols(), Counter[str]()
        for names, count in self._preferences.items():
            if liked := next((name for name in names if name in common), ""):
                votes[liked] += count
        return max(votes, key=lambda name: (votes[name], name), default="")

    def keeps(self, protocol: str) -> bool:
        """Return whether the group stays with a protocol. A vote needs all members' preferences."""
        if () in self._preferences:
            return protocol in self.common_protocols()
        return protocol == self.chosen_protocol()

    def _count(self, member: LiveMember, change: int) -> None:
        names = _names(member)
        if count := self._preferences.pop(names, 0) + change:
            self._preferences[names] = count

    def _forget_unheard(self, member: LiveMember) -> None:
        alike = self._unheard.get(_origin(member), set())
        alike.discard(member.id)
        if not alike:
            self.skip_unheard_like(member)


def _names(member: LiveMember) -> tuple[str, ...]:
    return tuple([name for name, _ in member.protocols])


def _origin(member: LiveMember) -> tuple[str, str, str]:
    return member.client, member.host, member.instance
