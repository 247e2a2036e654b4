"""The service of ``streaming.py`` made of members: each is node, coordinator and LogStore node in one."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

from woodpecker.testing.internal.faults.places import TIED, RunStore
from woodpecker.testing.internal.faults.streaming import STRIKES, Service, struck
from woodpecker.testing.internal.rig.report import Report
from woodpecker.testing.servers.member import MemberNode
from woodpecker.testing.servers.relay import Relay, listen_on


class MembersPlace(RunStore):
    """Each member reaches etcd, and others its channels, through a relay."""

    def __init__(self, directory: Path, *, seed: int) -> None:
        super().__init__("quorum", directory, seed=seed)
        self.members: list[MemberNode] = []
        self.to_channels: dict[str, Relay] = {}
        self.to_etcd: dict[str, Relay] = {}
        self._relays = AsyncExitStack()

    async def make_node(self, name: str) -> MemberNode:
        """At 127.0.1.N; relays stand before it, at 127.0.0.N."""
        number = int(name.rpartition("-")[2])
        outside, (host, _, port) = f"127.0.0.{number}", self.etcd.endpoint.rpartition(":")
        to_etcd = Relay((host, int(port)), listener=listen_on("127.0.0.1"))
        node = MemberNode(
            name,
            self._directory,
            store=self.url,
            metadata=f"etcd://127.0.0.1:{to_etcd.port}/run",
            host=replace(TIED, address=f"127.0.1.{number}"),
            behind=outside,
            serves_kafka=True,
        )
        inside = node.http.rpartition(":")[0]
        door = Relay((inside, node.channels_port), listener=listen_on(outside, node.channels_port))
        journal = Relay((inside, node.port), listener=listen_on(outside, node.port))
        for relay in (to_etcd, door, journal):
            await self._relays.enter_async_context(relay)
        self.to_etcd[name], self.to_channels[name] = to_etcd, door
        self.members.append(node)
        return node

    async def __aexit__(self, *exc: object) -> None:
        await super().__aexit__(*exc)
        await self._relays.aclose()


class MembersService(Service):
    """What is struck. The place starts and ends it."""

    def __init__(self, place: MembersPlace, rng: random.Random) -> None:
        self.place = place
        self.rng = rng
        self.loaded = []
        self.nodes = self.coordinators = self._members = place.members
        self.doors, self.to_etcd = place.to_channels, place.to_etcd

    @property
    def strikes(self) -> Sequence[str]:
        """A node and a coordinator at once may be the same member."""
        return [name for name in STRIKES if name != "both killed"]

    @property
    def addresses(self) -> list[str]:
        """Of all of them."""
        return [member.channels for member in self._members]

    async def start(self) -> None:
        """It runs."""

    async def end(self) -> None:
        """It ends with its place."""


async def streaming_members(
    directory: Path, *, strikes: int, channels: int, loaded: int, seed: int, command: str
) -> Report:
    """As ``streaming.streaming``."""
    report = Report(title="streaming service of members", seed=seed, command=command)
    began_s = time.monotonic()
    async with MembersPlace(directory, seed=seed) as place:
        service = MembersService(place, random.Random(seed))
        await struck(service, report, strikes=strikes, channels=channels, loaded=loaded)
    report.seconds = time.monotonic() - began_s
    return report
