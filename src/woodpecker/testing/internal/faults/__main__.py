"""Command line of the runs with faults; exit code 0: every invariant held."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import random
import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from woodpecker.testing.internal.faults.archive_kills import archive_kills
from woodpecker.testing.internal.faults.clean_exit import clean_exit
from woodpecker.testing.internal.faults.cluster_kill import cluster_kill_loop
from woodpecker.testing.internal.faults.fight import fight
from woodpecker.testing.internal.faults.kafka_many import many
from woodpecker.testing.internal.faults.kill import kill_loop
from woodpecker.testing.internal.faults.members import hosts as hosts_of_members
from woodpecker.testing.internal.faults.members import members
from woodpecker.testing.internal.faults.node_loss import as_json, node_loss
from woodpecker.testing.internal.faults.nodes import STRIKES
from woodpecker.testing.internal.faults.outage import outages
from woodpecker.testing.internal.faults.partition import CLIENTS, hosts, partitions
from woodpecker.testing.internal.faults.paused import paused
from woodpecker.testing.internal.faults.places import MODES
from woodpecker.testing.internal.faults.queues import QueuePlan, queues
from woodpecker.testing.internal.faults.streaming import streaming
from woodpecker.testing.internal.faults.streaming_members import streaming_members
from woodpecker.testing.internal.faults.transactions import transactions
from woodpecker.testing.internal.rig.report import Report, say
from woodpecker.testing.servers.network import Network, why_not

SKIPPED = 3


def main(argv: list[str] | None = None) -> int:
    """Parse, run, print."""
    arguments = _parser().parse_args(argv)
    arguments.network = None
    with contextlib.ExitStack() as stack:
        if arguments.run == "partition":
            reason = why_not()
            if reason is not None:
                say(f"skipped: {reason}")
                return SKIPPED
            arguments.network = stack.enter_context(Network(hosts()))
            arguments.network.enter(CLIENTS)
        elif arguments.run == "members" and why_not() is None:
            arguments.network = stack.enter_context(Network(hosts_of_members()))
            arguments.network.enter(CLIENTS)
        return _main(arguments, argv)


def _main(arguments: argparse.Namespace, argv: list[str] | None) -> int:
    seed = random.SystemRandom().getrandbits(31) if arguments.seed is None else arguments.seed
    parent = arguments.directory
    directory = Path(tempfile.mkdtemp(prefix="woodpecker-", dir=parent))
    command = _command(argv, seed)
    say(f"seed {seed}, data in {directory}")
    report = asyncio.run(_run(arguments, directory, seed, command))
    say(str(report))
    if report.details:
        say(as_json(report))
    if report.is_good and not arguments.keep:
        shutil.rmtree(directory)
    else:
        say(f"histories and data: {directory}")
    return 0 if report.is_good else 1


async def _run(arguments: argparse.Namespace, directory: Path, seed: int, command: str) -> Report:
    """The run that was asked for."""
    store, times = getattr(arguments, "store", ""), getattr(arguments, "times", 0)
    match arguments.run:
        case "kill" if store != "quorum":
            return await kill_loop(
                directory, kind=store, kills=arguments.kills, seed=seed, command=command
            )
        case "fight":
            seconds = arguments.seconds
            return await fight(directory, kind=store, seconds=seconds, seed=seed, command=command)
        case "paused":
            return await paused(directory, kind=store, times=times, seed=seed, command=command)
        case "outage":
            metadata = arguments.of
            return await outages(
                directory, metadata=metadata, times=times, seed=seed, command=command
            )
        case "archive" | "transactions" | "queues":
            return await _run_feature(arguments, directory, seed, command)
        case "exit":
            return await clean_exit(directory, kind=store, times=times, seed=seed, command=command)
        case _:
            return await _run_cluster(arguments, directory, seed, command)


async def _run_feature(
    arguments: argparse.Namespace, directory: Path, seed: int, command: str
) -> Report:
    """Run one feature of the streaming service on three members."""
    match arguments.run:
        case "archive":
            return await archive_kills(
                directory, kills=arguments.kills, mode=arguments.mode, seed=seed, command=command
            )
        case "transactions":
            strikes = arguments.strikes
            return await transactions(directory, strikes=strikes, seed=seed, command=command)
        case _:
            plan = QueuePlan(
                seconds=arguments.seconds,
                workers=arguments.workers,
                is_ordered=arguments.ordered is not None,
                kafka_jars=arguments.kafka_jars,
            )
            return await queues(directory, plan, seed=seed, command=command)


async def _run_cluster(
    arguments: argparse.Namespace, directory: Path, seed: int, command: str
) -> Report:
    """A run with several machines."""
    match arguments.run:
        case "kill":
            return await cluster_kill_loop(
                directory,
                kills=arguments.kills,
                seed=seed,
                command=command,
                nodes=arguments.nodes,
                only=arguments.only,
                of_members=arguments.members,
            )
        case "node-loss":
            return await node_loss(
                directory,
                seconds=arguments.seconds,
                rate=arguments.rate,
                seed=seed,
                command=command,
            )
        case "streaming":
            run = streaming_members if arguments.members else streaming
            return await run(
                directory,
                strikes=arguments.strikes,
                channels=arguments.channels,
                loaded=min(arguments.loaded, arguments.channels),
                seed=seed,
                command=command,
            )
        case "kafka":
            return await many(
                directory,
                partitions=arguments.partitions,
                connections=arguments.connections,
                seed=seed,
                command=command,
            )
        case "members":
            return await members(
                directory,
                kills=arguments.kills,
                every_s=arguments.every,
                with_etcd=arguments.etcd,
                network=arguments.network,
                seed=seed,
                command=command,
            )
        case _:
            return await partitions(
                directory,
                arguments.network,
                minutes=arguments.minutes,
                of_members=arguments.members,
                seed=seed,
                command=command,
            )


def _command(argv: list[str] | None, seed: int) -> str:
    words = list(sys.argv[1:] if argv is None else argv)
    if "--seed" not in words:
        words += ["--seed", str(seed)]
    return "python -m woodpecker.testing.faults " + shlex.join(words)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="woodpecker.testing.faults", description=__doc__)
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--seed", type=int, help="draws all that the orchestrator decides")
    common.add_argument("--directory", help="parent of the run's directory (default: temporary)")
    common.add_argument("--keep", action="store_true", help="keep data and histories")
    kinds = argparse.ArgumentParser(add_help=False)
    kinds.add_argument(
        "--members", action="store_true", help="nodes are members: `woodpecker up --advertise`"
    )
    stored = argparse.ArgumentParser(add_help=False, parents=[common])
    stored.add_argument("--store", choices=tuple(MODES), default="file")
    runs = parser.add_subparsers(dest="run", required=True)
    kill = runs.add_parser(
        "kill", parents=[stored, kinds], help="kill writers, and nodes, at any moment"
    )
    kill.add_argument("--kills", type=int, default=500)
    kill.add_argument("--nodes", type=int, default=3, help="of --store quorum")
    kill.add_argument(
        "--only", action="append", default=[], choices=[strike.name for strike in STRIKES],
        help="what may happen to nodes of --store quorum; default: everything",
    )  # fmt: skip
    loss = runs.add_parser("node-loss", parents=[common], help="figures of a load that loses nodes")
    loss.add_argument("--seconds", type=float, default=20, help="of each phase")
    loss.add_argument("--rate", type=float, default=200, help="appends of 1 KiB a second")
    parting = runs.add_parser(
        "partition",
        parents=[common, kinds],
        help="nodes on hosts of their own, a bad network; as root",
    )
    parting.add_argument("--minutes", type=float, default=10)
    fighting = runs.add_parser("fight", parents=[stored], help="living writers fence each other")
    fighting.add_argument("--seconds", type=float, default=60)
    sleeping = runs.add_parser(
        "paused", parents=[stored], help="a writer sleeps and wakes too late"
    )
    sleeping.add_argument("--times", type=int, default=20)
    failing = runs.add_parser("outage", parents=[common], help="SeaweedFS or etcd fail under load")
    failing.add_argument("--of", choices=("store", "etcd"), default="store")
    failing.add_argument("--times", type=int, default=22)
    _add_service_runs(runs.add_parser, common, kinds)
    leaving = runs.add_parser("exit", parents=[stored], help="append and return: status 0")
    leaving.add_argument("--times", type=int, default=200)
    return parser


def _add_service_runs(
    add_parser: Callable[..., argparse.ArgumentParser],
    common: argparse.ArgumentParser,
    kinds: argparse.ArgumentParser,
) -> None:
    service = add_parser(
        "streaming", parents=[common, kinds], help="a streaming service loses everything once"
    )
    service.add_argument("--strikes", type=int, default=40)
    service.add_argument("--channels", type=int, default=1000)
    service.add_argument("--loaded", type=int, default=6, help="of these channels are used")
    crowd = add_parser(
        "kafka", parents=[common], help="kill a service that serves very many clients of Kafka"
    )
    crowd.add_argument("--partitions", type=int, default=10_000)
    crowd.add_argument("--connections", type=int, default=1_000)
    joining = add_parser(
        "members", parents=[common], help="a cluster grows, changes its mode, and loses members"
    )
    joining.add_argument("--kills", type=int, default=30)
    joining.add_argument("--every", type=float, default=20, help="seconds between kills")
    joining.add_argument("--etcd", action="store_true", help="metadata in etcd, not in the bucket")
    looping = add_parser(
        "transactions", parents=[common], help="Kafka transactions lose members and workers"
    )
    looping.add_argument("--strikes", type=int, default=20)
    copying = add_parser("archive", parents=[common], help="kill members that archive")
    copying.add_argument("--kills", type=int, default=20)
    copying.add_argument("--mode", choices=("file", "object", "quorum"), default="quorum")
    working = add_parser("queues", parents=[common], help="a work queue loses workers and members")
    working.add_argument("--seconds", type=float, default=180, help="of killing")
    working.add_argument("--workers", type=int, default=10)
    working.add_argument("--ordered", choices=("key",), help="also check the order of each key")
    working.add_argument(
        "--kafka-jars", type=Path, metavar="DIR",
        help="kafka-clients 4.1 or newer; every third worker is then a share consumer in Java",
    )  # fmt: skip


if __name__ == "__main__":
    sys.exit(main())
