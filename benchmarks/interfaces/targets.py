"""The loads that have a target, measured with a release and with this tree in turn."""

from collections import defaultdict
from statistics import median
from typing import NamedTuple

from benchmarks.interfaces.cases import Case, Cost, Shape
from benchmarks.interfaces.rig import SOURCE, measuring
from tests.integration.released_kit import released_env

LIMIT_S = 2.5


class Target(NamedTuple):
    """``case`` may take ``most`` times as long as ``beside``, or without that, as in the release.

    With ``is_in_seconds``, all its messages may take ``most`` seconds.
    """

    case: Case
    most: float
    beside: Case | None = None
    messages: int = 100_000
    is_in_seconds: bool = False


APPEND = Case("woodpecker append", Shape(extras="bare", partitions=0))
TARGETS = {
    "submit": Target(Case("submit"), 0.5),
    "ready": Target(Case("ready and submit"), 1.3, Case("submit")),
    "blocking-submit": Target(Case("blocking submit"), 2, Case("submit")),
    "blocking-ready": Target(Case("blocking ready and submit"), 2, Case("submit")),
    "blocking-consume": Target(Case("blocking consume"), 2, Case("consume"), 200_000),
    "subscription": Target(Case("subscription"), 0.5, None, 200_000),
    "blocking-subscription": Target(
        Case("blocking subscription"), 2, Case("subscription"), 200_000
    ),
    "produce": Target(Case("woodpecker produce", Shape(extras="bare")), 3, APPEND),
    "key-from": Target(Case("woodpecker produce --key-from"), 3, APPEND),
    "replica-catch-up": Target(Case("a replica's catch_up"), 2, Case("a lone write"), 500),
    "consumer-catch-up": Target(Case("a consumer's catch_up"), 2, Case("a lone write"), 500),
    "sizes": Target(Case("woodpecker channel list --sizes"), 1, None, 2_000_000, True),
}


async def compare(options):
    """Prints the medians of all rounds and the verdicts, and returns whether all targets are met."""
    targets = {name: TARGETS[name] for name in options.rows}
    cases = {case: one.messages for one in targets.values() for case in (one.beside, one.case)}
    cases.pop(None, None)
    sources = {"this tree": SOURCE}
    if options.release != "none":
        sources = {options.release: released_env(options.release)["PYTHONPATH"], **sources}
    rounds = defaultdict(list)
    for _ in range(options.rounds):
        for label, source in sources.items():
            async with measuring(source, options.dir) as measure:
                for case, messages in cases.items():
                    cost = await measure(case, int(messages * options.scale), LIMIT_S)
                    rounds[case, label].append(cost)
    costs = {key: Cost(*map(median, zip(*all_, strict=True))) for key, all_ in rounds.items()}
    print(f"{'µs for a message':<44}{'wall':>8}{'client':>8}{'server':>8}{'messages':>10}  rounds")
    for case in cases:
        for label in sources:
            wall, client, server, count = costs[case, label]
            each = " ".join(f"{one.wall:.1f}" for one in rounds[case, label])
            figures = f"{wall:8.1f}{client:8.1f}{server:8.1f}{count:10,.0f}"
            print(f"{case.way:<33}{label:<11}{figures}  {each}")
    verdicts = [_judge(name, one, costs, options.release) for name, one in targets.items()]
    return all(verdicts)


def _judge(name, target, costs, release):
    def times(label):
        own = costs[target.case, label]
        other = costs[target.beside, label] if target.beside else costs[target.case, release]
        return own.wall / max(other.wall, 1e-3), own.cpu / max(other.cpu, 1e-3)

    if target.is_in_seconds:
        return _judge_seconds(name, target, costs)
    if not target.beside and release == "none":
        return True
    wall, cpu = times("this tree")
    text = f"{name}: {wall:.2f} times {target.beside.way if target.beside else release}"
    text += f" ({cpu:.2f} in CPU time); target {target.most}"
    if target.beside and release != "none":
        text += f"; {times(release)[0]:.2f} in {release}"
    print("ok    " if wall <= target.most else "MISSED", text)
    return wall <= target.most


def _judge_seconds(name, target, costs):
    seconds = {
        label: cost.wall * cost.count / 1e6
        for (case, label), cost in costs.items()
        if case == target.case
    }
    is_met = seconds["this tree"] <= target.most
    text = ", ".join(f"{spent:.2f} s in {label}" for label, spent in seconds.items())
    print("ok    " if is_met else "MISSED", f"{name}: {text}; target {target.most} s")
    return is_met
