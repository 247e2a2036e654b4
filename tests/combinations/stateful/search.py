"""Draws the steps of a seed, runs them, and shrinks a failure to a few steps."""

import asyncio
import functools
import itertools
import random
import tempfile
import traceback
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from tests.combinations.stateful import membership, old_metadata  # noqa: F401  they register their steps
from tests.combinations.stateful.administration import Protect, Wait, with_single_restores
from tests.combinations.stateful.backups import with_busy_backup
from tests.combinations.stateful.chaining import with_chains
from tests.combinations.stateful.cluster import without_threads_and_sockets
from tests.combinations.stateful.conditions import with_conditions
from tests.combinations.stateful.flooding import usual_credit_of, with_flood
from tests.combinations.stateful.mirroring import with_mirror
from tests.combinations.stateful.reading import READERS, Read
from tests.combinations.stateful.reference import Disagreement
from tests.combinations.stateful.replicating import with_replicas
from tests.combinations.stateful.sending import KafkaTransaction, Send
from tests.combinations.stateful.sinking import with_sinks
from tests.combinations.stateful.splitting import with_splits
from tests.combinations.stateful.step import KINDS
from tests.combinations.stateful.subscribing import ALL, SUBSCRIPTIONS, Take
from tests.combinations.stateful.trial import Setup, Trial

from woodpecker.testing.sim.loop import simulated_loop

STEPS = 30
STEP_TIMEOUT_S = 300


@dataclass(frozen=True)
class Failure:
    """``steps`` ends with the step that failed."""

    steps: list
    rule: str
    details: str

    def __str__(self):
        steps = "; ".join(map(repr, self.steps))
        return f'{self.details}\n  python -m tests.combinations.stateful --replay "{steps}"'


def draw(seed):
    """Return the steps of a seed.

    Each seed uses only some kinds of steps and some values of their fields, so that those meet
    often. It ends with every reader, and with all messages that its subscriptions have left.
    In every fourth seed the channel begins as a mirror, every third one splits logs, and every
    fifth one makes a backup under load, chains transactions or protects the channel. Every seventh
    one mixes modes, and every fourth restores the channel alone. Three in eleven have little memory,
    and three in thirteen have full processes.
    Two seeds in nine fill an Iceberg table, and two others have replicas. Every
    third one then also has a flood of calls, and about half have a bucket that checks uploads.
    About half have conditional writes.
    """
    rng = random.Random(seed)
    every = [kind for _, kind in sorted(KINDS.items())]
    kinds = rng.choices(every, [kind.weight for kind in every], k=rng.choice((6, 12, 30)))
    kinds = list(dict.fromkeys([Send, Wait, *kinds]))
    names = rng.sample(list(SUBSCRIPTIONS), rng.choice((1, 2)))

    @functools.cache
    def values_of(field, values):
        if field == "name":
            return [one for one in values if one in names or one not in SUBSCRIPTIONS]
        return rng.choice((values, values, [rng.choice(values)]))

    def draw_step(kind, **fixed):
        drawn = {name: rng.choice(values_of(name, some)) for name, some in kind.choices().items()}
        return kind(**drawn | fixed)

    middle = rng.choices(kinds, [kind.weight for kind in kinds], k=STEPS)
    if seed % 4 == 3:
        middle = with_mirror(middle, rng)
    splits = seed % 3 == 1
    if splits:
        middle = with_splits(middle, rng)
    if seed % 5 == 2:
        middle = with_busy_backup(middle, rng)
    if seed % 5 == 4:
        middle.insert(0, Protect)
    if seed % 4 == 2:
        middle = with_single_restores(middle, rng)
    if seed % 5 == 3:
        middle = with_chains(middle, rng)
    if seed % 9 in (1, 6):
        middle = with_sinks(middle, rng)
    if seed % 9 in (0, 7):
        middle = with_replicas(middle, rng)
    reads = [draw_step(Read, reader=name) for name in rng.sample(list(READERS), len(READERS))]
    takes = [draw_step(Take, name=name, count=ALL) for name in names]
    ending = rng.sample([reads, takes, [KafkaTransaction(count=0)]], 3)
    fixed = {"own_log": False, "old_client": rng.random() < 0.5} if splits else {}
    if seed % 7 == 5:
        fixed["mode"] = "quorum" if seed % 2 else "object"
    if seed % 11 < 3:
        fixed["budget_bytes"] = 4_000
    if 3 <= seed % 13 < 6:
        fixed["is_full"] = True
    if seed % 13 == 12:
        fixed |= {"short_disk": True, "eager_archive": True}
    fixed["checksums"] = seed % 17 < 8
    steps = [draw_step(Setup, **fixed), *map(draw_step, middle), *itertools.chain(*ending)]
    steps = with_flood(steps, rng) if seed // 2 % 3 == 2 else steps
    return with_conditions(steps, seed) if seed % 19 % 2 else steps


def run(steps, coverage=None):
    """Run the steps on a new service. Return a Failure, or None if all went well."""
    begun = []

    async def run_all(trial):
        for step in steps:
            begun.append(step)
            async with asyncio.timeout(STEP_TIMEOUT_S):
                await trial.run(step)

    with (
        tempfile.TemporaryDirectory() as directory,
        simulated_loop() as loop,
        without_threads_and_sockets(loop),
        usual_credit_of(steps[0]),
    ):
        trial = Trial(Path(directory), Counter() if coverage is None else coverage)
        try:
            loop.run_until_complete(run_all(trial))
        except Disagreement as error:
            return Failure(begun, error.rule, str(error))
        except Exception as error:  # noqa: BLE001  an unexpected error is shrunk like any failure
            rule = f"{type(begun[-1]).__name__} raises {type(error).__name__}"
            return Failure(begun, rule, f"{rule}: {traceback.format_exc(limit=-4)}")
    return None


def shrink(failure):
    """Remove steps and simplify the others for as long as the same rule is broken."""

    def still_fails(steps):
        nonlocal failure
        found = run(steps)
        if found is not None and found.rule == failure.rule:
            failure = found
        return failure is found

    def remove_steps(size):
        for end in range(len(failure.steps) - 1, 1, -size):
            if end < len(failure.steps):
                still_fails(failure.steps[: max(1, end - size)] + failure.steps[end:])

    def simplify_step(at):
        steps = failure.steps
        variants = steps[at].simpler() if at < len(steps) else []
        return any(still_fails([*steps[:at], one, *steps[at + 1 :]]) for one in variants)

    for size in (8, 3, 1):
        remove_steps(size)
    for at in range(len(failure.steps)):
        while simplify_step(at):
            pass
    remove_steps(1)
    return failure
