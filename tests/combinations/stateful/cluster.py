"""The service under test: the simulator's members on virtual time, and a console for them."""

import asyncio
import itertools
import random
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import msgspec
from tests.kit.kafka_sim.ailments import ailing
from tests.kit.sim.fleet import Fleet
from tests.kit.stream_sim import brokers
from tests.kit.stream_sim.plan import Plan
from tests.kit.stream_sim.town import Town, serve

from woodpecker.base.security.credentials import Access
from woodpecker.log.client import Client
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.rules.disk_space import DiskSpace
from woodpecker.log.rules.ids import Kind
from woodpecker.server.console import groups
from woodpecker.server.console.backend import Backend, View
from woodpecker.server.console.brokers import Brokers
from woodpecker.server.console.routes import ROUTES
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import DescribeCluster, Move
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.sim.gateway import Gateway
from woodpecker.testing.sim.weather import Weather
from woodpecker.tools import backup
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import DirectorySource

LARGE_BYTES = 3_000
# A leader that takes over sooner than this has ticks ahead of the clock, so times would be inexact.
TICK_STEP_S = 3
# The time that new leaders get to finish what a crash has interrupted.
RECOVERY_S = 5

_SETTINGS = replace(
    DEFAULTS,
    beat_ms=2_000,
    session_ttl_ms=6_000,
    chunk_from_bytes=2_000,
    chunk_bytes=1_000,
    tick_step_us=TICK_STEP_S * 1_000_000,
)
_EAGER_ARCHIVE = {
    "archive_interval_ms": 3_000,
    "archive_block_bytes": 700,
    "checkpoint_age_ms": 3_000,
    "free_interval_ms": 3_000,
    "free_patience_ms": 1,
    "archive_built_bytes": 700,
    "archive_slice_bytes": 4_500,
    "archive_object_bytes": 5_000,
    "archive_dead_age_ms": 12_000,
    # Trims take a log below this bound, and a few more batches above it.
    "archive_unjoined_slices": 4,
}


def fill(scheduler):
    """Let all work wait for a few milliseconds from now on, and longer for some kinds than others."""
    usual, loop = type(scheduler), asyncio.get_running_loop()

    class Full(usual):
        has_room = property(lambda _: False, lambda *_: None)

        def join(self, kind, *arguments):
            delay_ms = 1 + list(self.queues).index(kind) % 3
            loop.call_later(delay_ms / 1000, usual.join, self, kind, *arguments)

    if usual.__name__ != Full.__name__:
        scheduler.__class__ = Full


class _ShortDisk:
    """Its free space never changes, and makes a step of a few messages."""

    def name_of(self, storage):
        return "/disk"

    async def measure(self, storage):
        return DiskSpace(total_bytes=1_000_000, free_bytes=140_000, headroom_bytes=100_000)

    async def set_aside(self, storage, size_bytes):
        pass


def _give_short_disk(machine):
    places = machine.adapters()

    async def open_on_disk():
        env = await places.open()
        env.disks = _ShortDisk()
        return env

    machine.client = lambda background: Client(open_on_disk, places.close, background=background)


def _checking_gateway():
    class Counting(Gateway):
        def receive(self, key, data, checksum):
            if checksum and not key.startswith("probe/"):
                self.seen["checked uploads"] += 1
            return super().receive(key, data, checksum)

    return Counting(random.Random(0))


