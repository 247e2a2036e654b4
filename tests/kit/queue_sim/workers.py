"""The simulated native workers. They acknowledge, nack, extend, reject, hang, leave and die."""

import asyncio
from collections.abc import Callable

from tests.kit.kafka_sim.ledger import NUMBER_HEADER, Ledger, Partition, Write
from tests.kit.kafka_sim.user import User
from tests.kit.queue_sim.jobs import Job, Jobs
from tests.kit.queue_sim.plan import QueuePlan, WorkPlan
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import AGAIN_S, Town

from woodpecker.errors import NotFound, OutcomeUnknown, Unavailable
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.queues.shared import SharedSubscription
from woodpecker.streaming.client.queues.worker import SharedMessage
from woodpecker.streaming.codec.kafka_records import Record

TROUBLES = {
    "nack": 6, "delay": 4, "reject": 3, "extend": 2, "late": 2, "forget": 2,
    "leave": 1.5, "die": 0.7, "hang": 2,
}  # fmt: skip


def subscribe(
    channel: Channel, queue: QueuePlan, prefetch: int | None = None
) -> SharedSubscription:
    """Return a subscription to a queue, which creates the queue if it is missing."""
    return channel.subscribe(
        queue.name,
        shared=True,
        ack_wait_s=queue.ack_wait_s,
        max_deliveries=queue.max_deliveries or None,
        dead_letters=queue.dead_letters,
        ordered="key" if queue.is_ordered else None,
        prefetch=prefetch,
    )


def write_of(user: User, partition: Partition, offset: int, record: Record) -> Write:
    """Return the write that a delivered record claims to be, and check that it is."""
    write = partition.writes[int(dict(record.headers)[NUMBER_HEADER] or b"")]
    if (record.key, record.value) != (write.key, write.value):
        user.expect(f"{partition}: {write} is delivered as {record}")
    user.expect(partition.place(write, offset))
    if write.transaction is not None:
        user.saw_part_of(write.transaction, f"offset {offset} of {partition}")
    return write


def record_of(message: Message) -> Record:
    """Return a native message as Kafka's clients see it."""
    value = None if message.is_tombstone else message.payload
    return Record(0, 0, message.key, value, tuple(message.pairs))


class Worker(User):
    """What native workers and share consumers have in common.

    Args:
        die: kills its process, which is then replaced.
        may_hang: it may stop for the rest of the run, and keep its connection.
    """

    plan: WorkPlan

    def __init__(
        self, town: Town, plan: WorkPlan, ledger: Ledger, machine: Machine, jobs: Jobs,
        *, die: Callable[[], object], may_hang: bool,
    ) -> None:  # fmt: skip
        super().__init__(town, plan, ledger, machine)
        self.jobs = jobs
        self.die = die
        self.may_hang = may_hang

    def got(self, index: int, offset: int, record: Record, deliveries: int) -> Job:
        """Check a message that has arrived, and return its job."""
        partition = self.jobs.partitions[index]
        write_of(self, partition, offset, record)
        job = self.jobs.at(partition, offset)
        if not 1 <= deliveries <= job.deliveries:
            self.expect(f"offset {offset} of {partition} has delivery count {deliveries}: {job}")
        self.town.coverage["message delivered again"] += deliveries > 1
        return job

    def choose(self, offset: int) -> str:
        """Draw what to do with a message."""
        deed = "ack"
        if not self.jobs.is_calm and self.rng.random() < self.plan.trouble:
            (deed,) = self.rng.choices(list(TROUBLES), list(TROUBLES.values()))
        if deed == "hang" and not self.may_hang:
            deed = "forget"
        self.town.coverage[f"{type(self).__name__}: {deed}"] += 1
        self.town.say(self.machine.name, f"{self.jobs.plan.name} offset {offset}: {deed}")
        return deed

    async def take_time(self, deed: str) -> None:
        """Spend the time that a message takes, which may be the rest of the run."""
        await asyncio.sleep(self.rng.random() ** 3 * 0.2)
        if deed == "late":
            await asyncio.sleep(self.jobs.plan.ack_wait_s * self.rng.uniform(1, 1.5))
        if deed == "die":
            self.die()
        if deed in ("die", "hang"):
            await self.machine.should_end.wait()

    def answer(self, job: Job, *, is_ack: bool) -> None:
        """Note that a job is about to be acknowledged or rejected."""
        job.is_acked |= is_ack
        job.is_rejected |= not is_ack
        if job.answered_s is None:
            job.answered_s = self.town.loop.time()


class NativeWorker(Worker):
    """Takes a few messages at a time from a shared subscription."""

    async def run(self) -> None:
        queue = self.jobs.plan
        async with self.town.client(self.machine, timeout_s=self.plan.timeout_s) as client:
            while not self.machine.is_over:
                acked: list[Job] = []
                try:
                    channel = await client.open_channel(queue.topic.name)
                    async with subscribe(channel, queue, self.rng.choice((None, 1, 5))) as shared:
                        await self._work(shared, acked)
                    self._confirmed(acked)
                except NotFound:
                    if not self.ledger.may_be_deleted(self.jobs.partitions[0]):
                        raise
                    return
                except (Unavailable, OutcomeUnknown) as error:
                    self.town.coverage[f"worker ended: {error.code}"] += 1
                    await asyncio.sleep(AGAIN_S)

    async def _work(self, shared: SharedSubscription, acked: list[Job]) -> None:
        while not self.machine.is_over:
            messages = await shared.take(self.rng.choice((1, 1, 4)), timeout_s=1.0)
            jobs = [self._got(one) for one in messages]
            for message, job in zip(messages, jobs, strict=True):
                deed = self.choose(message.offset)
                if deed == "leave":
                    return
                if await self._do(deed, shared, message, job):
                    self.answer(job, is_ack=True)
                    await shared.ack(message)
                    acked.append(job)
            if acked and self.rng.random() < 0.5:
                await shared.flush()
                self._confirmed(acked)

    def _got(self, message: SharedMessage) -> Job:
        return self.got(
            message.partition, message.offset, record_of(message), message.delivery_count
        )

    def _confirmed(self, acked: list[Job]) -> None:
        self.town.coverage["acknowledgement confirmed"] += len(acked)
        while acked:
            acked.pop().is_confirmed = True

    async def _do(
        self, deed: str, shared: SharedSubscription, message: SharedMessage, job: Job
    ) -> bool:
        """Work on a message. Return whether it is to be acknowledged."""
        await self.take_time(deed)
        match deed:
            case "nack" | "delay":
                job.may_have_failed = True
                await shared.nack(message, delay_s=self.rng.random() * 3 * (deed == "delay"))
            case "reject":
                self.answer(job, is_ack=False)
                await shared.reject(message, reason="it is bad")
            case "extend":
                for _ in range(3):
                    await shared.extend(message)
                    await asyncio.sleep(self.jobs.plan.ack_wait_s / 2)
        return deed in ("ack", "extend", "late")
