"""LogStore nodes for the time of a bench run, and what they use of the machine."""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.machine import (
    cpu_seconds_of,
    forget_peak,
    open_descriptors,
    peak_rss_mb,
)
from woodpecker.bench.processes import HOST, end, free_port, serving
from woodpecker.errors import Unavailable

ASK_TIMEOUT_S = 5.0


class NodeProcess:
    """One running node."""

    def __init__(self, process: asyncio.subprocess.Process, address: str, http: str) -> None:
        self.process = process
        self.pid = process.pid
        self.address = address
        self.http = http

    async def status(self) -> dict[str, Any]:
        """What it says of itself. Raises: Unavailable."""
        return await asyncio.to_thread(_ask, f"http://{self.http}/status")


class Nodes:
    """All nodes of the run."""

    def __init__(self, processes: Sequence[NodeProcess]) -> None:
        self.processes = processes

    @property
    def url(self) -> str:
        """What clients connect to."""
        return "wp://" + ",".join(process.address for process in self.processes)

    def cpu_seconds(self) -> float:
        """Processor time of all together so far."""
        return sum(cpu_seconds_of(process.pid) for process in self.processes)

    def forget_peaks(self) -> None:
        """Let ``peak_rss_mb`` count from now on."""
        for process in self.processes:
            forget_peak(process.pid)

    def peak_rss_mb(self) -> float:
        """Of the largest node."""
        return max(peak_rss_mb(process.pid) for process in self.processes)

    def open_descriptors(self) -> int:
        """Of the node that has most."""
        return max(open_descriptors(process.pid) for process in self.processes)

    async def syncs(self) -> int:
        """How often the busiest node has synced its disk so far."""
        found = await asyncio.gather(*(process.status() for process in self.processes))
        return max(int(status["sync"]["count"]) for status in found)


class NodesMeter:
    """What the nodes use from ``start`` on."""

    def __init__(self, nodes: Nodes, syncs: int) -> None:
        self._nodes = nodes
        self._syncs = syncs
        self._cpu = nodes.cpu_seconds()
        nodes.forget_peaks()

    @classmethod
    async def start(cls, nodes: Nodes) -> NodesMeter:
        """Begin."""
        return cls(nodes, await nodes.syncs())

    async def figures(self, volume_bytes: int) -> dict[str, float]:
        """Processor time of all nodes for each GB of payload, peak memory and syncs of one."""
        nodes = self._nodes
        gigabytes = volume_bytes / 1e9
        cpu = nodes.cpu_seconds() - self._cpu
        return {
            "nodes_cpu_s_per_gb": cpu / gigabytes if gigabytes else 0.0,
            "node_peak_rss_mb": nodes.peak_rss_mb(),
            "node_syncs": await nodes.syncs() - self._syncs,
        }


@asynccontextmanager
async def started_nodes(directory: Path, count: int = 3) -> AsyncIterator[Nodes]:
    """``count`` nodes on one store in ``directory``. Raises: Unavailable: one does not start."""
    async with AsyncExitStack() as stack:
        processes = [await _start(stack, directory, f"node-{n + 1}") for n in range(count)]
        yield Nodes(processes)
        # The stack would stop them one after another, which takes longer.
        await asyncio.gather(*(end(node.process) for node in processes))


async def _start(stack: AsyncExitStack, directory: Path, name: str) -> NodeProcess:
    address, http = (f"{HOST}:{free_port()}" for _ in range(2))
    flags = {
        "node": name,
        "dir": str(directory / name),
        "listen": address,
        "advertise": address,
        "http": http,
        "store": (directory / "store").as_uri(),
    }
    argv = [*WOODPECKER, "logstore", "serve", *as_arguments(flags)]
    process = await stack.enter_async_context(serving(argv, None, directory / f"{name}.log"))
    return NodeProcess(process, address, http)


def _ask(url: str) -> dict[str, Any]:
    try:
        with open_directly(url, timeout_s=ASK_TIMEOUT_S) as answer:
            found: dict[str, Any] = json.load(answer)
            return found
    except (OSError, ValueError) as error:
        raise Unavailable(f"{url} does not answer: {error}") from error
