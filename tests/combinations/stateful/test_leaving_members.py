"""A member that leaves its group while the coordinator moves is gone at every later coordinator."""

import asyncio
from contextlib import suppress

import pytest
from tests.combinations.stateful.search import run
from tests.combinations.stateful.step import parse
from tests.kit.kafka_sim.client import GROUP, Failed, SimClient
from tests.kit.kafka_sim.ledger import Ledger
from tests.tiers import first_in_ci

from woodpecker.kafka.groups.consumer import JOIN, LEAVE
from woodpecker.kafka.wire.consumer_groups_api import ConsumerHeartbeatRequest

MEMBERS, APART_S = 200, 0.000_3
REFUSED = "ConsumerHeartbeatRequest: NOT_COORDINATOR"


class LeaveDuringMoves:
    """Members leave in quick succession, so that some meet each step of the handover."""

    async def run(self, trial):
        cluster = trial.cluster
        clients = [SimClient(cluster.town, Ledger(()), cluster.application) for _ in range(MEMBERS)]

        async def heartbeat(number, epoch):
            request = ConsumerHeartbeatRequest(
                group_id="billing",
                member_id=str(number),
                member_epoch=epoch,
                rebalance_timeout_ms=60_000,
                subscribed_topic_names=["orders"],
            )
            await clients[number].to_coordinator(GROUP, "billing", request)

        async def leave(number):
            await asyncio.sleep(number * APART_S)
            # Clients give up at any error that is not retriable.
            with suppress(Failed):
                await heartbeat(number, LEAVE)

        await asyncio.gather(*(heartbeat(number, JOIN) for number in range(MEMBERS)))
        refusals = cluster.town.coverage[REFUSED]
        leaving = asyncio.gather(*map(leave, range(MEMBERS)))
        await asyncio.sleep(MEMBERS * APART_S / 4)
        await asyncio.gather(cluster.move("p0"), leaving)
        refusals = cluster.town.coverage[REFUSED] - refusals
        assert 0 < refusals < MEMBERS, "the handover must begin while the members leave"
        await cluster.move("p0")
        for number in range(MEMBERS):
            with pytest.raises(Failed, match="UNKNOWN_MEMBER_ID"):
                await heartbeat(number, LEAVE)


@pytest.mark.deep
@pytest.mark.parametrize("seed", first_in_ci(1, range(3)))
def test_no_leave_is_lost_in_a_move(seed):
    failure = run([*parse(f"Setup(members=2, logs=1, {seed=})"), LeaveDuringMoves()])
    assert failure is None, str(failure)
