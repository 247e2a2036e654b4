"""Limits the time that is spent on the larger worlds."""

from tests.kit.model.checker import explore
from tests.tiers import in_ci, is_full_size

# The search is breadth first, so these are the states that the fewest events lead to.
FIRST_STATES = 20_000
# Each of these takes 5 to 25 seconds, and its model also has cheaper cases.
COSTLY = [
    "the list shrinks during a save",
    "3/2 W3, 1 taker, live close, 1 disk lost",
    "3/2 W1, 1 taker, crashes, 1 disk cut",
    "3/2 W1, 2 takers, sealing and floor, upload before the CAS, 1 disk lost",
    "3/2 W1, 2 takers, live close, crashes, sealing and floor, 1 disk lost",
    "writer, writer, trimmer, dropper; 1 blocks in each of 1 segments",
    "releases: 3 terms, 1 batches, 1 cuts, release",
    "deletion: 2 terms, 2 batches, 1 cuts, delete, create, late create",
    "a+b, transactions (2,), 1 replacements, skips, strays",
    "queue: a job crashes, limit 3, with reports",
    "queue: one message, three returns, two takeovers",
    "the key of the sealed object is without E",
    "the epoch alone makes the owner",
    "deletion removes the record",
]
# Each of these worlds takes several seconds, and resembles one that stays in CI.
VARIANTS = [
    "clocks 5, 0; 2 terms, 2 batches each",
    "2 clients, 0 deaths, 1 crashes, 1 leaves",
    "2 consumers, 3 faults",
    "three coordinators and one channel",
    "four changes and a cut",
    "a+group, transactions (2,), 1 replacements, 1 timeouts, 1 reconnects",
    "near at home+group, transactions (2,), 1 replacements, skips",
    "queue: a job crashes, limit 3, without reports",
    "3/2 W2, 1 taker, 1 disk cut",
    "3/2 W2, 1 taker, crashes, 1 disk lost",
    "3/2 W1, 2 takers, LAC known, 1 disk lost",
    "3/2 W1, 2 takers, live close, recovery by the replica",
]


def with_few_costly(cases):
    """Parameters for worlds or mutants, of which the costly ones are slow."""
    return in_ci([case for case in cases if case.name not in COSTLY + VARIANTS], cases)


def check_large(world):
    if is_full_size():
        result = world.explore()
        assert world.holds(result), result.told()
    else:
        result = explore(world.make(), max_states=FIRST_STATES, max_depth=world.max_depth)
        assert result.fault is None, result.told()
        assert result.states >= FIRST_STATES or world.holds(result), result.told()
