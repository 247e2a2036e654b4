"""What a cluster costs that nobody uses: memory, processor, requests to its bucket, dollars a month.

    python -m benchmarks.idle [--apart] [--mode quorum] [--etcd] [--seconds 120]

Three machines on loopback and a real S3 server. Each machine runs one member, or (``--apart``) each part by itself:
``logstore serve``, ``node serve``, ``coordinator serve``.
"""

import argparse
import asyncio
import os
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from tests.kit.rig.report import say
from tests.kit.servers.etcd import EtcdCluster
from tests.kit.servers.logstore import LogStoreNode
from tests.kit.servers.member import ClusterMember
from tests.kit.servers.streaming import StreamingMember

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.machine import cpu_seconds_of, rss_mb
from woodpecker.log.rules.costs import MONTH_S, RequestPrices
from woodpecker.testing.servers.process import Host, ServerProcess, free_port
from woodpecker.testing.servers.seaweed import SeaweedServer

MACHINES = 3
START_S = 300.0  # however busy this machine is
KINDS = {"get": "gets", "head": "gets", "list": "lists", "delete": "free"}  # all others write
_SAMPLE = re.compile(r'^woodpecker_store_requests_total\{.*op="(\w+)".*\} (\S+)$', re.MULTILINE)


def main() -> None:
    """Start, wait, measure, print."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.idle", description=__doc__)
    parser.add_argument("--apart", action="store_true", help="each part in a process of its own")
    parser.add_argument("--etcd", action="store_true", help="metadata in etcd, not in the bucket")
    parser.add_argument("--mode", choices=("object", "quorum"), default="object")
    parser.add_argument("--settle", type=float, default=90, help="seconds before it counts")
    parser.add_argument("--seconds", type=float, default=120, help="that are counted")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(
        prefix="woodpecker-idle-", ignore_cleanup_errors=True
    ) as directory:
        asyncio.run(_measure(arguments, Path(directory)))


async def _measure(arguments: argparse.Namespace, directory: Path) -> None:
    server = SeaweedServer(directory / "s3", host=Host(is_tied=True))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(server.kill)
        await server.start()
        os.environ.update(server.credentials)
        metadata = None
        if arguments.etcd:
            etcd = stack.enter_context(EtcdCluster(directory / "etcd"))
            metadata = f"etcd://{','.join(etcd.endpoints)}/wal"
        store = server.url(prefix="wal")
        make = _parts if arguments.apart else _members
        processes = make(directory, store, metadata)
        for process in processes:
            stack.push_async_callback(process.stop)
            process.spawn()
        await asyncio.gather(*(process.wait_ready(START_S) for process in processes))
        if arguments.mode == "quorum":
            await _change_mode(store, metadata)
        await asyncio.sleep(arguments.settle)
        _tell(await _count(processes, arguments.seconds), arguments.seconds)


def _members(directory: Path, store: str, metadata: str | None) -> Sequence[ServerProcess]:
    port = free_port()
    return [
        ClusterMember(
            f"machine-{number}",
            directory,
            store=store,
            metadata=metadata,
            host=Host(address=f"127.0.0.{number}", is_tied=True),
            port=port,
        )
        for number in range(1, MACHINES + 1)
    ]


def _parts(directory: Path, store: str, metadata: str | None) -> Sequence[ServerProcess]:
    found: list[ServerProcess] = []
    for number in range(1, MACHINES + 1):
        host = Host(address=f"127.0.0.{number}", is_tied=True)
        found += [
            LogStoreNode(f"disk-{number}", directory, store=store, metadata=metadata, host=host),
            *(
                StreamingMember(
                    f"{part}-{number}",
                    directory,
                    node=f"{part}-{number}" if part == "node" else "",
                    store=store,
                    metadata=metadata,
                    ttl_ms=0,
                    host=host,
                )
                for part in ("node", "coordinator")
            ),
        ]
    return found


async def _change_mode(store: str, metadata: str | None) -> None:
    words = ["--store", store, *(("--metadata", metadata) if metadata else ())]
    process = await asyncio.create_subprocess_exec(
        *WOODPECKER, *words, "cluster", "mode", "quorum", "--yes"
    )
    if await process.wait():
        sys.exit("the mode could not be changed")


async def _count(
    processes: Sequence[ServerProcess], seconds: float
) -> tuple[float, float, Counter[str]]:
    """Resident MB and processor seconds of all, and their requests, in that time."""
    pids = [pid for process in processes for pid in _family(process.pid or 0)]
    cpu_s, asked = sum(map(cpu_seconds_of, pids)), await _requests(processes)
    await asyncio.sleep(seconds)
    used_s = sum(map(cpu_seconds_of, pids)) - cpu_s
    return sum(map(rss_mb, pids)), used_s, await _requests(processes) - asked


def _family(pid: int) -> list[int]:
    """A process and its children: the journal of a member is one."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *map(int, children)]


async def _requests(processes: Sequence[ServerProcess]) -> Counter[str]:
    found: Counter[str] = Counter()
    for page in await asyncio.gather(*(asyncio.to_thread(_metrics, one) for one in processes)):
        for op, count in _SAMPLE.findall(page):
            found[KINDS.get(op, "puts")] += int(float(count))
    return found


def _metrics(process: ServerProcess) -> str:
    address: str = process.http  # type: ignore[attr-defined]  # all three kinds have one
    with open_directly(f"http://{address}/metrics", timeout_s=10) as reply:
        return str(reply.read().decode())


def _tell(found: tuple[float, float, Counter[str]], seconds: float) -> None:
    memory_mb, cpu_s, asked = found
    month = MONTH_S / seconds / 1e6
    prices = RequestPrices()
    cost = {kind: asked[kind] * month * getattr(prices, kind) for kind in ("puts", "gets", "lists")}
    say(
        f"{MACHINES} idle machines, each: {memory_mb / MACHINES:.0f} MB, "
        f"{100 * cpu_s / seconds / MACHINES:.1f} % of a core"
    )
    for kind, dollars in cost.items():
        say(f"  {asked[kind] / seconds:6.2f} {kind} a second, ${dollars:.2f} a month")
    say(f"  ${sum(cost.values()):.2f} a month together, at the prices of S3")


if __name__ == "__main__":
    main()
