"""Which of the shared logs get new partitions.

Every log that is written to costs requests, and logs are never removed. A service that has shrunk
therefore leaves its idle spare logs out. It uses the busy ones, or else the topics that are created
while it is small would need new splits when it grows again.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

# This bounds both the splits and the busy logs that write at full speed.
LOGS_PER_PROCESS = 2


def logs_in_use(
    owners: Mapping[str, str],
    room: Mapping[str, int],
    wanted: int,
    count: int,
    busy: Collection[str],
) -> list[str]:
    """Choose ``wanted`` logs with room, all busy ones, and more if ``count`` needs them.

    Each process gets one before any gets a second. Its oldest comes first, so the choice is stable.

    Args:
        owners: the process that leads each log, or "" while there is none.
        room: how many more partitions each log may have.
    """
    held, turns = Counter[str](), dict[str, int]()
    for name in sorted(owners, key=lambda name: int(name[1:])):
        if room[name] > 0:
            turns[name] = held[owners[name] or name]
            held[owners[name] or name] += 1
    chosen: list[str] = []
    for name in sorted(turns, key=turns.__getitem__):
        if len(chosen) < wanted or count > 0 or name in busy:
            chosen.append(name)
            count -= room[name]
    return chosen


def deal(names: Sequence[str], room: Mapping[str, int], count: int) -> list[str]:
    """Give ``count`` partitions to the logs in turn. The result is shorter if they do not fit."""
    dealt: list[str] = []
    turn = 0
    while len(dealt) < count and (names := [name for name in names if room[name] > turn]):
        dealt += names
        turn += 1
    return dealt[:count]


def remaining(dealt: Sequence[str], taken: Iterable[str]) -> list[str]:
    """Leave out one turn of its log for each partition that an earlier attempt has created."""
    owed, left = Counter(taken), list[str]()
    for name in dealt:
        owed[name] -= 1
        if owed[name] < 0:
            left.append(name)
    return left
