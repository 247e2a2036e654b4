"""Four clients read and commit a topic that was created again, whatever happens next [C643, C771]."""

import asyncio
import shutil
import signal
import uuid
from contextlib import AsyncExitStack

import pytest
from tests.integration.cluster.test_members import Cluster
from tests.integration.cluster_kit import quick_command
from tests.kafka.conftest import up_for_kafka
from tests.kafka.group_members.members import LIBRARIES, Topics, member_of, program_of
from tests.tiers import first_in_ci

from woodpecker.base.host.ports import free_port
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.topics_api import MetadataRequest

pytestmark = pytest.mark.timeout(600)

# A batch keeps its own epoch only once a new leader no longer replays it from the log.
QUICK = "archive_interval_ms=200,archive_min_age_ms=0,checkpoint_age_ms=500,free_interval_ms=200"
CHECKPOINTED_S, GIVE_UP_S = 4, 30
OLD, NEW = 100, 30  # messages in the deleted topic, and in the next one
NO_DELAY = "--kafka-rebalance-delay-ms", "0", "--kafka-auto-create", "off"


class Lone:
    """One server, which keeps its address through a restore or a repair."""

    def __init__(self, directory):
        self.directory, self.server = directory, up_for_kafka(directory, QUICK)
        self.server.argv += NO_DELAY
        self.metadata = directory / "metadata"
        at = self.server.argv.index("--store")
        self.place = [*self.server.argv[at : at + 2], "--metadata", f"file://{self.metadata}"]
        self.server.argv[at : at + 2] = self.place

    async def start(self, stack):
        stack.callback(self.server.cleanup)
        await self.server.start()
        return self.server.kafka

    async def command(self, *words):
        await asyncio.to_thread(quick_command, *self.place, *words)

    async def restore(self, _topics):
        await self.command("backup", backup := str(self.directory / "backup"))
        await self.server.end(signal.SIGTERM)
        shutil.rmtree(self.metadata)
        shutil.rmtree(self.directory / "store")
        await self.command("restore", backup)
        await self.server.start()

    async def repair(self, topics):
        await self.server.end(signal.SIGTERM)
        old = shutil.copytree(self.metadata, self.directory / "old")
        await self.server.start()
        await topics.create("later")
        await topics.write("later", 1)
        await self.server.end(signal.SIGTERM)
        shutil.rmtree(self.metadata)
        old.rename(self.metadata)
        await self.command("repair", "--yes")
        await self.server.start()


class Pair:
    """Two members, between which the logs move."""

    def __init__(self, directory):
        self.cluster, self.ports = Cluster(directory), (free_port(), free_port())

    async def start(self, stack):
        for member, port in zip(self.cluster.members, self.ports, strict=False):
            member.argv += ["--kafka", f"127.0.0.1:{port}", *NO_DELAY]
            stack.push_async_callback(member.kill)
            await member.start()
        return ",".join(f"127.0.0.1:{port}" for port in self.ports)

    async def leader(self):
        async with KafkaClient("127.0.0.1", self.ports[0]) as client:
            topics = (await client.ask(MetadataRequest(topics=None))).topics
        return next(one for one in topics if one.name == "orders").partitions[0].leader_id

    async def move(self, _topics):
        before = await self.leader()
        await self.cluster.shell("node", "drain", f"member-{before}", "--wait")
        assert await self.leader() not in (before, -1)


async def survive(program, topics, refill):
    """Create a topic again while its consumer is busy.

    Return how many of the new messages the consumer misses, and whether it commits their end.
    """
    kept, renewed = uuid.uuid4().hex, uuid.uuid4().hex
    for name in kept, renewed:
        await topics.create(name)
    old = await topics.write(renewed, OLD)
    async with member_of(program, topics, kept, renewed) as member:
        assert not await member.gets(old)
        assert await member.commits(renewed, OLD)
        with member.busy():
            await topics.recreate(renewed)
            new = await topics.write(renewed, refill)
        # Each of these commits may include the position in the new topic.
        for count in range(1, 4):
            assert not await member.gets(await topics.write(kept, 1))
            assert await member.commits(kept, count), member.errors
        new += await topics.write(renewed, 1)
        missed = await member.gets(new, GIVE_UP_S)
        return len(missed), await member.commits(renewed, len(new), GIVE_UP_S)


@pytest.mark.slow
@pytest.mark.parametrize("refill", [0, NEW])
@pytest.mark.parametrize("library", LIBRARIES)
async def test_a_busy_consumer_skips_no_more_than_on_kafka(library, refill, real, ours, tmp_path):
    program = await program_of(library, tmp_path)
    missed, has_committed = await survive(program, Topics(ours), refill)
    if library == "franz":
        # It refuses by itself to go on with a topic whose id has changed.
        on_kafka = await survive(program, Topics(real), refill)
        assert missed <= on_kafka[0]
        assert has_committed >= on_kafka[1]
    else:
        assert (missed, has_committed) == (0, True)


@pytest.mark.parametrize(
    ("kind", "event"), first_in_ci(1, [(Lone, "restore"), (Lone, "repair"), (Pair, "move")])
)
async def test_groups_read_and_commit_before_and_after(kind, event, tmp_path):
    async def new_groups(values):
        members = [
            await stack.enter_async_context(member_of(one, topics, "orders")) for one in programs
        ]
        await all_reach(members, values)
        assert [one.errors for one in members] == [[]] * len(members)
        return members

    async def all_reach(members, values):
        for library, member in zip(LIBRARIES, members, strict=True):
            assert not await member.gets(values), library
            assert await member.commits("orders", len(values)), (library, member.errors)

    programs = [await program_of(library, tmp_path) for library in LIBRARIES]
    async with AsyncExitStack() as stack:
        service = kind(tmp_path)
        topics = Topics(await service.start(stack))
        await topics.create("orders")
        await topics.write("orders", OLD)
        await topics.recreate("orders")
        values = await topics.write("orders", NEW)
        earlier, _ = await asyncio.gather(new_groups(values), asyncio.sleep(CHECKPOINTED_S))
        await getattr(service, event)(topics)
        later = await new_groups(values)
        values += await topics.write("orders", NEW)
        await all_reach(later, values)
        await all_reach(earlier, values)
