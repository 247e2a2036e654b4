"""A fight of writers that lasts long enough on a busy machine too."""

from __future__ import annotations

from woodpecker.testing.internal.faults.fight import fight


async def fight_until(directory, *, kind, takeovers, command):
    """Return the report of a fight with more than ``takeovers``, or of the first that breaks a rule."""
    for seconds in (10, 60):
        own = directory / str(seconds)
        own.mkdir()
        report = await fight(own, kind=kind, seconds=seconds, seed=2, command=command)
        is_broken = any("no fight" not in one.text for one in report.violations)
        if is_broken or (report.is_good and report.counts["take-overs"] > takeovers):
            break
    return report
