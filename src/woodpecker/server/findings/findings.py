"""The one list of findings about a cluster, for ``status``, ``doctor`` and the console. Pure."""

from collections.abc import Collection, Iterator, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.durability import writable_journals
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeRecord as JournalRecord
from woodpecker.log.rules.recovery_holds import RecoveryHold
from woodpecker.server.findings.attention import NOTICE, PROBLEM, by_level, mode_needs, needs_of
from woodpecker.server.findings.health_notices import silent_journals
from woodpecker.server.findings.need import Need
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.unmatched import unmatched
from woodpecker.streaming.core.cluster.mixture import Part
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.requests import ClusterState, NodeInfo

MOST_RULES = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """What ``survey.py`` has found. The defaults mean that nothing is known."""

    members: Sequence[NodeRecord] = ()
    stop_reason: str = ""
    open_ports: Sequence[Need] = ()
    rules: Rules | None = None
    token_prefixes: set[str] | None = None
    holds: Sequence[RecoveryHold] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Observed:
    """All that the findings depend on. No field has a default, so that no caller can forget one.

    Attributes:
        state: None if no coordinator answers.
        answering: the names of the journals that are known to run.
        of_channels: the findings about mirrors and replicas.
        gaps: notices of what this observer could not see.
        backup_ms: when the last good backup began, 0 if none is left, or None if none is recorded.
    """

    now_ms: int
    state: ClusterState | None
    journals: Sequence[JournalRecord]
    answering: frozenset[str]
    parts: Sequence[Part]
    of_channels: Sequence[Need]
    survey: Survey
    gaps: Sequence[Need]
    backup_ms: int | None


def findings_of(seen: Observed, *, may_see_rules: bool) -> list[Need]:
    """Return all that needs attention, with problems before notices."""
    survey = seen.survey
    unreachable = [journal for journal in seen.journals if journal.node not in seen.answering]
    found = [] if seen.state is None else needs_of(seen.state, seen.journals, seen.parts)
    found += [] if seen.state is None else short_of_memory(seen.state.nodes)
    found += silent_journals(unreachable, seen.now_ms, PROBLEM)
    if survey.stop_reason:
        found.append(Need(level=PROBLEM, text=survey.stop_reason, command="woodpecker repair"))
    found += [Need(level=PROBLEM, text=hold.text, command=hold.command) for hold in survey.holds]
    found += [*seen.gaps, *seen.of_channels, *survey.open_ports]
    if seen.backup_ms == 0:
        found.append(
            Need(level=NOTICE, text="No good backup is left.", command="woodpecker docs recovery")
        )
    if may_see_rules and survey.rules is not None and survey.token_prefixes is not None:
        found += _of_rules(survey.rules, survey.token_prefixes)
    return by_level([*found, *mode_needs(seen.parts), *_of_machines(seen)])


def short_of_memory(nodes: Sequence[NodeInfo]) -> Iterator[Need]:
    """Name the members at which clients wait for memory. Background work does so routinely."""
    for node in nodes:
        parts = node.memory.parts if node.memory and node.is_alive else ()
        background = (Purpose.ARCHIVING, Purpose.TIDYING)
        if waiting := sum(part.waiting for part in parts if part.purpose not in background):
            who = "1 client waits" if waiting == 1 else f"{waiting} clients wait"
            yield Need(
                level=NOTICE,
                text=f"Member {node.node} is short of memory, and {who} for it. If this lasts, "
                "give it more memory or add a member.",
                command="woodpecker docs slow",
            )


def share_a_machine(journals: Collection[str], members: Sequence[NodeRecord]) -> bool:
    """Return whether two of these journals are known to run on one machine."""
    machines = {record.node: record.host.partition("/")[0] for record in members}
    return len({machines.get(name) or name for name in journals}) < len(journals)


def _of_machines(seen: Observed) -> Iterator[Need]:
    """`cluster mode quorum` asks for --yes in this case, but the creation of a channel cannot."""
    is_used = any(part.pin and part.partitions and Kind.QUORUM in part.kinds for part in seen.parts)
    journals = writable_journals(seen.journals, seen.answering)
    if is_used and share_a_machine(journals, seen.survey.members):
        yield Need(
            level=NOTICE,
            text="Two journals share a machine, so losing it can lose messages of channels in "
            "mode quorum.",
            command="woodpecker docs modes",
        )


def _of_rules(rules: Rules, prefixes: set[str]) -> Iterator[Need]:
    """Name the rules that match nobody. A DENY is a problem if tokens may be evading it."""
    found = unmatched(rules, prefixes)
    denied = {acl.principal for acl in rules.acls if acl.is_deny}
    for principal in sorted(found, key=lambda rule: rule not in denied)[:MOST_RULES]:
        yield Need(
            level=PROBLEM if prefixes and principal in denied else NOTICE,
            text=f"The {found[principal]}.",
            command="woodpecker docs oauth",
        )
    if (more := len(found) - MOST_RULES) > 0:
        text = f"The rules for {more} more of the users and groups match nobody."
        yield Need(level=NOTICE, text=text, command="woodpecker acl list")
