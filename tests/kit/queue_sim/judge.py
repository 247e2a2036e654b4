"""When the producers have ended, the workers must drain every queue. Then each job is judged."""

import asyncio
from collections.abc import Iterator

from tests.kit.kafka_sim.judge import Judge
from tests.kit.kafka_sim.ledger import NUMBER_HEADER
from tests.kit.queue_sim import checks
from tests.kit.queue_sim.jobs import Jobs
from tests.kit.stream_sim.town import AGAIN_S

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.queues.dead_letters import OFFSET

DRAIN_S = 200.0


class QueueJudge(Judge):
    """Looks at the queues in the leaders' folds, and reads the dead letters."""

    async def wait_until_drained(self, queues: list[Jobs]) -> bool:
        """Return whether the workers finish everything in time."""
        until_s = self.town.loop.time() + DRAIN_S
        while left := [what for jobs in queues for what in self._left(jobs)]:
            if self.town.loop.time() > until_s:
                self.expect(f"after {DRAIN_S} s without faults: {'; '.join(left)}")
                return False
            await asyncio.sleep(0.5)
        return True

    def _left(self, jobs: Jobs) -> Iterator[str]:
        name, leaders = jobs.plan.name, self._leaders().values()
        for vcid, partition in jobs.vcids.items():
            if self.ledger.may_be_deleted(partition):
                continue
            leader = next((one for one in leaders if vcid in one.sequencer.fold.vchannels), None)
            if leader is None:
                yield f"{partition} has no leader"
                continue
            fold, queue = leader.sequencer.fold, leader.queues.find(vcid, name)
            row = fold.queues[vcid, name]
            jobs.generations[partition] = row.generation
            if fold.open_txns or fold.open or row.first < fold.offsets[vcid].next:
                yield f"{name} on {partition} is not drained: {row}, {queue and queue.describe()}"

    async def judge(self, queues: list[Jobs]) -> None:
        """Run the checks of ``kafka_sim``, which learn every offset, and then those of the queues."""
        await self.run()
        async with self.town.client(self.machine) as client:
            for jobs in queues:
                if jobs.plan.has_dead_letters:
                    self._check_letters(jobs, await _read_all(client, jobs.plan.dead_letters))
                for partition in (one for one in jobs.partitions if one in self.ledger.alive):
                    for fault in checks.faults_of(jobs, partition):
                        self.expect(fault)

    def _check_letters(self, jobs: Jobs, letters: list[Message]) -> None:
        for letter in letters:
            number = int(dict(letter.pairs)[NUMBER_HEADER] or b"")
            (partition,) = (one for one in jobs.partitions if number in one.writes)
            write = partition.writes[number]
            if (letter.key, letter.payload) != (write.key, write.value or b""):
                self.expect(f"{write} has the dead letter {letter}")
            self.expect(partition.place(write, int(dict(letter.pairs)[OFFSET] or b"")))
            if write.transaction is not None:
                self.saw_part_of(write.transaction, f"the dead letter of {write}")
            job = jobs.at(partition, write.offset or 0)
            self.town.coverage["dead letter" + " repeated" * job.is_dead_letter] += 1
            job.is_dead_letter = True


async def _read_all(client: StreamingClient, name: str) -> list[Message]:
    while True:
        try:
            channel = await client.open_channel(name)
            return [one async for one in channel.consume(end="tail")]
        except Unavailable, OutcomeUnknown:
            await asyncio.sleep(AGAIN_S)
