"""Users whose rights change all the time, and who try what they may not do."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import AGAIN_S, SlotDialer, Town, created

from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import MEMBER, Grant, Right, Rules, Who
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords

SHARED = "ch0"  # what they may read now and then
READ = Grant(right=Right.READ, names=SHARED)
OWN = (Right.READ, Right.WRITE, Right.MANAGE)
SETTLE_S = 120.0  # virtual: what was changed counts by then, once there are no faults


def _own(slot: str) -> str:
    return f"own.{slot}"


def _rules(town: Town) -> AccessRecords:
    """As a person has them at his commands, whose store is never away."""
    return AccessRecords(StreamRecords(town.records, town.runtime), town.runtime)


async def invite(town: Town) -> None:
    """They are users before the service starts, so that it is open to nobody at any time."""

    def decide(before: Rules) -> Rules:
        for number in range(town.plan.guests):
            grants = [Grant(right=right, names=_own(f"v{number}")) for right in OWN]
            before = users.with_user(before, f"v{number}", grants=grants)
        return before

    if town.plan.guests:
        await _rules(town).change(decide)


class GuestUser:
    """One of them."""

    def __init__(self, town: Town, machine: Machine, name: str) -> None:
        self._town = town
        self._machine = machine
        self._slot = machine.name.partition(".")[0]
        self._sent = 0

    def _client(self, who: Who) -> StreamingClient:
        dialer = SlotDialer(self._town, self._machine.name, Principal(who=who))
        return self._town.client(self._machine, timeout_s=5.0, dialer=dialer)

    async def main(self) -> None:
        """Try things until the end, then see that the last word on rights counts."""
        rng = self._machine.rng
        async with self._client(Who(user=self._slot)) as client, self._client(MEMBER) as member:
            await created(self._town, member, SHARED)
            while not self._machine.is_over:
                await asyncio.sleep(rng.expovariate(1.0))
                act = rng.choice((self._look, self._write, self._reach, self._change))
                try:
                    await act(client)
                except WoodpeckerError:
                    self._town.coverage["guest: not done"] += 1
            for may_read in (True, False):
                await self._grant(may_read=may_read)
                await self._until(client, may_read=may_read)

    @property
    def _is_replaced(self) -> bool:
        """Another process has taken his place while he slept: that one has the last word on their rights."""
        return self._town.newest[self._slot] != self._machine.name

    async def _change(self, _: StreamingClient) -> None:
        await self._grant(may_read=self._machine.rng.random() < 0.5)
        self._town.coverage["guest: rights changed"] += 1

    async def _grant(self, *, may_read: bool) -> None:
        def decide(before: Rules) -> Rules:
            if self._is_replaced:
                return before
            if may_read:
                return users.granted(before, self._slot, [READ])
            has = READ in before.users[self._slot].grants
            return users.revoked(before, self._slot, [READ]) if has else before

        await _rules(self._town).change(decide)

    async def _look(self, client: StreamingClient) -> None:
        """He sees his own channel, and what he may read at times."""
        seen = set(await client.list_channels())
        if not seen <= {_own(self._slot), SHARED}:
            self._town.fail("S19", f"{self._slot} sees {sorted(seen)}")
        self._town.coverage["guest: looked"] += 1

    async def _write(self, client: StreamingClient) -> None:
        channel = await client.create_channel(_own(self._slot), exist_ok=True)
        async with channel.producer() as producer:
            self._sent += 1
            await producer.send(f"{self._slot} {self._sent}".encode())
        async for batch in channel.consume_batches(end="tail"):
            for message in batch:
                if not message.payload.startswith(f"{self._slot} ".encode()):
                    self._town.fail("S19", f"{self._slot} reads {message.payload!r} in his own")
        self._town.coverage["guest: wrote"] += 1

    async def _reach(self, client: StreamingClient) -> None:
        """What nobody has ever granted him."""
        other = _own(f"v{self._town.plan.guests}x")

        async def write() -> None:
            async with (await client.open_channel(SHARED)).producer() as producer:
                await producer.send(b"by a guest")

        deeds: dict[str, Callable[[], Awaitable[object]]] = {
            "delete": partial(client.delete_channel, SHARED),
            "create": partial(client.create_channel, other),
            "broadcast": partial(client.broadcast, [SHARED], b"by a guest", key=self._slot),
            "write": partial(write),
        }
        name = self._machine.rng.choice(list(deeds))
        try:
            await deeds[name]()
        except InvalidRequest, NotFound:
            self._town.coverage["guest: refused"] += 1
        else:
            self._town.fail("S19", f"{self._slot} could {name} what is not his")

    async def _until(self, client: StreamingClient, *, may_read: bool) -> None:
        end_s = self._town.loop.time() + SETTLE_S
        while not self._is_replaced and await self._reads(client) is not may_read:
            if self._town.loop.time() > end_s:
                text = "cannot read although he may" if may_read else "reads although he may not"
                self._town.fail("S19", f"{self._slot} {text}")
                return
            await asyncio.sleep(AGAIN_S)

    async def _reads(self, client: StreamingClient) -> bool | None:
        """None: nobody answers now."""
        try:
            channel = await client.open_channel(SHARED)
            async for _ in channel.consume_batches(end="tail"):
                pass
        except InvalidRequest, NotFound:
            return False
        except WoodpeckerError:
            return None
        return True
