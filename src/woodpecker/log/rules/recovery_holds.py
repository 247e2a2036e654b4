"""What a repair leaves on hold, because it cannot know whether resuming it would be safe.

[C581] A repair pauses the retention of every log that has one, before it changes that log. Neither
the notes nor the data show lost cursors, or options that were changed without a note. The pause is
a cursor, which all versions respect.

[C582] A log that may have used journals stays closed until they have answered, or the operator has
given them up. That no journal is registered does not mean that none exists.

[C630] Older versions did not note their journals, and a journal does not know the others. So unless
the bucket's list is known to be complete, only the operator can say how many must answer.
"""

from collections.abc import Collection

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.manifest import Member
from woodpecker.log.rules.membership import NodeRecord, NodeState

CURSOR = "woodpecker.repair"
# An acknowledged block is on at least two journals, so one that is missing hides nothing.
HARMLESS = 1
UNCOUNTED = "journals that an older version did not note"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryHold:
    """One hold, as ``repair``, ``status`` and the console show it.

    Attributes:
        kind: ``journals``, ``retention`` or ``logins``.
        log: the log that it concerns, or "" for the whole store.
        text: whole sentences that say what is on hold, and why.
        command: the command that lifts it.
    """

    kind: str
    log: str = ""
    text: str
    command: str


def is_retired(record: NodeRecord) -> bool:
    """Whether a journal has handed over its entries, or the operator has given it up."""
    return record.state in (NodeState.DRAINED, NodeState.FORGOTTEN)


def expected_journals(
    noted: Collection[Member], records: Collection[NodeRecord]
) -> tuple[Member, ...]:
    """Return the journals that are registered, and those that only the bucket remembers."""
    known = {
        record.node: Member(node=record.node, incarnation=record.incarnation) for record in records
    }
    return (*known.values(), *(member for member in noted if member.node not in known))


def missing_journals(
    expected: Collection[Member],
    records: Collection[NodeRecord],
    silent: Collection[str],
    *,
    replicas: int,
    are_all_noted: bool,
    count: int | None = None,
) -> str:
    """Name the journals that may hide acknowledged entries, or return "" if none can [C582].

    Args:
        expected: the journals that were known when the loss of the metadata was found.
        records, silent: those that are registered now, and the names of those that do not respond.
        replicas: how many journals the log has needed.
        count: how many journals the store had, if the operator has said so [C630].
    """
    by_node, names = (
        {record.node: record for record in records},
        {member.node for member in expected},
    )
    back = {
        member.node
        for member in expected
        if (now := by_node.get(member.node))
        and (now.speaks_for(member.incarnation) or is_retired(now))
    }
    if len(missing := (names - back) | set(silent)) > HARMLESS:
        return f"the journals of {', '.join(sorted(missing))}"
    if count is None and not are_all_noted:
        return UNCOUNTED
    # A journal in its first run has a new disk.
    witnesses = (back | {record.node for record in records if record.boot > 1}) - set(silent)
    active = len(witnesses - {record.node for record in records if is_retired(record)})
    if count is not None and active < count - HARMLESS:
        return f"{count - active} of the {count} journals"
    if len(names) > HARMLESS + 1:
        return ""
    return "journals that have not registered" if len(witnesses) < replicas - HARMLESS else ""
