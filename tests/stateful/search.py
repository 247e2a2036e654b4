"""Draws the steps of a seed, runs them, and shrinks a failure to a few steps."""

from __future__ import annotations

import asyncio
import random
import tempfile
import traceback
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

from tests.stateful.administration import Wait
from tests.stateful.cluster import without_threads_and_sockets
from tests.stateful.reading import READERS, Read
from tests.stateful.reference import Disagreement
from tests.stateful.sending import KafkaTransaction, Send
from tests.stateful.step import KINDS
from tests.stateful.subscribing import SUBSCRIPTIONS, Follow, Take
from tests.stateful.trial import Setup, Trial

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
        return f'{self.details}\n  python -m tests.stateful --replay "{steps}"'


def draw(seed):
    """Return the steps of a seed.

    Each seed uses only some kinds of steps and two subscriptions, so that those meet often. It ends
    with every reader, and with all messages that its subscriptions have left.
    """
    rng = random.Random(seed)
    share = rng.choice((0.25, 0.4, 0.7))
    kinds = [kind for _, kind in sorted(KINDS.items()) if rng.random() < share]
    kinds = list(dict.fromkeys([Send, Wait, Read, *kinds]))
    names = ["consume", *rng.sample(list(SUBSCRIPTIONS), 2)]

    def draw_step(kind):
        choices = kind.choices()
        if "name" in choices:
            choices["name"] = [one for one in choices["name"] if one in names]
        return kind(**{name: rng.choice(values) for name, values in choices.items()})

    drawn = rng.choices(kinds, [kind.weight for kind in kinds], k=STEPS)
    steps = [draw_step(kind) for kind in (Setup, *drawn)]
    starts = {one.name: one.start for one in steps if isinstance(one, Take | Follow)}
    reads = [replace(draw_step(Read), reader=name) for name in READERS]
    takes = [Take(name=name, start=starts.get(name, "earliest")) for name in names[1:]]
    ending = [KafkaTransaction(count=0), *reads, *takes]
    return steps + rng.sample(ending, len(ending))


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
