"""The options of the mirror's check, and the way in which commands print its findings."""

import shlex
from collections.abc import Collection, Iterable
from dataclasses import asdict
from pathlib import Path

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import one_line
from woodpecker.cli.common.session import Session
from woodpecker.tools.mirror.core.findings import FINAL, GAPS, STOPPED
from woodpecker.tools.mirror.core.readiness import Readiness
from woodpecker.tools.mirror.core.rules import Selection


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckOptions:
    """Holds the options that ``status`` and ``promote`` share."""

    session: Session
    selection: Selection
    source: str | None
    client_config: Path | None
    with_acls: bool
    kafka: str | None
    allowed: frozenset[str]
    watch_ms: int


def joined(verdicts: Collection[Readiness], allowed: Iterable[str]) -> Readiness:
    """Join the results for several sources, and remark each override that had no effect."""
    findings = [finding for verdict in verdicts for finding in verdict.findings]
    unused = sorted(set(allowed) - {finding.key for finding in findings})
    remarks = [remark for verdict in verdicts for remark in verdict.remarks]
    # An allowed gap is no longer found.
    remarks += [
        f"--allow {key} matches no finding" for key in unused if not key.startswith(f"{GAPS}:")
    ]
    return Readiness(findings, remarks)


def as_json(verdict: Readiness) -> dict[str, object]:
    """Return the fields ``findings`` and ``notes``."""
    findings = [
        {**asdict(finding), "allow": None if finding.kind in FINAL else finding.key}
        for finding in verdict.findings
    ]
    return {"findings": findings, "notes": verdict.remarks}


def print_verdict(verdict: Readiness, warnings: Collection[str] = ()) -> None:
    """Print the remarks, and each finding with its remedy. ``warnings`` are kinds that fail nothing."""
    for remark in verdict.remarks:
        print(one_line(f"note: {remark}"))
    for finding in verdict.findings:
        label = (
            "allowed"
            if finding.is_allowed
            else "warning"
            if finding.kind in warnings
            else "problem"
        )
        print(one_line(f"{label}: {finding.problem}"))
        # The reason for a stop ends with its own remedy.
        if not finding.is_allowed and finding.kind != STOPPED:
            print(f"  remedy: {one_line(finding.remedy)}")
        if not finding.is_allowed and finding.kind not in FINAL:
            print(f"  or accept it: --allow {one_line(shlex.quote(finding.key))}")
