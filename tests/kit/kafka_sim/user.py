"""What all simulated programs have in common."""

import asyncio

from tests.kit.kafka_sim.client import SimClient
from tests.kit.kafka_sim.ledger import Ledger, Transaction
from tests.kit.kafka_sim.plan import KafkaPlan
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import Town

RULE = "Kafka"


class User:
    """One life of a program on a machine of its own."""

    gives_up_requests = False

    def __init__(self, town: Town, plan: KafkaPlan, ledger: Ledger, machine: Machine) -> None:
        self.town = town
        self.plan = plan
        self.ledger = ledger
        self.machine = machine
        self.rng = machine.rng
        late_share = plan.late_share if self.gives_up_requests else 0.0
        self.kafka = SimClient(town, ledger, machine, late_share=late_share)

    async def main(self) -> None:
        """Run once the topics exist."""
        await self.ledger.has_topics.wait()
        await self.run()

    async def run(self) -> None:
        """Work until the machine is told to end. An exception fails the seed."""

    async def pause(self, share: float = 1.0) -> None:
        """Wait for at most this share of the plan's pace."""
        await asyncio.sleep(self.rng.random() * share * self.plan.pace_ms / 1000)

    def expect(self, fault: str) -> None:
        """Fail the seed unless ``fault`` is empty."""
        if fault:
            self.town.fail(RULE, f"{self.machine}: {fault}")

    def saw_part_of(self, transaction: Transaction, what: str) -> None:
        """Note that a part of a transaction is visible, so that all of it must be."""
        if not transaction.may_commit:
            self.expect(f"{what} is visible, but nobody asked to commit {transaction}")
        transaction.is_committed = True
