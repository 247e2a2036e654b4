"""What an operator is told of three members that are partly broken, on virtual time."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.compatibility.golden.samples import NODE
from tests.unit.streaming.node import kit

from woodpecker.base.security.credentials import Access
from woodpecker.base.security.keyring import Keyring
from woodpecker.cli.cluster import status, stream_nodes
from woodpecker.server.console import overview
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend, View
from woodpecker.server.console.login import UsersOnly
from woodpecker.server.findings.attention import PROBLEM
from woodpecker.server.findings.findings import Survey
from woodpecker.server.findings.health_notices import silent_journals
from woodpecker.server.roles.troubles import Troubles
from woodpecker.streaming.auth.audit import PREFIX
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import events
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.member import Roles
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.repair.log_holds import pause_retention, resume_retention

pytestmark = pytest.mark.deep

SETTINGS = replace(DEFAULTS, pchannels=3, expected_nodes=3)
ACCESS = Access(secret=b"the secret of this cluster")
ANSWER = "refused, nothing happened"


class Cluster:
    """Members a, b and c. The first is the coordinator, and serves the console."""

    def __init__(self):
        self.shared, self.runtime = kit.Cluster(1), VirtualRuntime()
        self.network = MemoryNetwork(self.runtime)
        self.sites = {name: kit.Site(self.shared, n) for n, name in enumerate("abc", 1)}
        self.journal_fault = ""
        self.members = {}

    async def start(self, name, stack):
        client = await stack.enter_async_context(self.sites[name].client)
        roles, keyring = Roles(coordinator=name == "a", node=name), Keyring(ACCESS, self.runtime)
        member = SimulatedMember(client, self.network, name, SETTINGS, roles, keyring=keyring)
        self.members[name] = await stack.enter_async_context(member)
        return member

    async def store(self):
        return self.sites["a"].client

    async def connect(self, **options):
        return StreamingClient(
            self.network.dialer(), ["a"], runtime=self.runtime, settings=SETTINGS, **options
        )

    async def lose_store(self, names):
        for name, site in self.sites.items():
            site.on_objects.is_away = site.on_metadata.is_away = name in names
        await asyncio.sleep(100)

    async def problems(self):
        page = await overview.overview(self.backend, Asked())
        return [need.text for need in page.needs if need.level == PROBLEM]

    async def status(self, **surveyed):
        """Return the JSON and the lines of `status`, which itself can only dial real sockets."""
        client = await self.store()
        dialer = SimpleNamespace(endpoint=self.network.dialer().endpoint, can_dial=lambda _: True)
        records = await stream_nodes.records(client)
        seen = status.Cluster(
            members=[await stream_nodes.facts_of(record, dialer) for record in records],
            records=records, journals=[], answering=frozenset(), refusals={}, pchannels=[],
        )  # fmt: skip
        state = await self.backend.cluster()
        found = status._facts(client, seen, [], state, of_channels=[], survey=Survey(**surveyed))
        return found, status._lines({**found, "last_backup_at_ms": None})

    def series(self):
        return [one.labels for family in self.troubles.collect() for one in family.samples]

    async def audit(self):
        log = await self.sites["a"].client.open_log(PREFIX + "a")
        found = [events.read(entry.payload) async for entry in log.read()]
        return [event for event in found if event.who == "a"]


async def keep_writing(partition, is_over):
    sent = 0
    async with partition.producer() as producer:
        while not is_over.is_set():
            await producer.send(b"x")
            sent += 1
            await asyncio.sleep(5)
    assert len([one async for one in partition.consume(end="tail")]) == sent > 0


@asynccontextmanager
async def a_cluster(producers=3):
    cluster = Cluster()
    async with AsyncExitStack() as stack:
        first, *_ = [await cluster.start(name, stack) for name in "abc"]
        cluster.troubles = Troubles(first, "a", lambda: cluster.journal_fault)
        stack.callback(asyncio.create_task(cluster.troubles.run(cluster.runtime)).cancel)
        view = View(
            store=cluster.store, connect=cluster.connect, has_service=True, registry=None,
            gate=lambda: UsersOnly(first.authorizer), locations={}, access=ACCESS,
        )  # fmt: skip
        cluster.backend = Backend(view, cluster.runtime)
        stack.push_async_callback(cluster.backend.close)
        client = await stack.enter_async_context(await cluster.connect(timeout_s=600))
        channel = await client.create_channel("t", partitions=3)
        writers, is_over = await stack.enter_async_context(asyncio.TaskGroup()), asyncio.Event()
        for number in range(producers):
            writers.create_task(keep_writing(channel.partition(number), is_over))
        await asyncio.sleep(5)
        yield cluster
        assert await cluster.problems() == cluster.series() == []
        is_over.set()


@on_virtual_time
async def test_a_sick_member_is_named_with_the_answer_of_the_store():
    async with a_cluster() as cluster:
        await cluster.lose_store("b")
        (problem,), (series,) = await cluster.problems(), cluster.series()
        assert problem.startswith("Member b is sick") and ANSWER in problem
        assert (series["kind"], series["name"]) == ("member", "b") and ANSWER in series["reason"]
        page = await overview.members(cluster.backend, Asked())
        assert [one.state for one in page.members] == ["active", "sick", "active"]
        found, lines = await cluster.status()
        (sick,) = [one for one in found["members"] if one["sick"]]
        assert sick["name"] == "b" and ANSWER in sick["sick"]
        assert ["b", "b", "sick"] in [line.split()[:3] for line in lines]  # name, address, state
        assert any(line.startswith(problem) for line in lines)
        await cluster.lose_store("")
        began, ended, moved = await cluster.audit()
        assert (began.name, ended.name) == ("b", "b") and ANSWER in began.reason
        assert moved.what.startswith("moved log") and moved.what.endswith("to b")
        assert moved.reason == "the members had changed"


@on_virtual_time
async def test_a_member_that_is_too_old_for_the_store_raises_the_alert(monkeypatch):
    async with a_cluster(producers=0) as cluster:
        monkeypatch.setattr("woodpecker.streaming.node.service.LEVEL", LEVEL - 1)
        cluster.sites["d"] = kit.Site(cluster.shared, 4)
        async with AsyncExitStack() as stack:
            await cluster.start("d", stack)
            await asyncio.sleep(30)
            (series,) = cluster.series()
            assert (series["kind"], series["name"]) == ("member", "d")
            assert f"feature level {LEVEL}" in series["reason"]
        await asyncio.sleep(30)


@pytest.mark.parametrize("producers", [0, 3])
@on_virtual_time
async def test_a_store_that_fails_everybody_is_quoted_and_nobody_is_blamed(producers):
    async with a_cluster(producers) as cluster:
        await cluster.lose_store("abc")
        first, *_ = await cluster.problems()
        assert first.startswith("No member can use the store") and ANSWER in first
        assert [one["kind"] for one in cluster.series()] == ["store"]
        await cluster.lose_store("")
        trail = await cluster.audit()
        if producers:
            # Leaders that cannot write stop, so their logs are assigned anew and then evened out.
            trail = [event for event in trail if not event.what.startswith("moved log")]
        began, ended = trail
        assert ANSWER in began.reason and "works again" in ended.what


@on_virtual_time
async def test_a_broken_link_is_named():
    async with a_cluster() as cluster:
        cluster.network.hold("a", "c")
        await asyncio.sleep(60)
        assert "a cannot reach c" in (await cluster.problems())[-1]
        found, lines = await cluster.status()
        (need,) = [one for one in found["needs"] if "broken: a cannot reach c" in one["text"]]
        assert need["level"] == PROBLEM and any(line.startswith(need["text"]) for line in lines)
        assert {"kind": "link", "name": "from a to c", "reason": ""} in cluster.series()
        assert "from a to c" in [event.name for event in await cluster.audit()]
        cluster.network.release("a", "c")
        await asyncio.sleep(100)


@on_virtual_time
async def test_a_failing_journal_is_recorded_once():
    async with a_cluster() as cluster:
        for fault in ("its disk hangs", "it does not respond", ""):
            cluster.journal_fault = fault
            await asyncio.sleep(3)
        assert [event.reason for event in await cluster.audit()] == ["its disk hangs", ""]


def test_only_a_running_journal_without_heartbeats_is_silent():
    running = replace(NODE, is_up=True)
    assert not silent_journals([running], NODE.beat_at_ms + 15_000, PROBLEM)
    assert len(silent_journals([running, NODE], NODE.beat_at_ms + 60_000, PROBLEM)) == 1


@on_virtual_time
async def test_the_console_shows_a_hold_and_its_command_until_it_is_lifted():
    async with a_cluster(producers=0) as cluster:
        client = await cluster.store()
        await client.create_log("ledger", retention_bytes=1)
        await pause_retention(env := client.environment, await env.catalog.read("ledger"))
        page = await overview.overview(cluster.backend, Asked())
        (need,) = (one for one in page.needs if one.level == PROBLEM)
        assert need.command == "woodpecker repair --resume-retention ledger"
        await resume_retention(env, ["ledger"])
        await asyncio.sleep(60)


@on_virtual_time
async def test_no_member_of_a_stopped_service_is_said_to_serve():
    async with a_cluster(producers=0) as cluster:
        _, lines = await cluster.status(stop_reason="The service has stopped.")
        assert sum("waits for a repair" in line for line in lines) == 3
        assert status.STOPPED in lines
