"""Starts the nodes of ``examples/milvus_lite_node.py`` as processes.

with MilvusNode(store, tmp_path / "node-1", "--snapshot-every", "20") as node:
    node.wait_until_serving()
    client = pymilvus.MilvusClient(node.uri)
"""

import subprocess
import sys
from pathlib import Path
from typing import Self

from tests import processes

from woodpecker.base.host.ports import free_port

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/milvus_lite_node.py"


class MilvusNode:
    """A node that keeps its port across restarts. Entering starts it, and leaving kills it.

    Args:
        target: a store, or the address of a server.
        options: further arguments of the example.
    """

    process: subprocess.Popen[bytes]

    def __init__(
        self, target: str | Path, folder: Path, *options: str, env: dict[str, str] | None = None
    ) -> None:
        self.folder = folder
        self.port = free_port()
        self.uri = f"http://127.0.0.1:{self.port}"
        self.errors = folder.with_name(f"{folder.name}.stderr")  # outlives a deleted folder
        self._argv = [sys.executable, EXAMPLE, target, folder, "--port", str(self.port), *options]
        self._env = env

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self.kill()

    def start(self) -> None:
        """Returns at once, so that several nodes can start together."""
        self.errors.parent.mkdir(parents=True, exist_ok=True)
        self.process = processes.spawn(self._argv, stderr=self.errors, env=self._env)  # type: ignore[no-untyped-call]

    def wait_until_serving(self) -> None:
        """Blocks until the node has caught up. Call it once after each start."""
        assert self.process.stdout is not None
        line = self.process.stdout.readline().decode()
        assert line == f"serving on {self.uri}\n", self.errors.read_text()[-3000:]

    def kill(self) -> None:
        with self.process:
            self.process.kill()
