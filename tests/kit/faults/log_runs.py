"""Scenarios with clients and checks of their own: those of plain logs, and a crowd of connections."""

from collections.abc import Awaitable, Callable
from functools import partial

from tests.kit.faults.clean_exit import clean_exit
from tests.kit.faults.cluster_kill import cluster_kill_loop
from tests.kit.faults.fight import fight
from tests.kit.faults.kafka_many import many
from tests.kit.faults.kill import kill_loop
from tests.kit.faults.node_loss import node_loss
from tests.kit.faults.nodes import STRIKES
from tests.kit.faults.outage import outages
from tests.kit.faults.partition import CLIENTS, hosts, partitions
from tests.kit.faults.paused import paused
from tests.kit.faults.places import MODES
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.report import Report
from tests.kit.rig.run import Run
from tests.kit.servers.network import Network, why_not

STORE = flag("--store", "file", choices=tuple(MODES))
MEMBERS = flag("--members", default=False, text="the nodes are members of a cluster")
ONLY = flag(
    "--only", [], "what may happen to the nodes of --store quorum (default: everything)",
    action="append", choices=[strike.name for strike in STRIKES],
)  # fmt: skip
plain = partial(scenario, has_cluster=False)


async def _adopt(
    run: Run, function: Callable[..., Awaitable[Report]], fault: str, **options: object
) -> None:
    """Make a function's report that of the run. Counts that begin with ``fault`` show its faults."""
    seed, command = run.report.seed, run.report.command
    run.report = await function(run.directory, seed=seed, command=command, **options)
    if any(name.startswith(fault) for name in +run.report.counts):
        run.struck("series of faults")


@plain(STORE, MEMBERS, ONLY, flag("--kills", 500), flag("--nodes", 3, "of --store quorum"))
async def kill(
    run: Run, *, store: str, members: bool, only: list[str], kills: int, nodes: int
) -> None:
    """Kill the writers of a log, and its nodes, at any moment."""
    if store == "quorum":
        loop = partial(cluster_kill_loop, nodes=nodes, only=only, of_members=members)
    else:
        loop = partial(kill_loop, kind=store)
    await _adopt(run, loop, "kills of", kills=kills)


@plain(STORE, flag("--seconds", 60.0), name="fight")
async def fighting(run: Run, store: str, seconds: float) -> None:
    """Have the writers of a log fence each other."""
    await _adopt(run, fight, "take-overs", kind=store, seconds=seconds)


@plain(STORE, flag("--times", 20), name="paused")
async def pausing(run: Run, store: str, times: int) -> None:
    """Pause a log's writer, and resume it too late."""
    await _adopt(run, paused, "meanwhile", kind=store, times=times)


@plain(flag("--of", "store", choices=("store", "etcd")), flag("--times", 22))
async def outage(run: Run, of: str, times: int) -> None:
    """Have SeaweedFS or etcd fail under a log's writer."""
    await _adopt(run, outages, "outage", metadata=of, times=times)


@plain(STORE, flag("--times", 200), name="exit")
async def exiting(run: Run, store: str, times: int) -> None:
    """Have programs append to a log and exit at once."""
    await _adopt(run, clean_exit, "entries found", kind=store, times=times)


@plain(MEMBERS, flag("--minutes", 10.0), why_not=why_not)
async def partition(run: Run, *, members: bool, minutes: float) -> None:
    """Cut and slow the network between a log's nodes. It needs root."""
    network = run.stack.enter_context(Network(hosts()))
    network.enter(CLIENTS)
    await _adopt(run, partitions, "network", network=network, minutes=minutes, of_members=members)


@plain(
    flag("--seconds", 20.0, "of each phase"),
    flag("--rate", 200.0, "appends of 1 KiB a second"),
    name="node-loss",
)
async def losing_nodes(run: Run, seconds: float, rate: float) -> None:
    """Measure a log's appends while it loses nodes."""
    await _adopt(run, node_loss, "kills of nodes", seconds=seconds, rate=rate)


@plain(flag("--partitions", 10_000), flag("--connections", 1_000))
async def kafka(run: Run, **sizes: int) -> None:
    """Kill a server that has very many Kafka clients."""
    await _adopt(run, many, "kills", **sizes)
