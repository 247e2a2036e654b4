"""Every way with several shapes of messages, each beside its fastest sibling."""

import re
from math import inf
from statistics import median

from benchmarks.interfaces.cases import (
    LARGE,
    READ,
    SMALL,
    WORK,
    WRITE,
    WRITE_EACH,
    Case,
    Cost,
    Shape,
)
from benchmarks.interfaces.client import WAYS
from benchmarks.interfaces.rig import SOURCE, measuring

MOST_TIMES = 5
# One run varies by a third, so it cannot decide a case that is this close to a bound.
MARGIN = 1.5
LIMIT_S = 1.0
MESSAGES, BYTES, LONE_MESSAGES = 64_000, 64 << 20, 512
# A native client takes a millisecond or more to start a partition, which is no cost of a message.
PARTITION_MESSAGES = 1_000
# Each of the other shapes of a channel, and of a log, differs from the first in one respect.
SHAPES = (
    Shape(),
    Shape(extras="properties"),
    Shape(partitions=256),
    Shape(size=LARGE),
    Shape(extras="bare", partitions=1),
    Shape(extras="bare", partitions=0),
    Shape(extras="properties", partitions=0),
    Shape(LARGE, "bare", 0),
)


def shape_of(text):
    """Parses a text such as ``180,keys,8``."""
    size, extras, partitions = text.split(",")
    if extras not in ("bare", "keys", "properties") or int(size) < SMALL:
        raise ValueError(text)
    return Shape(int(size), extras, int(partitions))


async def survey(options):
    """Prints all cases, and returns whether each that is far from its siblings has a reason."""
    gaps = 0
    for shape in options.shapes:
        names = [
            name
            for name, way in WAYS.items()
            if way.is_for_logs == (not shape.partitions) and way.fits(shape)
            if re.search(options.ways, name)
        ]
        if not names:
            continue
        async with measuring(SOURCE, options.dir) as measure:
            for job in (WRITE, WRITE_EACH, READ, WORK):
                most = max(MESSAGES, PARTITION_MESSAGES * shape.partitions)
                most = LONE_MESSAGES if job == WRITE_EACH else min(most, BYTES // shape.size)
                cases = [Case(name, shape) for name in names if WAYS[name].job == job]
                if cases:
                    count = int(most * options.scale)
                    costs = await medians(measure, cases, count, options.rounds)
                    gaps += report(f"{job}: {shape}", costs)
    print(f"\n{gaps} cases cost more than {MOST_TIMES} times a sibling without a reason")
    return not gaps


async def medians(measure, cases, count, rounds):
    """Measures all siblings once, and then those in turn whose verdict depends on noise."""
    runs = {case.way: [] for case in cases}
    for number in range(rounds):
        for case in cases:
            # With fewer messages than its siblings, a way's start would look like a gap.
            limit_s = LIMIT_S if WAYS[case.way].reason else inf
            runs[case.way].append(await measure(case, count, limit_s, False))
        if not number:
            least = cheapest({name: first for name, (first,) in runs.items()})
            cases = [case for case in cases if is_doubtful(case.way, runs[case.way][0].cpu / least)]
    return {name: Cost(*map(median, zip(*own, strict=True))) for name, own in runs.items()}


def is_doubtful(name, times):
    """Returns whether a way may be the cheapest, or a gap without a reason."""
    way = WAYS[name]
    if way.api == "command":
        return not way.reason
    return times <= MARGIN or (times >= MOST_TIMES / MARGIN and not way.reason)


def cheapest(costs):
    # A command's figure is a difference of two runs, which noise can bring down to nothing.
    direct = [cost for name, cost in costs.items() if WAYS[name].api != "command"]
    return max(1e-3, min(cost.cpu for cost in direct or costs.values()))


def report(title, costs):
    """Prints siblings in the order of their CPU time, and returns how many lack a reason."""
    print(f"\n{title:<62}{'wall':>8}{'client':>8}{'server':>8}{'times':>7}{'messages':>10}")
    gaps, least = 0, cheapest(costs)
    for name, cost in sorted(costs.items(), key=lambda one: one[1].cpu):
        times = cost.cpu / least
        is_far, reason = times > MOST_TIMES, WAYS[name].reason
        gaps += is_far and not reason
        figures = f"{cost.wall:8.1f}{cost.client:8.1f}{cost.server:8.1f}{times:7.1f}"
        mark, why = (("slow", reason) if reason else ("GAP", "")) if is_far else ("", "")
        print(f"{mark:<5}{name:<57}{figures}{cost.count:10,.0f}  {why}".rstrip(), flush=True)
    return gaps
