"""Three nodes of ``examples/milvus_lite_node.py`` serve ``pymilvus``, on three real members."""

import asyncio
import shutil
import sys
from importlib.util import find_spec

from tests.faults import milvus_traps
from tests.faults.accounts import leader_of
from tests.faults.bank import check_mode, new_store, start_in_mode
from tests.faults.milvus_traps import LOADING, SAVING, UPLOADING, WRITING, last_words
from tests.kit.faults.service_runs import kill_for_a_while
from tests.kit.milvus_nodes import EXAMPLE
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.run import TIED, Failed

import woodpecker as wp
from woodpecker.testing.servers.process import ServerProcess, free_port

CHANNEL = "milvus"
TRAPPED = {f"node killed while {one}": one for one in (WRITING, SAVING, UPLOADING, LOADING)}
STRIKES = (*TRAPPED, "folder deleted", "leader killed", "everything killed")


class Node(ServerProcess):
    """The unchanged example, in a process that has the traps of ``milvus_traps``."""

    def __init__(self, run, name, addresses, traps):
        port, self.name, self.folder = free_port(), name, run.directory / name / "folder"
        self.uri, self._log_from = f"http://127.0.0.1:{port}", 0
        argv = [sys.executable, "-P", milvus_traps.__file__, traps, EXAMPLE, ",".join(addresses)]
        argv += [self.folder, "--port", port, "--channel", CHANNEL, "--snapshot-every", 20]
        super().__init__([*map(str, argv)], ready_url="", data_dir=self.folder.parent, host=TIED)
        run.stack.push_async_callback(self.kill)

    def spawn(self):
        self._log_from = self.log_file.stat().st_size if self.log_file.exists() else 0
        super().spawn()

    @property
    def output(self):
        """What it has printed since its last start."""
        return self.log_file.read_bytes()[self._log_from :].decode(errors="replace")

    @property
    def is_serving(self):
        return self.is_running and f"serving on {self.uri}" in self.output


class Database:
    """The nodes, and what the service knows about them."""

    def __init__(self, run, cluster):
        self.run, self.cluster, self.traps = run, cluster, run.directory / "traps"
        self.traps.mkdir()
        self.nodes = [Node(run, f"node-{n}", cluster.addresses, self.traps) for n in (1, 2, 3)]

    def connect(self):
        return wp.streaming.connect(self.cluster.addresses, timeout_s=self.run.patience_s)

    async def logs(self):
        async with self.connect() as client:
            return {(await client.open_channel(CHANNEL)).pchannel}

    def check_running(self):
        for node in self.nodes:
            if not node.is_running:
                raise Failed("errors", f"{node.name} has exited: {node.output[-3000:]}")

    async def start(self, *nodes):
        def starting():
            self.check_running()
            return [node.name for node in nodes if not node.is_serving]

        for node in nodes:
            node.spawn()
        await self.run.until_none(starting, "these nodes do not serve")

    async def progress(self, clients):
        """Wait until each node has taken a write and a search, and one has saved a snapshot."""

        def idle():
            self.check_running()
            return clients.idle_since(before)

        async def newest():
            saved = (saved for one in await channel.replicas() for saved in one.snapshots)
            return max((one.number for one in saved), default=-1)

        async def has_saved():
            return not idle() and await newest() > number

        async with self.connect() as client:
            channel = await client.open_channel(CHANNEL)
            before, number = clients.progress.copy(), await newest()
            await self.run.until_none(idle, "these calls do not succeed")
            await self.run.until(has_saved, "a node has saved another snapshot", poll_s=0.5)

    async def next_to_exit(self, expectation):
        await self.run.until(lambda: not all(one.is_running for one in self.nodes), expectation)
        return next(node for node in self.nodes if not node.is_running)

    async def check_trimmed(self):
        """Otherwise the nodes could have done without their snapshots."""
        async with self.connect() as client:
            channel = await client.open_channel(CHANNEL)
            offsets = [one.offset async for one in channel.consume(end="tail")]
        self.run.check(0 not in offsets, "the channel is trimmed behind the snapshots")


@scenario(
    flag("--mode", "quorum", choices=("object", "quorum")),
    flag("--strikes", len(STRIKES), "kills and deletions"),
    why_not=lambda: None if find_spec("milvus_lite") else "it needs milvus-lite and pymilvus",
    has_cluster=False,
)
async def milvus(run, mode, strikes):
    """Kill nodes of Milvus Lite while they write, save and load, and kill their members."""
    from tests.faults.milvus_clients import Clients

    cluster = Cluster(run, await new_store(run, mode), journal=mode == "quorum")
    for _ in range(3):
        cluster.add()
    await start_in_mode(cluster, mode)
    database = Database(run, cluster)
    await database.start(*database.nodes)
    clients = Clients(run, database.nodes)
    clients.start()
    await database.progress(clients)
    for name in run.in_turn(STRIKES, strikes):
        async with run.fault(name):
            await _strike(database, name)
        await database.progress(clients)
    await clients.finish()
    await database.check_trimmed()
    await check_mode(database, mode)
    for node in database.nodes:
        run.check("Traceback" not in node.log_file.read_text(), f"see {node.log_file}", "errors")


async def _strike(database, name):
    run, node = database.run, database.run.rng.choice(database.nodes)
    if name in TRAPPED:
        await _trap(database, TRAPPED[name], node)
    elif name == "folder deleted":
        # The node is still at work, so it may add files meanwhile.
        await asyncio.to_thread(shutil.rmtree, node.folder, ignore_errors=True)
        await run.until(lambda: not node.is_running, f"{node.name} stops without its folder")
        shutil.rmtree(node.folder, ignore_errors=True)
        await database.start(node)
    elif name == "leader killed":
        await kill_for_a_while(run, await leader_of(database), most_s=2)
    else:
        await asyncio.gather(database.cluster.kill(), *(one.kill() for one in database.nodes))
        await database.cluster.start()
        await database.start(*database.nodes)


async def _trap(database, phase, loader):
    """Kill the first node that reaches a phase. Only one that starts loads a snapshot."""
    (database.traps / phase).touch()
    if phase == LOADING:
        await kill_for_a_while(database.run, loader, most_s=1)
    node = await database.next_to_exit(f"a node is killed while {phase}")
    if last_words(phase) not in node.output:
        raise Failed("errors", f"{node.name} has exited before {phase}: {node.output[-3000:]}")
    await database.start(node)
