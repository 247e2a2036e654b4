"""How the costs of each member grow from 4 to 32 members with 1,000 tenants, in the simulator."""

import asyncio

from woodpecker.bench.append import Say
from woodpecker.bench.company.costs import company_costs
from woodpecker.bench.distant.topics import scaled
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan

FEW, MANY, TENANTS = 4, 32, 1_000
GROWTH = 1.5
# The target is no growth. A death can fall anywhere between two heartbeats.
SAME = 1.25


async def measure(_base: str, plan: Plan, say: Say) -> list[Found]:
    """Run the same steps with two numbers of members, and compare their costs."""
    members = max(2 * FEW, scaled(MANY, plan))
    tenants = max(2 * members, scaled(TENANTS, plan))
    say(f"{FEW} and {members} members")
    few = await asyncio.to_thread(company_costs, FEW, tenants)
    many = await asyncio.to_thread(company_costs, members, tenants)

    def growth(what: str, field: str, unit: str, target: float | None, scale: float = 1) -> Found:
        small, large = getattr(few, field) / scale, getattr(many, field) / scale
        ours, limit = f"{large:.2f} {unit}", f"{FEW} members: {small:.2f} {unit}"
        return Found(goal=Goal(what, target, "x"), value=large / small, ours=ours, limit=limit)

    title = f"{members} members with {tenants:,} idle tenants, PUT 60 ms (model)"
    return [
        growth(f"{title}: a member's bucket requests", "bucket_requests_s", "a second", GROWTH),
        growth("a member's messages to other members", "messages_s", "a second", GROWTH),
        growth("those of the coordinator", "most_messages_s", "a second", None),
        growth("a member's objects in memory", "memory_bytes", "MB", GROWTH, 1e6),
        growth("those of the largest member", "most_memory_bytes", "MB", GROWTH, 1e6),
        growth("until a member's topics are back after a crash", "crash_s", "s", SAME),
        growth("the same after its machine has stopped", "power_cut_s", "s", SAME),
        growth("the same if it was the coordinator", "coordinator_s", "s", SAME),
    ]
