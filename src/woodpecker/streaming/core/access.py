"""Who may do what with channels: one decision, for every way into the service. Pure.

1. Until the first user is made, everybody may do everything, as far as the cluster's secret lets them in. Removing
   the last user does not open it again.
2. Whoever knows a secret of the cluster is a **member** and may do everything. One secret is made with the
   service and lies in its store, so that its processes know one another; people may add others.
3. A **user** may do what a grant says: ``read``, ``write`` or ``manage`` channels whose names fit it, or
   ``operate`` the service: its members, assignments and own logs. No right contains another.
4. Whoever has any right on a name may know that it exists. For all others it does not.
5. Everybody else may do nothing.
6. A group of Kafka's consumers belongs to those who may read channels of its name, if a grant names such; else to all users:
   programs have groups of any name, from before there were grants.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from woodpecker.core.scram import StoredKey

MOST_USERS = 1_000
MOST_GRANTS = 100  # of a user
MOST_SECRETS = 2  # that the cluster made itself
MOST_KEYS = 2  # of a user: an old one goes on while programs get the new one

# The SCRAM user whose password is a secret of the cluster. No real user's name begins with "_".
# "_cluster:ann" has the permissions of user ann, which is how the console asks for its visitors.
CLUSTER_USER = "_cluster"


class Right(StrEnum):
    """What can be granted."""

    READ = "read"
    WRITE = "write"
    MANAGE = "manage"
    OPERATE = "operate"


class Verdict(StrEnum):
    """What one is told."""

    YES = "yes"
    NO = "no"
    UNSEEN = "unseen"  # there is no such thing, as far as he may know


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Grant:
    """``names``: of channels; with ``*`` at its end all that begin so. Of ``operate`` always ``*``."""

    right: Right
    names: str = "*"

    def fits(self, name: str) -> bool:
        """Whether it is about ``name``, if every name of the form ``TOPIC:NUMBER`` is taken for a partition."""
        return self.covers(name, possible_topic(name))

    def covers(self, name: str, topic: str = "") -> bool:
        """Whether it is about the channel ``name``. ``topic``: the channel whose partition that is, if any."""
        if self.names.endswith("*"):
            return name.startswith(self.names[:-1])
        return self.names in (name, topic)


def possible_topic(name: str) -> str:
    """The channel of which ``name`` may be a partition; "": none.

    Only its record tells whether it is one: ``db:5432`` may as well be a channel of its own.
    """
    topic, _, number = name.rpartition(":")
    return topic if number.isdecimal() else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Key:
    """What is stored of one key of a user. ``number``: for people; it is never used again."""

    number: int
    created_us: int
    sha256: StoredKey
    sha512: StoredKey


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """A person or a program. ``certificate``: the common name in a client certificate by which he is known."""

    name: str
    salt: bytes = b""
    keys: tuple[Key, ...] = ()
    next_key: int = 1
    certificate: str = ""
    grants: tuple[Grant, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """Limits of all channels together whose names fit; 0: none.

    Attributes:
        bytes_s: written in a second.
        channels: how many there may be.
        consumers: open at once.
        bytes_kept: of messages that are still there.
    """

    bytes_s: int = 0
    channels: int = 0
    consumers: int = 0
    bytes_kept: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """Everything that decides; one record in the store.

    Attributes:
        quotas: by pattern of names.
        secrets: of the cluster, made by itself, the newest first: all of them count.
        demands_secret: clients that are no users must know one; since the first user was made, or a person wished so.
    """

    users: Mapping[str, User] = field(default_factory=dict)
    quotas: Mapping[str, Quota] = field(default_factory=dict)
    secrets: tuple[str, ...] = field(default=(), repr=False)
    demands_secret: bool = False

    @property
    def is_open(self) -> bool:
        """Whether one who shows nothing is let in, where no secret was configured."""
        return not self.users and not self.demands_secret


@dataclass(frozen=True, slots=True, kw_only=True)
class Who:
    """One who asks; ``user`` "": nobody that we know."""

    user: str = ""
    is_member: bool = False

    def __str__(self) -> str:
        return "a member" if self.is_member else f"user {self.user}" if self.user else "a stranger"


ANYBODY = Who()
MEMBER = Who(is_member=True)


def may(rules: Rules, who: Who, right: Right, name: str = "", topic: str = "") -> Verdict:
    """Whether ``who`` has ``right``, on the channel ``name`` unless it is ``operate``. ``topic``: see ``covers``."""
    if who.is_member or rules.is_open:
        return Verdict.YES
    grants = grants_of(rules, who)
    if right is Right.OPERATE:
        has = any(grant.right is Right.OPERATE for grant in grants)
        return Verdict.YES if has else Verdict.NO
    fitting = [g.right for g in grants if g.right is not Right.OPERATE and g.covers(name, topic)]
    if right in fitting:
        return Verdict.YES
    return Verdict.NO if fitting else Verdict.UNSEEN


def sees(rules: Rules, who: Who, name: str) -> bool:
    """Whether ``who`` may know of the channel ``name``."""
    return may(rules, who, Right.READ, name) is not Verdict.UNSEEN


def depends_on_topic(rules: Rules, who: Who, name: str) -> bool:
    """Whether it matters for ``who`` if ``name`` is a partition: a grant names exactly its possible topic."""
    topic = possible_topic(name)
    return bool(topic) and any(grant.names == topic for grant in grants_of(rules, who))


def may_use_group(rules: Rules, who: Who, group: str) -> bool:
    """Whether ``who`` may join, see and change a group of Kafka's consumers. ``*`` claims no names for itself."""
    if who.is_member or rules.is_open:
        return True
    if any(g.right is Right.READ and g.fits(group) for g in grants_of(rules, who)):
        return True
    is_claimed = any(
        grant.right is Right.READ and grant.names != "*" and grant.fits(group)
        for user in rules.users.values()
        for grant in user.grants
    )
    return who.user in rules.users and not is_claimed


def is_known(rules: Rules, who: Who) -> bool:
    """Whether ``who`` is anybody here at all."""
    return who.is_member or rules.is_open or who.user in rules.users


def grants_of(rules: Rules, who: Who) -> Sequence[Grant]:
    """Of a user; none of one who was removed."""
    user = rules.users.get(who.user)
    return () if user is None else user.grants


def patterns_seen(rules: Rules, who: Who) -> Iterator[str]:
    """Patterns that together fit all names that a user may know of, sorted, none within another."""
    found = {grant.names for grant in grants_of(rules, who) if grant.right is not Right.OPERATE}
    last = ""
    for names in sorted(
        found, key=lambda names: (names.removesuffix("*"), not names.endswith("*"))
    ):
        if not last or not Grant(right=Right.READ, names=last).fits(names.removesuffix("*")):
            last = names
            yield names


def quotas_of(rules: Rules, name: str) -> Iterator[tuple[str, Quota]]:
    """Those that count for a channel."""
    for names, quota in rules.quotas.items():
        if Grant(right=Right.WRITE, names=names).fits(name):
            yield names, quota


def known_by_certificate(rules: Rules, common_name: str) -> Who:
    """Whoever shows that certificate."""
    for user in rules.users.values():
        if common_name and user.certificate == common_name:
            return Who(user=user.name)
    return ANYBODY
