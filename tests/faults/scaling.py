"""Starts and stops members without disks as an autoscaler would, with no administrative command.

The members use an imitated distant bucket, which needs `make servers`. The command also fails if the
load spreads late, the PUTs do not return, or a planned stop pauses clients for over three seconds.
Those targets need a quiet machine.
"""

import asyncio
import re
import time
from collections import deque

from tests.faults.surroundings import shares, start_bucket
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.load import Load
from tests.kit.rig.run import TIED, Failed

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.streaming.coordinator.term import GAUGES_MS
from woodpecker.testing.servers.process import free_port
from woodpecker.testing.servers.relay import Relay, listen_on
from woodpecker.testing.servers.seaweed import SeaweedServer

PEAK = 4
SPREAD_S, MOST_SHARES = 120, 1.5
SETTLE_S, MOST_PUTS, RATE_WINDOW_S = 180, 1.15, 15
PAUSE_S, PATIENCE_S = 3, 300
# About 130 messages a second are enough for automatic splits, and keep every log busy. One idempotent
# producer has only five requests in flight, so some logs would wait for it.
EVEN = {"partitions": 12, "rate": 48.0, "producers": 4, "pace_s": 2.0, "sizes": (1500,)}
# These are as many bytes, at a fraction of the CPU time. Logs idle, so the PUTs say little.
FEWER = EVEN | {"rate": 8.0, "producers": 1, "pace_s": 5.0, "sizes": (7000,)}
# The number of members with which each phase begins if it runs first.
PHASES = {"grow": 1, "stop-one": PEAK, "stop-three": PEAK, "shrink": 1, "replace": 1}
CYCLE = ("grow", "stop-one", "shrink", "grow", "replace")
NONE_GONE = re.compile(r'^woodpecker_stream_nodes\{standing="gone"\} 0', re.MULTILINE)


@scenario(
    flag("--phase", None, "run only this phase; repeatable", action="append", choices=PHASES),
    flag("--fewer", False, "send fewer and larger messages, for a busy machine"),
)
async def scaling(run, phase, fewer):
    """Take a cluster through 1, 4, 1, 4, 0 and 1 members."""
    run.patience_s, phases, enter = PATIENCE_S, phase or CYCLE, run.stack.enter_async_context
    bucket = await enter(delayed(await start_bucket(run, SeaweedServer), Distance(put_ms=PUT_MS)))
    # Clients know only two fixed addresses, which lead to a member as a load balancer's would.
    nowhere = TIED.address, free_port()
    relays = [await enter(Relay(nowhere, listener=listen_on(TIED.address))) for _ in range(2)]
    autoscaler = Autoscaler(run, bucket, relays, FEWER if fewer else EVEN)
    await autoscaler.begin(PHASES[phases[0]])
    for name in phases:
        async with run.fault(name):
            await getattr(autoscaler, name.replace("-", "_"))()


