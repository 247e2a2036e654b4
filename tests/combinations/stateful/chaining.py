"""Kafka transactions in quick succession, of which the second has spare participants."""

from tests.combinations.stateful.administration import AddPartition, Restart
from tests.combinations.stateful.kafka_client import TRANSACTIONAL_ID
from tests.combinations.stateful.reference import ABORTED, COMMITTED, MARKER, OPEN, Entry
from tests.combinations.stateful.sending import KafkaTransaction, produce
from tests.combinations.stateful.step import Step, one_of


class Chain(Step):
    """Commits to the first and the last partition, and then writes to the first or to both."""

    weight = 0

    claims: bool = one_of(False, False, True)
    restart: str = one_of("", "while open", "after the end")
    kill: bool = one_of(True, False)
    then: str = one_of("commit", "commit", "abort")

    async def run(self, trial):
        if trial.reference.is_mirrored:
            return
        if len(trial.reference.partitions) < 2:
            await AddPartition().run(trial)
        reference = trial.reference
        await KafkaTransaction(count=0).run(trial)
        await trial.kafka.complete_transaction()
        await self._write(trial, 0, -1)
        await trial.kafka.end_transaction(commit=True)
        reference.end_transaction(COMMITTED, trial.now_s)

        await self._write(trial, 0, *[-1] * self.claims)
        if self.restart == "while open":
            await Restart(kill=self.kill).run(trial)
        await trial.kafka.end_transaction(commit=self.then == "commit")
        reference.end_transaction(COMMITTED if self.then == "commit" else ABORTED, trial.now_s)
        if self.restart == "after the end":
            await Restart(kill=self.kill).run(trial)
        await trial.kafka.complete_transaction()
        # If the channel is in mode object, its coordinator is not, and has no spares.
        if self.restart and not self.claims and trial.setup.mode != "object":
            marker = Entry(state=MARKER, sent_s=trial.now_s)
            reference.append(reference.partition(-1), [marker], trial.now_s)

    async def _write(self, trial, *numbers):
        for number in numbers:
            (entry,) = trial.new_entries(1, "ab")
            entry.state = OPEN
            await produce(trial, number, [entry], TRANSACTIONAL_ID)


def with_chains(kinds, rng):
    """Return the kinds of steps with a few chains among them."""
    found = list(kinds)
    for _ in range(rng.choice((2, 3))):
        found.insert(rng.randrange(len(found) + 1), Chain)
    return found
