"""What a check of the mirror can find, and how a user overrides a single finding."""

from collections.abc import Iterable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest

# The copy itself is incomplete. Only `promote --force` passes over these.
STOPPED, MISSING, BEHIND, NO_ACLS = "stopped", "missing", "behind", "no-acls"
UNAVAILABLE = "unavailable"
# A revert stops at these, because offsets may mean other messages there, or a log would refuse.
NO_WAY_BACK = ("other-topic", "truncated", "partitions", "transaction")
FINAL = (STOPPED, MISSING, BEHIND, NO_ACLS, UNAVAILABLE, *NO_WAY_BACK)
# These name a topic.
RETENTION, OLD_MESSAGES, COMPACTION = "retention", "old-messages", "compaction"
GAPS, SLOW_COPY, TRIMMED = "gaps", "slow-copy", "trimmed"
SNAPSHOTS, SUBSCRIPTIONS, BROADCASTS = "snapshots", "subscriptions", "broadcasts"
# These name a group.
ACTIVE, PENDING, DIVERGED = "group-active", "group-pending", "group-diverged"
UNCOPIED, DELETED, BEYOND_END = "group-uncopied", "group-deleted", "group-beyond-end"
UNKNOWN, SHARE_GROUP = "group-unknown", "share-group"
OF_ACLS = ("no-user", "missing-acl", "denied-here", "unusable", "frozen")

OF_PROMOTION = (
    *(RETENTION, OLD_MESSAGES, COMPACTION, TRIMMED, SNAPSHOTS, SUBSCRIPTIONS, BROADCASTS),
    *(ACTIVE, PENDING, DIVERGED, UNCOPIED, DELETED, BEYOND_END, UNKNOWN, SHARE_GROUP),
    *OF_ACLS,
)
OF_REVERT = (
    *("unverified", "written", "late-writes", GAPS, "expired", TRIMMED, "compacted"),
    *("group-active-here", ACTIVE, "group-offsets", "group-ahead", "group-unread"),
    "group-skips",
)
OF_DRY_RUN = (GAPS, SLOW_COPY, *OF_PROMOTION)
# A dry run only warns of these, because they are estimates or end when the applications stop.
WARNINGS = (SLOW_COPY, COMPACTION, SUBSCRIPTIONS, ACTIVE, PENDING)


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Finding:
    """One way in which a topic, a group or a user would fare differently here than in the source.

    Attributes:
        kind: A short name that scripts can rely on, such as ``gaps``.
        subject: The name of the topic, group or user.
        problem: What would go wrong.
        remedy: What the operator can do about it.
    """

    kind: str
    subject: str
    problem: str
    remedy: str

    @property
    def key(self) -> str:
        """The value of ``--allow`` that overrides this finding."""
        return f"{self.kind}:{self.subject}"


def allowed_keys(given: Iterable[str], kinds: tuple[str, ...]) -> frozenset[str]:
    """Check the values of ``--allow`` against the kinds of a command. Raises: InvalidRequest."""
    keys = frozenset(given)
    for key in sorted(keys):
        kind, _, subject = key.partition(":")
        if kind in kinds:
            problem = "" if subject else f"add the name that the finding has, as in {kind}:NAME"
        elif kind in FINAL:
            problem = f"a finding of the kind {kind} cannot be overridden, so follow its remedy"
        elif kind in OF_DRY_RUN:
            command = "`mirror run`" if kind == GAPS else "`mirror run --dry-run`"
            others = ", `mirror status` or `mirror promote`" if kind in OF_PROMOTION else ""
            problem = (
                f"this command has no finding of the kind {kind}: give it to {command}{others}"
            )
        else:
            problem = (
                f"the kind {kind!r} is not known: give KIND:NAME with one of {', '.join(kinds)}"
            )
        if problem:
            raise InvalidRequest(f"--allow {key}: {problem}")
    return keys
