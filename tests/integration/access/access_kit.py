"""A service with one user for each permission, and clients of each protocol that log in as these users."""

import asyncio
import itertools
from base64 import b64encode
from contextlib import asynccontextmanager

from tests.integration.console.console_kit import ask
from tests.integration.streaming_kit import up
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.app.streaming import access_of, connect
from woodpecker.base.security.scram import ClientStart
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire.session_api import SaslAuthenticateRequest, SaslHandshakeRequest
from woodpecker.streaming.core.access.users import make_grant

TOPIC = "pay.secret"
PAYLOAD = b"card-4711"
TIMEOUT_S = 30
GRANTS = {
    "nobody": [],
    # The groups that `Secured.group` makes are shared, so that only their topics protect them.
    "read": [("read", "pay.*"), ("use", "pay.*"), ("use", "billing*")],
    "write": [("write", "pay.*")],
    "manage": [("manage", "pay.*")],
    "save": [("save", "pay.*")],
    "operate": [("operate", "*")],
    "auditor": [("operate", "*"), ("read", "*"), ("use", "*")],
    "shop": [("read", "shop"), ("use", "billing*")],
    "db": [("read", "db"), ("read", "solo:0")],
    "team:ann": [],
    "owner": [("read", "pay.*"), ("manage", "pay.*"), ("use", "*")],
    "both": [("read", "shop"), ("read", "pay.*"), ("use", "billing*")],
}


class Secured:
    """A running ``woodpecker up`` with the users of ``GRANTS``, and three messages in ``TOPIC`` and in ``shop``."""

    def __init__(self, directory):
        self.store = str(directory / "store")
        self.process = up(directory)
        self.process.argv += ["--kafka", "127.0.0.1:0", "--console", "write"]
        self.keys = {}
        self._numbers = itertools.count()

    async def start(self, grants=GRANTS):
        async with wp.connect(self.store) as store:
            access = access_of(store)
            for user, given in grants.items():
                made = [make_grant(*grant) for grant in given]
                self.keys[user] = await access.add_key(user, grants=made, with_key=True)
            self.kafka_address = (await self.process.start())["kafka"]
            self.secret = (await access.load()).secrets[0]
        async with self.client() as client:
            for name in (TOPIC, "shop"):
                async with (await client.create_channel(name)).producer() as producer:
                    for _ in range(3):
                        await producer.send(PAYLOAD)

    def fresh(self, prefix):
        """A name that no other test uses."""
        return f"{prefix}{next(self._numbers)}"

    def client(self, user=None):
        """A streaming client of a user, or with the cluster's secret."""
        credential = {"key": self.keys[user]} if user else {"secret": self.secret}
        return connect([self.process.address], **credential)

    @asynccontextmanager
    async def kafka(self, user=None, *, name="test"):
        """A Kafka connection on which the user has logged in; without a user, nobody has."""
        host, port = self.kafka_address.rsplit(":", 1)
        async with KafkaClient(host, int(port), name=name) as broker:
            if user:
                await broker.ask(SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))
                start = ClientStart(user=user, nonce="test")
                first = await broker.ask(SaslAuthenticateRequest(auth_bytes=start.text.encode()))
                password = self.keys[user].rpartition(":")[2].encode()
                final = start.answer(bytes(first.auth_bytes).decode(), password)
                last = await broker.ask(SaslAuthenticateRequest(auth_bytes=final.text.encode()))
                final.check(bytes(last.auth_bytes).decode())
            yield broker

    async def http(self, user, path, method="GET", body=None):
        """Status and body of a route. ``user`` may also be a whole credential."""
        credential = b64encode(self.keys.get(user, user).encode()).decode()
        headers = {"Authorization": f"Basic {credential}"} if user else {}
        return (
            await ask(self.process, f"/api/v1{path}", method=method, headers=headers, body=body)
        )[:2]

    async def cli(self, *words, store=None):
        """The result of a command that runs in this process."""
        return await asyncio.to_thread(Cli(store or self.store), *words)

    async def audit(self, last):
        """The lines of the audit trail, as soon as it contains the text ``last``."""
        async with asyncio.timeout(TIMEOUT_S):
            while last not in (text := (await self.cli("audit")).stdout):
                await asyncio.sleep(0.05)
        return text.splitlines()

    async def group(self, *topics):
        """A new group without members, which has committed offset 1 in these topics."""
        name = self.fresh("billing")
        async with self.kafka("auditor") as broker:
            for topic in topics:
                assert await commit(broker, name, topic) == 0
        return name

    async def offsets(self, group):
        """The group's offsets by topic, as a user sees them who may read everything."""
        async with self.kafka("auditor") as broker:
            return await offsets(broker, group)


async def commit(broker, group, topic, offset=1):
    """The error code of a commit from outside the group."""
    partitions = [groups.CommittedPartition(partition_index=0, committed_offset=offset)]
    topics = [groups.CommittedTopic(name=topic, partitions=partitions)]
    answer = await broker.ask(groups.OffsetCommitRequest(group_id=group, topics=topics))
    return answer.topics[0].partitions[0].error_code


async def offsets(broker, group):
    answer = await broker.ask(groups.OffsetFetchRequest(group_id=group))
    return {topic.name: topic.partitions[0].committed_offset for topic in answer.topics}


async def delete_offsets(broker, group, topic):
    """The error code of the request, or else of the partition."""
    partitions = [groups.OffsetDeletePartition(partition_index=0)]
    topics = [groups.OffsetDeleteTopic(name=topic, partitions=partitions)]
    answer = await broker.ask(groups.OffsetDeleteRequest(group_id=group, topics=topics))
    return answer.error_code or answer.topics[0].partitions[0].error_code


def join_request(group, *topics, instance=None):
    names = b"".join(len(topic).to_bytes(2) + topic.encode() for topic in topics)
    no_user_data = (-1).to_bytes(4, signed=True)
    metadata = (0).to_bytes(2) + len(topics).to_bytes(4) + names + no_user_data
    return groups.JoinGroupRequest(
        group_id=group,
        session_timeout_ms=60_000,
        rebalance_timeout_ms=60_000,
        group_instance_id=instance,
        protocol_type="consumer",
        protocols=[groups.Protocol(name="range", metadata=metadata)],
    )


@asynccontextmanager
async def joining(service, user, group, *topics, name="test"):
    """A static member called ``name`` is in the group, where it waits for the first rebalance."""
    async with service.kafka(user, name=name) as broker, service.kafka("auditor") as auditor:
        join = asyncio.ensure_future(broker.ask(join_request(group, *topics, instance=name)))
        async with asyncio.timeout(TIMEOUT_S):
            while name not in await members(auditor, group):
                assert not join.done(), join.result()
                await asyncio.sleep(0.01)
        try:
            yield
        finally:
            join.cancel()
            await asyncio.gather(join, return_exceptions=True)


async def members(broker, group):
    (found,) = (await broker.ask(groups.DescribeGroupsRequest(groups=[group]))).groups
    return [member.client_id for member in found.members]