class Autoscaler:
    """Has a method for each phase. No member's name or port is used twice."""

    def __init__(self, run, bucket, relays, plan):
        self._run, self._bucket, self._relays, self._first_rate = run, bucket, relays, None
        settings = None if run.is_heavy else {}
        self._cluster = Cluster(run, bucket.url, journal=False, settings=settings)
        brokers, addresses = ([f"{TIED.address}:{relay.port}"] for relay in relays)
        self._load = Load(run, brokers, addresses, kafka={}, reopen_s=0, **plan)

    async def begin(self, count):
        await self._grow_to(count)
        await self._load.start()
        busy = min(count, self._load.plan.logs)
        await self._spreads(lambda found: sum(map(bool, found)) >= busy)
        await self._load.progress()
        if count == 1 and self._run.has_targets:
            self._first_rate = await self._put_rate()

    async def grow(self):
        began_s = time.monotonic()
        await self._grow_to(PEAK)
        await self._spreads(lambda found: 0 < min(found) <= max(found) <= MOST_SHARES / PEAK)
        self._judge("seconds until the load has spread", time.monotonic() - began_s, SPREAD_S)

    async def stop_one(self):
        """Stop the coordinator, which has the most to hand over."""
        members, began_s = await self._coordinator_first(), time.monotonic()
        await self._remove(stopped=members[:1])
        await self._load.progress()
        pauses = self._load.pauses(began_s)
        for client in ("kafka", "groups", "queue"):
            self._judge(f"seconds that {client} paused", pauses[client], PAUSE_S)

    async def stop_three(self):
        await self._remove(stopped=(await self._coordinator_first())[:3])

    async def shrink(self):
        if len(self._cluster.members) == 1:
            await self.grow()
        (coordinator, *others, _), began_s = await self._coordinator_first(), time.monotonic()
        await self._remove(killed=[coordinator], stopped=others)
        await self._settle(began_s)

    async def replace(self):
        members, began_s = await self._coordinator_first(), time.monotonic()
        await self._remove(stopped=members[::2], killed=members[1::2])
        await self._grow_to(1)
        await self._settle(began_s)

    async def _grow_to(self, count):
        assert not self._cluster.crashes(), "starting a member again would hide its exit"
        await self._cluster.start(count)
        self._route()

    async def _remove(self, *, stopped=(), killed=()):
        """Send SIGTERM and SIGKILL at the same moment, and wait until the processes have ended."""
        for member in (*stopped, *killed):
            self._cluster.members.remove(member)
        self._route()
        await asyncio.gather(*(one.stop() for one in stopped), *(one.kill() for one in killed))

    def _route(self):
        kafka, native = self._relays
        for last in self._cluster.members[-1:]:
            kafka.target, native.target = (TIED.address, last.kafka_port), (TIED.address, last.port)

    async def _coordinator_first(self):
        leads = {member: (await member.status())["leader"] for member in self._cluster.members}
        return sorted(leads, key=leads.get, reverse=True)

    async def _spreads(self, is_even):
        async def uneven():
            found = await shares(self._load, self._cluster.members)
            return None if is_even(found) else found

        await self._run.until_none(uneven, "the load has not spread", poll_s=2)

    async def _settle(self, began_s):
        await self._load.progress()
        await asyncio.gather(self._departed_vanish(began_s), self._bill_returns(began_s))

    async def _departed_vanish(self, began_s):
        [member] = self._cluster.members

        async def are_forgotten():
            if (await member.metrics())["stream_member_down"]:
                raise Failed("alert", "a departed member would raise WoodpeckerMemberDown")
            return NONE_GONE.search(await member.page("metrics") or "")

        # The gauge is refreshed only now and then, so a new coordinator's first value says nothing.
        await asyncio.sleep(2 * GAUGES_MS / 1000)
        await self._run.until(are_forgotten, "departed members are forgotten", poll_s=2)
        self._judge("seconds until the departed are gone", time.monotonic() - began_s, SETTLE_S)

    async def _bill_returns(self, began_s):
        if self._first_rate is not None:
            most, latest_s = MOST_PUTS * self._first_rate, began_s + SETTLE_S - RATE_WINDOW_S
            await self._put_rate(lambda rate: rate <= most or time.monotonic() > latest_s)
            # That window was chosen for being low, so a fresh one is judged.
            self._judge("PUTs a second", await self._put_rate(), most)

    async def _put_rate(self, is_final=lambda _: True):
        """Measure the PUTs a second over a sliding window, until a rate is final."""
        counts = deque(maxlen=RATE_WINDOW_S + 1)
        while True:
            counts.append(((await self._bucket.traffic()).requests["put"], time.monotonic()))
            (first, began), (last, now) = counts[0], counts[-1]
            if len(counts) == counts.maxlen and is_final(rate := (last - first) / (now - began)):
                return rate
            await asyncio.sleep(1)

    def _judge(self, what, value, most):
        self._run.say(text := f"{value:.1f} {what}, at most {most:.1f}")
        self._run.target(value <= most, text)
