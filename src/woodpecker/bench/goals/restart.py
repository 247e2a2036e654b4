"""How long a rolling restart of three members on the distant bucket delays a Kafka producer.

The members are real processes, and the bucket holds their metadata too.
"""

from __future__ import annotations

import asyncio
from statistics import median

from woodpecker.bench.append import Say
from woodpecker.bench.distant.cluster import MEMBERS, distant_cluster
from woodpecker.bench.distant.steady import SteadyProducer
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic

RESTART = Goal("rolling restart of 3 members, PUT 60 ms, longest Kafka acknowledgement", 2, " s")

PARTITIONS, RATE = 6, 100.0


async def measure(base: str, _plan: Plan, say: Say) -> list[Found]:
    """Restart each member once, and wait each time until a log has moved back to it."""
    async with distant_cluster(base) as (_, members):
        addresses = ",".join(one.kafka for one in members)
        topic = await asyncio.to_thread(make_topic, addresses, {}, PARTITIONS)
        producer = SteadyProducer(addresses, topic, PARTITIONS, RATE)
        async with producer.sending():
            await producer.settle(leaders=MEMBERS)
            usual, longest = median(producer.delays), list[float]()
            for number, member in enumerate(members, 1):
                say(f"restarting member {number}")
                first = len(producer.delays)
                await member.stop()
                await member.start()
                await producer.settle(leaders=MEMBERS)
                longest.append(max(producer.delays[first:]))
    each = ", ".join(f"{seconds:.1f}" for seconds in longest)
    limit = f"p50 before: {usual * 1000:.0f} ms"
    return [Found(goal=RESTART, value=max(longest), ours=f"by member {each} s", limit=limit)]
