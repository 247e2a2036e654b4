"""Three real members, on a distant bucket or in mode ``quorum``."""

import asyncio
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.direct_http import open_directly
from woodpecker.bench.distant.server import distant_store
from woodpecker.bench.distant.steady import PATIENCE_S, wait_until
from woodpecker.bench.processes import HOST, TAIL_BYTES, free_port, running, serving
from woodpecker.errors import Unavailable

MEMBERS = 3


class DistantMember:
    """One member's command line, and its process while it runs."""

    def __init__(self, store: str, directory: Path) -> None:
        directory.mkdir()
        self.kafka = f"{HOST}:{free_port()}"
        port, journal_port, self._http_port = free_port(), free_port(), free_port()
        self.address, self.journal = f"{HOST}:{port}", f"{HOST}:{journal_port}"
        self._log = directory / "member.log"
        self._running = AsyncExitStack()
        self._argv = [
            sys.executable, "-m", "woodpecker", "up", "--store", store,
            "--dir", str(directory / "journal"), "--advertise", HOST, "--port", str(port),
            "--journal-port", str(journal_port), "--kafka", self.kafka,
            "--http", f"{HOST}:{self._http_port}",
        ]  # fmt: skip

    async def start(self) -> None:
        """Start the process, and wait for its readiness probe as Kubernetes does."""
        server = serving(self._argv, self._http_port, self._log)
        process = await self._running.enter_async_context(server)
        await wait_until(
            lambda: process.returncode is not None or self._is_ready(), "no member is ready"
        )
        if process.returncode is not None:
            raise Unavailable(f"a member has exited: {self._log.read_text()[-TAIL_BYTES:]}")

    async def stop(self) -> None:
        """Send SIGTERM, and wait until the process has exited."""
        await self._running.aclose()

    def _is_ready(self) -> bool:
        url = f"http://{HOST}:{self._http_port}/readyz"
        with suppress(OSError), open_directly(url, timeout_s=PATIENCE_S):
            return True
        return False


@asynccontextmanager
async def distant_cluster(base: str) -> AsyncIterator[tuple[str, Sequence[DistantMember]]]:
    """Start the members on a new store, and yield its URL with them."""
    async with AsyncExitStack() as stack:
        far = await stack.enter_async_context(distant_store())
        directory = Path(stack.enter_context(TemporaryDirectory(dir=base)))
        yield far.url, await _start_members(stack, far.url, directory)


@asynccontextmanager
async def quorum_cluster(directory: Path) -> AsyncIterator[Sequence[DistantMember]]:
    """Start the members in mode ``quorum``, with their store and journals in ``directory``."""
    store = str(directory / "store")
    async with AsyncExitStack() as stack:
        members = await _start_members(stack, store, directory)
        await use_quorum(store)
        yield members


async def use_quorum(store: str) -> None:
    """Switch a running cluster to mode ``quorum``. Raises: Unavailable."""
    argv = [*WOODPECKER, "--store", store, "cluster", "mode", "quorum", "--yes"]
    async with running(argv) as command:
        if await command.wait():
            raise Unavailable("the cluster did not change its mode, for the reason above")


async def _start_members(
    stack: AsyncExitStack, store: str, directory: Path
) -> Sequence[DistantMember]:
    members = [DistantMember(store, directory / str(number)) for number in range(MEMBERS)]
    for member in members:
        stack.push_async_callback(member.stop)
    await asyncio.gather(*(member.start() for member in members))
    return members
