"""Runs many commands of Kafka's own tools in one JVM, against any number of servers."""

import asyncio
import shlex
from base64 import b64decode
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.kafka.conftest import CACHE, built_by_javac
from tests.processes import running_async

from woodpecker.bench.peers.kafka_server import kafka_jars

TIMEOUT_S = 90
_TOOLS = "org.apache.kafka.tools."
# The scripts of Kafka's distribution, without "kafka-" and ".sh".
CLASSES = {
    "acls": _TOOLS + "AclCommand",
    "client-metrics": _TOOLS + "ClientMetricsCommand",
    "cluster": _TOOLS + "ClusterTool",
    "configs": _TOOLS + "ConfigCommand",
    "delete-records": _TOOLS + "DeleteRecordsCommand",
    "get-offsets": _TOOLS + "GetOffsetShell",
    "leader-election": _TOOLS + "LeaderElectionCommand",
    "log-dirs": _TOOLS + "LogDirsCommand",
    "metadata-quorum": _TOOLS + "MetadataQuorumCommand",
    "reassign-partitions": _TOOLS + "reassign.ReassignPartitionsCommand",
    "topics": _TOOLS + "TopicCommand",
}


@dataclass(frozen=True)
class Result:
    """``lines`` has the non-empty lines of stdout, and ``text`` all of stdout and stderr."""

    ok: bool
    lines: list[str]
    text: str


class Tools:
    def __init__(self, process):
        self._process = process

    async def run(self, address, command):
        """Run a command such as ``topics --list``. Call this for one command at a time."""
        tool, *words = shlex.split(command)
        # This tool takes the address after its subcommand.
        at = 1 if tool == "cluster" else 0
        words[at:at] = ["--bootstrap-server", address]
        self._process.stdin.write("\t".join([CLASSES[tool], *words]).encode() + b"\n")
        async with asyncio.timeout(TIMEOUT_S):
            answer = await self._process.stdout.readline()
        assert answer, f"the JVM ended during {command!r}"
        code, *streams = answer.split(b",")
        out, err = (b64decode(one).decode() for one in streams)
        return Result(code == b"0", [line for line in out.splitlines() if line.strip()], out + err)


@asynccontextmanager
async def kafka_tools():
    source = Path(__file__).with_name("ToolShell.java")
    argv = await asyncio.to_thread(built_by_javac, await kafka_jars(CACHE), source)
    async with running_async(argv, stdin=asyncio.subprocess.PIPE, limit=1 << 24) as process:
        yield Tools(process)
