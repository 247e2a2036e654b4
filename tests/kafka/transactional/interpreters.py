"""Drives each of Kafka's client libraries with the same commands.

Each library has a small interpreter, started as ``INTERPRETER ADDRESS TOPIC``. It reads one command
a line, and answers each with a line: the result, ``ok`` or ``error WHAT``. The answer is ``unknown``
where a library cannot ask: sarama for its position, and KafkaJS for the uncommitted end.

==============================  ====================================================================
init NAME ID TIMEOUT_MS         creates a producer with that transactional id, and initialises it
begin|commit|abort NAME
send NAME PARTITION VALUE       answers with the offset
offsets NAME OFFSET             adds an offset of TOPIC-in to the transaction, for the group TOPIC
committed                       answers with that group's committed offset
end ISOLATION                   answers with the end offset of partition 0
open PARTITION ISOLATION FROM   replaces the consumer
next                            answers with the consumer's next message, as OFFSET=VALUE
position OFFSET                 polls until the consumer's position is at least that, and answers it
==============================  ====================================================================
"""

import asyncio
import os
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from tests.kafka.conftest import CACHE, built_by_go, built_by_javac, node_with
from tests.processes import running_async

from woodpecker.bench.peers.kafka_server import kafka_jars

TIMEOUT_S = 60
LIBRARIES = ("librdkafka", "java", "franz", "sarama", "kafkajs", "aiokafka")


class Client:
    """A running interpreter. ``transcript`` has its commands and answers."""

    def __init__(self, process, address, topic):
        self.address, self.topic = address, topic
        self.transcript = []
        self._process = process

    async def ask(self, command):
        self._process.stdin.write(f"{command}\n".encode())
        try:
            answer = await asyncio.wait_for(self._process.stdout.readline(), TIMEOUT_S)
        except TimeoutError:
            answer = b""
        assert answer, f"no answer to {command!r} after {self.transcript}"
        return answer.decode().strip()

    async def do(self, *commands):
        for command in commands:
            self.transcript.append(f"{command}: {await self.ask(command)}")
            assert ": error" not in self.transcript[-1], self.transcript

    async def fail(self, command):
        self.transcript.append(f"{command}: {await self.ask(command)}")
        assert ": error" in self.transcript[-1], self.transcript

    async def expect(self, command, answer):
        await self.do(command)
        assert self.transcript[-1].partition(": ")[2] in (str(answer), "unknown"), self.transcript

    async def expect_soon(self, command, answer):
        """Kafka answers a commit before it writes the markers."""
        with suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                while await self.ask(command) not in (str(answer), "unknown"):
                    await asyncio.sleep(0.05)
        await self.expect(command, answer)

    async def read(self, *messages, end):
        """The consumer must get these messages, and then reach ``end``."""
        for message in messages:
            await self.expect("next", message)
        await self.expect(f"position {end}", end)


@asynccontextmanager
async def interpreter(argv, env, address, topic):
    argv = *argv, address, topic
    async with running_async(argv, env=os.environ | env, stdin=asyncio.subprocess.PIPE) as process:
        yield Client(process, address, topic)


async def interpreter_for(library, directory):
    """The command and the environment of this library's interpreter."""
    sources = Path(__file__).parent
    match library:
        case "java":
            jars = await kafka_jars(CACHE)
            return await asyncio.to_thread(built_by_javac, jars, sources / "WithJava.java"), {}
        case "franz" | "sarama":
            words = "build", f"./{library}-transactions"
            return [await asyncio.to_thread(built_by_go, directory / library, *words)], {}
        case "kafkajs":
            env = await asyncio.to_thread(node_with, "kafkajs@2.2.4")
            return ["node", sources / "with_kafkajs.js"], env
        case _:
            return [sys.executable, sources / f"with_{library}.py"], {}