class Cluster:
    """One store and its members. A restore makes a new cluster."""

    def __init__(self, setup, name):
        eager = _EAGER_ARCHIVE | {"archive_min_age_ms": setup.archive_delay_s * 1000}
        settings = replace(
            _SETTINGS,
            pchannels=setup.logs,
            expected_nodes=setup.members,
            tail_bytes=setup.tail_bytes,
            **(eager if setup.eager_archive else {}),
        )
        if setup.budget_bytes:
            settings = replace(settings, budget_bytes=setup.budget_bytes)
        plan = Plan(members=setup.members, combined=True, net_ms=(0.1, 0.5), settings=settings)
        if setup.old_client:
            plan.old_clients = "a"
        self.town = Town(asyncio.get_running_loop(), f"{setup.seed} {name}", plan, None)
        if setup.checksums:
            self.town.gateway = _checking_gateway()
        self._numbers = itertools.count()
        self._members, self._is_full = {}, setup.is_full
        self._has_short_disk = setup.short_disk
        self.snapshot = None
        self._journals = Fleet(self.town, random.Random(0), lambda: (Weather(), Weather()))
        if setup.mode:
            self.town.kind = Kind.QUORUM if setup.mode == "object" else Kind.OBJECT
            self._journals.start(3, "j")
        self.application = self._new_machine("application")
        view = View(
            store=None,
            connect=self.connect,
            has_service=True,
            registry=None,
            gate=lambda: SimpleNamespace(is_open=True),
            locations={},
            access=Access(),
        )
        self._console = Backend(view, self.application.runtime)
        self._console.rules = self._rules

    async def _rules(self):
        town = self.town
        return await AccessRecords(StreamRecords(town.records, town.runtime), town.runtime).load()

    def _new_machine(self, name):
        return self.town.machine(f"{name}.{next(self._numbers)}", Weather(), Weather())

    def store(self, *, background=False):
        return self._new_machine("tool").client(background=background)

    async def connect(self):
        return self.town.client(self.application)

    async def start(self):
        """Start the members that do not run, and wait until every log has a leader."""
        await self._journals.wait_up()
        self.launch()
        await self._until_led()

    def launch(self):
        for name in self.town.addresses:
            if name not in self._members or self._members[name].has_ended:
                machine = self._members[name] = self._new_machine(name)
                if self._has_short_disk:
                    _give_short_disk(machine)
                machine.task = machine.process.start(serve(self.town, machine, name), "main")

    async def _until_led(self):
        while True:
            await asyncio.sleep(1)
            sides = [self.town.sides.get(one.name) for one in self._members.values()]
            if all(sides):
                owners = [one for side in sides for one in side.member.node.owners.values()]
                if 0 < len(await self._logs()) <= sum(one.serving is not None for one in owners):
                    break
        for side in sides if self._is_full else ():
            fill(side.member.node.scheduler)
        await asyncio.sleep(RECOVERY_S)

    async def ask(self, request):
        return await self._console.ask(request, "ask the coordinator")

    async def _logs(self):
        return (await self.ask(DescribeCluster())).pchannels

    async def modes(self):
        """Return the mode of the log that serves each partition."""
        catalog, found = Catalog(self.town.records, self.town.runtime), {}
        for _, leader in self.town.leaders():
            names = [one.name for one in leader.sequencer.fold.vchannels.values()]
            found |= dict.fromkeys(names, (await catalog.read(leader.log.name)).options.mode)
        return found

    def _chosen(self, member):
        machines = list(self._members.values())
        return machines if member is None else [machines[member % len(machines)]]

    async def kill(self, member=None):
        """Kill one member, or all of them. The others pause for ``TICK_STEP_S``."""
        for machine in self._chosen(member):
            machine.kill()
        for machine in self._members.values():
            machine.process.stop()
        await asyncio.sleep(TICK_STEP_S)
        for machine in self._members.values():
            machine.process.wake()

    async def stop(self, member=None):
        """Shut one member down in order, or all of them."""
        for machine in self._chosen(member):
            machine.should_end.set()
            await machine.task

    def ailing(self, name, ailment):
        """Return a context in which one member has trouble with the store."""
        return ailing(self.town, ailment, [self._members[name]], 1)

    async def move(self, pchannel):
        """Move a log to another member, if there is one."""
        (log,) = (one for one in await self._logs() if one.pchannel == pchannel)
        if others := [name for name in self._members if name != log.node]:
            await self.ask(Move(pchannel=pchannel, node=others[0]))
            await self._until_led()

    async def back_up(self, directory, slow_ms=0):
        """``slow_ms`` is the average time of the backup's requests for metadata."""
        weather = Weather(latency_ms=max(slow_ms / 2, 1))
        machine = self.town.machine(f"backup.{next(self._numbers)}", Weather(), weather)
        async with machine.client(background=False) as store:
            await backup.back_up(store, directory, lambda *_: None)

    async def restore(self, directory):
        await self._journals.wait_up()
        # The reference keeps its age limit.
        choices = Choices(confirms_users=True, keeps_expired=False)
        async with self._new_machine("restore").client(background=False) as store:
            await backup.restore(store, directory, lambda *_: None, choices=choices)

    async def bring_back(self, directory, name, client):
        """Restore one channel into this cluster."""
        source, parts = DirectorySource(directory), Parts(channels={name: name})
        async with self._new_machine("restore").client(background=False) as store:
            await restore_parts(
                store,
                client.environment,
                source,
                parts,
                lambda *_: None,
                Choices(keeps_expired=False),
            )

    async def close(self):
        await self._console.close()
        await self.kill()
        await self._journals.end()

    async def get(self, path, **query):
        """Answer a request to the console's API. Only HTTP and the login are left out."""
        route = next(one for one in ROUTES if one.method == "GET" and one.match(path) is not None)
        asked = msgspec.convert(route.match(path) | query, route.takes)
        with patch.object(asyncio.get_running_loop(), "create_connection", self._connect_to_broker):
            return await route.work(self._console, asked)

    async def _connect_to_broker(self, new_protocol, host, _port, **_options):
        client = new_protocol()
        broker = self.town.sides[self._members[host].name].server.connect("")
        return _Socket(client, broker), client


class _Socket(asyncio.Transport):
    """Both ends of a connection. The console calls ``write``, and the broker ``writelines``."""

    def __init__(self, client, broker):
        super().__init__({"peername": ("console", 1), "socket": self})
        self._client, self._broker = client, broker
        self._is_closed = False
        client.connection_made(self)
        broker.connection_made(self)

    def write(self, data):
        self._broker.get_buffer(-1)[: len(data)] = data
        self._broker.buffer_updated(len(data))

    def writelines(self, parts):
        self._client.data_received(b"".join(parts))

    def setsockopt(self, *_):
        pass

    def is_closing(self):
        return self._is_closed

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._client.connection_lost(None)
            self._broker.connection_lost(None)

    abort = close


class _BrokersWithHosts(brokers.SlotBrokers):
    async def all(self, listener):
        return [replace(one, host=one.node) for one in await super().all(listener)]


async def _first_broker(_backend):
    return Brokers([("n0", 0)], None, ())


async def _without_a_thread(_executor, work, *args):
    return work(*args)


@contextmanager
def without_threads_and_sockets(loop):
    """Let backups and the console run on virtual time."""
    with (
        patch.object(loop, "run_in_executor", _without_a_thread),
        patch.object(brokers, "SlotBrokers", _BrokersWithHosts),
        patch.object(groups, "brokers_of", _first_broker),
    ):
        yield
