"""Programs that speak Kafka: idempotent producers, and members of groups that read by offset and commit.

They call the broker's back end; the wire is left out. A call that takes too long may have been carried out
or not, as when a connection breaks.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from tests.kit.sim.world import Machine
from tests.kit.stream_sim.books import Book, Sent
from tests.kit.stream_sim.brokers import Side
from tests.kit.stream_sim.town import AGAIN_S, Town, created

from woodpecker.base.runtime.shared import share_of
from woodpecker.kafka.backend.topics import ChannelTopics
from woodpecker.kafka.batches import Connection, Fetched, NewBatch
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.kafka_records import Record, pack, unpack
from woodpecker.streaming.core.groups.records import Committed

CALL_S = 8.0
FETCH_BYTES = 300
LOST_RESPONSES = 0.1  # of a producer, which then sends its batches again
AGAIN = frozenset(
    {Error.NOT_LEADER_OR_FOLLOWER, Error.LEADER_NOT_AVAILABLE, Error.REQUEST_TIMED_OUT}
)


class Line:
    """The way of one program to the brokers."""

    def __init__(self, town: Town, machine: Machine, client: StreamingClient) -> None:
        self._town = town
        self._machine = machine
        self._topics = ChannelTopics(client._env)

    async def leader(self, topic: str) -> tuple[str, int]:
        """Node and vcid of partition 0. Raises: KafkaRefusal."""
        found = await self._topics.find([topic])
        if not found:
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {topic}")
        return found[0].partitions[0].leader, found[0].partitions[0].vcid

    async def call[T](self, node: str, work: Callable[[Side], Awaitable[T]]) -> T:
        """Let a node do it. Raises: KafkaRefusal; TimeoutError: nobody knows whether it was done."""
        town = self._town
        there = [  # more than one: who was stopped for long may lead while its successor waits
            machine
            for machine in town.machines.values()
            if machine.name.partition(".")[0] == node
            and machine.name in town.sides
            and not machine.has_ended
        ]
        if not there:
            raise KafkaRefusal(Error.NOT_LEADER_OR_FOLLOWER, f"{node or 'nobody'} does not answer")
        server = self._machine.rng.choice(there)
        side = town.sides[server.name]

        async def answered() -> T | KafkaRefusal:
            try:
                return await work(side)
            except KafkaRefusal as refused:
                return refused

        await asyncio.sleep(self._machine.rng.random() * 0.01)
        task = server.process.start(answered(), f"answers {self._machine.name}")
        async with asyncio.timeout(CALL_S):
            found = await share_of(task)
        if isinstance(found, KafkaRefusal):
            raise found
        return found

    async def home(self, group: str) -> str:
        """The node that coordinates a group. Raises: as ``call``."""
        return await self.call(self.anybody(), lambda side: side.groups.coordinator(group))

    def anybody(self) -> str:
        """One of the nodes."""
        return self._machine.rng.choice([name for name in self._town.addresses if name[0] == "n"])

    async def read(self, topic: str, offset: int) -> Fetched:
        """Raises: as ``call``."""
        node, _ = await self.leader(topic)

        async def fetch(side: Side) -> Fetched:
            partition = await side.partitions.open(topic, 0)
            return await partition.fetch(offset, FETCH_BYTES, 500)

        return await self.call(node, fetch)

    async def ends(self, topic: str) -> tuple[int, int]:
        """First offset and end. Raises: as ``call``."""
        node, _ = await self.leader(topic)

        async def ask(side: Side) -> tuple[int, int]:
            partition = await side.partitions.open(topic, 0)
            return await partition.start_offset(), await partition.end_offset()

        return await self.call(node, ask)


class _Batch:
    """One batch, from the first attempt to its answer."""

    def __init__(self, sent: Sent, producer: int, sequence: int) -> None:
        self.sent = sent
        records = [Record(at, 1_000, None, one) for at, one in enumerate(sent.payloads)]
        self.new = NewBatch(
            data=pack(records, base_offset=0),
            count=len(records),
            newest_ms=1_000,
            producer_id=producer,
            producer_epoch=0,
            sequence=sequence,
        )


class KafkaProducerUser:
    """Sends until it is told to end, several batches under way; each until it is acknowledged."""

    def __init__(self, town: Town, machine: Machine, name: str) -> None:
        self._town = town
        self._machine = machine
        self._book: Book = town.books[name]
        self._producer = machine.rng.getrandbits(62)
        self._sequence = 0
        self._waiting: list[_Batch] = []
        self._connections: dict[str, Connection] = {}

    async def main(self) -> None:
        rng, plan = self._machine.rng, self._town.plan
        async with self._town.client(self._machine) as client:
            await created(self._town, client, self._book.name)
            line = Line(self._town, self._machine, client)
            while not self._machine.is_over and self._sequence < plan.calls:
                for _ in range(rng.randint(1, 4)):
                    self._make(rng.randint(1, 3))
                while self._waiting:
                    await self._send(line)
                await asyncio.sleep(plan.pace_ms / 1000 * rng.random())

    def _make(self, count: int) -> None:
        payloads = [
            f"{self._machine.name}:{next(self._town.numbers)}".encode() for _ in range(count)
        ]
        sent = Sent(self._machine.name, payloads)
        self._book.sent.append(sent)
        self._waiting.append(_Batch(sent, self._producer, self._sequence))
        self._sequence += count

    async def _send(self, line: Line) -> None:
        """All that waits, on one connection, in order."""
        node = ""
        batches = list(self._waiting)
        try:
            node, _ = await line.leader(self._book.name)
            connection = self._connections.setdefault(node, Connection())

            async def produce(side: Side) -> Sequence[int | BaseException]:
                partition = await side.partitions.open(self._book.name, 0)
                written = [partition.produce(batch.new, connection) for batch in batches]
                return await asyncio.gather(*written, return_exceptions=True)

            answers = await line.call(node, produce)
        except (KafkaRefusal, TimeoutError) as error:
            self._connections.pop(node, None)  # it is broken: there will be another one
            self._town.coverage[f"kafka producer waits: {type(error).__name__}"] += 1
            await asyncio.sleep(AGAIN_S)
            return
        if self._town.plan.strikes and self._machine.rng.random() < LOST_RESPONSES:
            self._connections.pop(node, None)
            self._town.coverage["kafka response lost"] += 1
            return
        for batch, answer in zip(batches, answers, strict=True):
            self._take(batch, answer)
        if self._waiting:
            await asyncio.sleep(AGAIN_S)

    def _take(self, batch: _Batch, answer: int | BaseException) -> None:
        if isinstance(answer, int):
            batch.sent.outcome, batch.sent.offset = "ack", answer
            self._waiting.remove(batch)
            self._town.coverage["kafka batch acknowledged"] += 1
        elif not isinstance(answer, KafkaRefusal):
            raise answer
        elif answer.reason is Error.OUT_OF_ORDER_SEQUENCE_NUMBER and batch is not self._waiting[0]:
            self._town.coverage["kafka batch behind a gap"] += 1
        elif answer.reason not in AGAIN:
            text = f"{batch.sent.payloads} is refused: {answer.reason.name}, {answer}"
            self._town.fail("S17", text)
            self._waiting.remove(batch)
        else:
            self._town.coverage[f"kafka batch refused: {answer.reason.name}"] += 1


class KafkaReaderUser:
    """The one member of a group: goes on where it committed, and commits what it has read."""

    def __init__(self, town: Town, machine: Machine, name: str) -> None:
        self._town = town
        self._machine = machine
        self._book: Book = town.books[name]
        self._group = f"group-{machine.name.partition('.')[0]}"

    async def main(self) -> None:
        async with self._town.client(self._machine) as client:
            await created(self._town, client, self._book.name)
            line = Line(self._town, self._machine, client)
            at = -1
            while not self._machine.is_over:
                try:
                    at = await self._begin(line) if at < 0 else await self._go_on(line, at)
                except KafkaRefusal as refused:
                    at = await self._refused(line, at, refused)
                except TimeoutError:
                    self._town.coverage["kafka reader waits"] += 1
                await asyncio.sleep(self._machine.rng.random() * AGAIN_S)

    async def _refused(self, line: Line, at: int, refused: KafkaRefusal) -> int:
        self._town.coverage[f"kafka reader refused: {refused.reason.name}"] += 1
        if refused.reason is Error.OFFSET_OUT_OF_RANGE:
            if self._town.plan.retention_age_s is None:
                self._town.fail("S17", f"{self._machine.name} at {at}: {refused}")
            try:
                return (await line.ends(self._book.name))[0]
            except KafkaRefusal, TimeoutError:
                return at
        if refused.reason not in AGAIN:
            text = f"{self._machine.name} at {at}: {refused.reason.name}, {refused}"
            self._town.fail("S17", text)
        return at

    async def _begin(self, line: Line) -> int:
        """S18: where it committed last, or later if an answer was lost."""
        known = self._book.committed.get(self._group, 0)
        _, vcid = await line.leader(self._book.name)

        async def ask(side: Side) -> int:
            committed = await side.groups.committed(self._group)
            return committed[vcid].offset if vcid in committed else 0

        found = await line.call(line.anybody(), ask)
        if found < known:
            self._town.fail(
                "S18", f"{self._group} had committed {known} of {self._book.name}, finds {found}"
            )
        self._town.coverage["kafka group taken up"] += 1
        return found

    async def _go_on(self, line: Line, at: int) -> int:
        fetched = await line.read(self._book.name, at)
        for offset, payload in records_of(fetched, at):
            if offset != at:
                self._town.fail(
                    "S17", f"{self._machine.name}: offset {offset} comes after {at - 1}"
                )
            before = self._book.offsets.setdefault(offset, payload)
            if before != payload:
                self._town.fail("S17", f"offset {offset} was {before!r}, is {payload!r}")
            at = offset + 1
        if fetched.batches and self._machine.rng.random() < 0.5:
            await self._commit(line, at)
        return at

    async def _commit(self, line: Line, at: int) -> None:
        _, vcid = await line.leader(self._book.name)

        async def commit(side: Side) -> None:
            await side.groups.log_of(self._group).commit(
                self._group, {vcid: Committed(offset=at, leader_epoch=-1, metadata="")}
            )

        await line.call(await line.home(self._group), commit)
        self._book.committed[self._group] = at
        self._town.coverage["kafka offset committed"] += 1


def records_of(fetched: Fetched, at: int) -> list[tuple[int, bytes]]:
    """What a client makes of an answer: offsets and payloads from ``at`` on."""
    found = [
        (batch.base_offset + record.offset_delta, record.value or b"")
        for batch in fetched.batches
        for record in unpack(batch.data)
    ]
    return [one for one in found if one[0] >= at]


async def read_all(line: Line, topic: str) -> tuple[int, list[bytes]]:
    """First offset that is kept, and all payloads from there on. Raises: KafkaRefusal, TimeoutError."""
    begin, end = await line.ends(topic)
    found: list[bytes] = []
    while begin + len(found) < end:
        at = begin + len(found)
        got = records_of(await line.read(topic, at), at)
        if [offset for offset, _ in got] != list(range(at, at + len(got))):
            raise AssertionError(f"{topic}: offsets {[one[0] for one in got]} at {at}")
        found += [payload for _, payload in got]
    return begin, found
