"""The step that writes with conditions. All readers then check that refused calls left no trace."""

import asyncio
import random

from tests.combinations.stateful.reference import COMMITTED, require, require_equal
from tests.combinations.stateful.sending import messages_of, writes
from tests.combinations.stateful.step import Step, one_of

import woodpecker as wp


class SendIf(Step):
    """Concurrent calls depend on a message just sent, or on one that earlier steps have outdated."""

    weight = 0

    partition: int = one_of(0, -1, 1)
    keys: str = one_of("aab", "a", "abab")
    is_outdated: bool = one_of(False, True)

    @writes
    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        async with (await trial.handle_of(partition)).producer() as producer:
            (since,) = trial.new_entries(1, "a")
            since.position = await producer.send(since.value, key=since.key)
            trial.reference.append(partition, [since], trial.now_s)
            sent = [one for one in partition.entries if one.position and one.state == COMMITTED]
            old = sent[len(sent) // 2 - 1] if self.is_outdated else since
            entries = trial.new_entries(len(self.keys), self.keys)
            calls = (
                producer.send(
                    message, unchanged_since=old.position, reads=["a"] if old is not since else ()
                )
                for message in messages_of(entries)
            )
            found = await asyncio.gather(*calls, return_exceptions=True)
        written = {}
        for entry, result in zip(entries, found, strict=True):
            if isinstance(result, wp.InvalidRequest) and old is not since:
                # The channel may have been brought back under another vcid, or from its mirror.
                require("does not belong" in str(result), "a condition is refused", result)
            elif old is not since or partition.stable_end < partition.end:
                require(isinstance(result, wp.Conflict), "an outdated condition holds", result)
                trial.coverage["outdated conditions"] += 1
            elif entry.key in written:
                require(isinstance(result, wp.Conflict), "a key is written twice", result)
                require_equal(result.position, written[entry.key].position, "a conflict's cause")
                trial.coverage["conflicts in a batch"] += 1
            else:
                require(isinstance(result, wp.Position), "a current condition fails", result)
                entry.position, written[entry.key] = result, entry
        trial.reference.append(partition, list(written.values()), trial.now_s)


def with_conditions(steps, seed):
    """Return the steps with some conditional writes. They leave the draws of all others alone."""
    rng, (setup, *rest) = random.Random(f"conditions {seed}"), steps
    for _ in range(4):
        step = SendIf(**{name: rng.choice(values) for name, values in SendIf.choices().items()})
        rest.insert(rng.randrange(2 * len(rest) // 3), step)
    return [setup, *rest]
