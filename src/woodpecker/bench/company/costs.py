"""What each member of a simulated cluster costs while its tenants are idle, and what a death costs."""

import asyncio
import gc
import logging
import sys
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, replace
from types import CodeType, FrameType, FunctionType, ModuleType

from woodpecker.base.runtime.waves import in_pool, together
from woodpecker.bench.company.cluster import POLL_S, RunningMember, SimulatedCluster, run_simulated
from woodpecker.bench.company.tenants import PATIENCE_S, Tenant, with_tenants
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.errors import Unavailable
from woodpecker.streaming.metadata.access import KNOWN_MS
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.pipe import Pipe
from woodpecker.testing.virtual import VirtualRuntime

TENANTS_AT_ONCE = 250
# By then the messages are archived, and the coordinator has stopped looking for new members.
SETTLE_S, IDLE_S = 240.0, 60.0
RECOVER_S = 15.0  # between deaths
# The members share these, or reach each other through them.
_NOT_OWN = (
    type, ModuleType, CodeType, FrameType, Context, logging.Logger, asyncio.AbstractEventLoop, ModelBucket,
    VirtualRuntime, MemoryNetwork, Pipe, SimulatedCluster,
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class CompanyCosts:
    """What one run has found. Times are virtual.

    Attributes:
        bucket_requests_s, messages_s: the mean of an idle member. Messages go to other members.
        most_messages_s: the same for the member that sends the most, which is the coordinator.
        memory_bytes, most_memory_bytes: the objects of the average member and of the largest.
        crash_s, power_cut_s, coordinator_s: from a death until the member's topics take messages.
    """

    bucket_requests_s: float
    messages_s: float
    most_messages_s: float
    memory_bytes: float
    most_memory_bytes: int
    crash_s: float
    power_cut_s: float
    coordinator_s: float


def company_costs(
    members: int, tenants: int, *, settle_s: float = SETTLE_S, idle_s: float = IDLE_S, seed: int = 0
) -> CompanyCosts:
    """Let the tenants move in and fall idle, and then kill three members in turn.

    Every log holds groups, so every member also measures lag. In a running loop, call it in a thread.

    Raises: Unavailable: a tenant was not served.
    """

    async def run() -> CompanyCosts:
        bucket = ModelBucket(Distance(put_ms=PUT_MS, seed=seed))
        cluster = SimulatedCluster(bucket, replace(DEFAULTS, pchannels=members))
        await together(cluster.start, [f"member-{n}" for n in range(1, members + 1)])
        # A log that is still being created would get no topic.
        await _until_all_lead(cluster)
        clients = await _move_in(cluster, tenants)
        await asyncio.sleep(settle_s)
        return await _measure(cluster, clients, idle_s)

    return run_simulated(run)


async def _until_all_lead(cluster: SimulatedCluster) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not all(one.logs for one in cluster.members.values()):  # noqa: ASYNC110  nothing signals it
            await asyncio.sleep(POLL_S)


async def _move_in(cluster: SimulatedCluster, count: int) -> list[Tenant]:
    names, first = [f"team-{n:04}" for n in range(count)], next(iter(cluster.members.values()))
    await first.member.access.change(lambda rules: with_tenants(rules, names))
    await asyncio.sleep(KNOWN_MS / 1000)
    tenants = [Tenant(cluster, name) for name in names]
    await in_pool(Tenant.move_in, tenants, TENANTS_AT_ONCE)
    return tenants


async def _measure(cluster: SimulatedCluster, tenants: list[Tenant], idle_s: float) -> CompanyCosts:
    traffic, sent = cluster.bucket.traffic(), cluster.sent.copy()
    await asyncio.sleep(idle_s)
    traffic, sent = cluster.bucket.traffic() - traffic, cluster.sent - sent
    sizes = [_size_bytes(member) for member in cluster.members.values()]
    return CompanyCosts(
        bucket_requests_s=traffic.requests.total() / idle_s / len(sizes),
        messages_s=sent.total() / idle_s / len(sizes),
        most_messages_s=max(sent.values()) / idle_s,
        memory_bytes=sum(sizes) / len(sizes),
        most_memory_bytes=max(sizes),
        crash_s=await _outage_s(cluster, tenants, cluster.crash),
        power_cut_s=await _outage_s(cluster, tenants, cluster.cut_power),
        coordinator_s=await _outage_s(cluster, tenants, cluster.cut_power, is_coordinator=True),
    )


async def _outage_s(
    cluster: SimulatedCluster,
    tenants: list[Tenant],
    kill: Callable[[str], None],
    *,
    is_coordinator: bool = False,
) -> float:
    """Kill a member, and return the time until each of its logs has taken a message. Restart it."""
    now = asyncio.get_running_loop().time
    # A member that was restarted gets its logs back after a while.
    await _until_all_lead(cluster)
    await asyncio.sleep(RECOVER_S)
    victim = next(one for one in cluster.members.values() if one.is_coordinator == is_coordinator)
    affected, begin = _one_tenant_of_each_log(victim, tenants), now()
    kill(victim.name)
    await together(Tenant.write, affected)
    outage_s = now() - begin
    if not is_coordinator:
        await cluster.start(victim.name)
    return outage_s


def _one_tenant_of_each_log(member: RunningMember, tenants: list[Tenant]) -> list[Tenant]:
    assert member.member.node is not None
    by_topic = {tenant.topic: tenant for tenant in tenants}
    leaders = [owner.serving for owner in member.member.node.owners.values() if owner.serving]
    found = [
        by_topic[channel.name]
        for leader in leaders
        for channel in list(leader.sequencer.fold.vchannels.values())[:1]
    ]
    if not found:
        raise Unavailable(f"{member.name} leads no topic: simulate more tenants")
    return found


def _size_bytes(member: RunningMember) -> int:
    """Add up the objects that a member refers to, without the code and its global variables."""
    modules = [module for name, module in sys.modules.items() if name.startswith("woodpecker")]
    seen, size_bytes = {id(value) for module in modules for value in vars(module).values()}, 0
    found: list[object] = [member]
    while found:
        fresh = {id(one): one for one in found if id(one) not in seen}
        seen.update(fresh)
        own = [one for one in fresh.values() if not isinstance(one, _NOT_OWN)]
        size_bytes += sum(map(sys.getsizeof, own))
        found = gc.get_referents(*(one for one in own if not isinstance(one, FunctionType)))
        found += [one.__closure__ for one in own if isinstance(one, FunctionType)]
    return size_bytes
