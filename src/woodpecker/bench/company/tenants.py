"""Tenants, each with a user, a quota, a topic and a group, who speak Kafka's protocol."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any

from woodpecker.base.security.scram import HASHES, salted, stored_of
from woodpecker.bench.company.cluster import POLL_S, RunningMember, SimulatedCluster
from woodpecker.errors import Unavailable
from woodpecker.kafka.connection.connection import KafkaConnection
from woodpecker.kafka.wire import groups_api, records_api, session_api, topics_api
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import SIZE, read_response, write_request
from woodpecker.kafka.wire.tables import Part
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.access.grants import Grant, Password, Quota, Right, Rules, User

QUOTA = Quota(bytes_s=1_000_000, channels=10, consumers=10, bytes_kept=1 << 30)
BATCH = pack([Record(0, 0, None, bytes(100))], base_offset=0)
REQUEST_TIMEOUT_S, PATIENCE_S = 10.0, 120.0
_API_OF = {api.request: api for api in APIS.values()}


def with_tenants(rules: Rules, names: Sequence[str]) -> Rules:
    """Add a user for each name, with all rights and a quota on the topics that begin with it."""
    return replace(
        rules,
        users={name: _user(name) for name in names},
        quotas={f"{name}.*": QUOTA for name in names},
        demands_secret=True,
    )


def _user(name: str) -> User:
    # The usual 4,096 iterations would take most of the simulation's CPU time.
    salt = name.encode().ljust(16)
    passwords = [
        Password(
            mechanism=mechanism,
            salt=salt,
            iterations=1,
            key=stored_of(salted(name.encode(), salt, hash_name, 1), hash_name),
        )
        for mechanism, hash_name in HASHES.items()
    ]
    grants = [Grant(right=one, names=f"{name}.*") for one in Right if one is not Right.OPERATE]
    return User(name=name, salt=salt, grants=tuple(sorted(grants)), passwords=tuple(passwords))


class _Connection(asyncio.Transport):
    """Both ends of a connection to a broker. The broker's end runs in the broker's process."""

    def __init__(self, broker: RunningMember) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "socket": self})
        self._requests = asyncio.Queue[bytes]()
        self._responses = asyncio.StreamReader()
        self._is_closed = False
        broker.process.start(self._serve(broker.kafka.connect("")), "connection")

    async def ask(self, request: object) -> Any:  # noqa: ANN401  the request's response
        api = _API_OF[type(request)]
        self._requests.put_nowait(write_request(api.key, api.last, 1, "tenant", request))
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            (size,) = SIZE.unpack(await self._responses.readexactly(SIZE.size))
            return read_response(api, api.last, memoryview(await self._responses.readexactly(size)))

    async def _serve(self, connection: KafkaConnection) -> None:
        connection.connection_made(self)
        connection.session.is_private = True
        while data := await self._requests.get():
            connection.get_buffer(-1)[: len(data)] = data
            connection.buffer_updated(len(data))
        connection.connection_lost(None)

    def writelines(self, list_of_data: Iterable[Part]) -> None:
        if not self._is_closed:
            self._responses.feed_data(b"".join(list_of_data))

    def pause_reading(self) -> None:
        """Do nothing, because the tenant sends one request at a time."""

    resume_reading = pause_reading

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self._is_closed = True
        self._responses.feed_eof()
        self._requests.put_nowait(b"")

    abort = close

    def setsockopt(self, *_: int) -> None:
        """Ignore the options that the broker sets on a client's socket."""


class _Retry(Exception):
    """A request has failed."""


class Tenant:
    """One team's client. Each method retries, and raises Unavailable if it never succeeds."""

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        self.topic = f"{name}.events"
        self._name = name
        self._cluster = cluster

    async def move_in(self) -> None:
        """Create the topic, send a message, read it, and commit the group's offset."""
        for step in (self._create, self._write, self._read, self._commit):
            await self._persist(step)

    async def write(self) -> None:
        """Send one message, and return when it is acknowledged."""
        await self._persist(self._write)

    async def _persist(self, step: Callable[[], Awaitable[None]]) -> None:
        now = asyncio.get_running_loop().time
        until_s = now() + PATIENCE_S
        while True:
            try:
                return await step()
            except (_Retry, TimeoutError, EOFError) as error:
                if now() > until_s:
                    raise Unavailable(f"tenant {self._name} is not served: {error!r}") from error
            await asyncio.sleep(POLL_S)

    async def _create(self) -> None:
        topic = topics_api.NewTopic(name=self.topic, num_partitions=1, replication_factor=-1)
        (result,) = (await self._ask("", topics_api.CreateTopicsRequest(topics=[topic]))).topics
        if result.error_code != Error.TOPIC_ALREADY_EXISTS:
            _check(result.error_code)

    async def _write(self) -> None:
        data = [records_api.ProducePartition(index=0, records=BATCH)]
        topic = records_api.ProduceTopic(name=self.topic, partition_data=data)
        request = records_api.ProduceRequest(acks=-1, timeout_ms=5_000, topic_data=[topic])
        response = await self._ask(await self._leader(), request)
        _check(response.responses[0].partition_responses[0].error_code)

    async def _read(self) -> None:
        asked = records_api.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=4096)
        topic = records_api.FetchTopic(topic=self.topic, partitions=[asked])
        request = records_api.FetchRequest(max_wait_ms=100, min_bytes=1, topics=[topic])
        (result,) = (await self._ask(await self._leader(), request)).responses[0].partitions
        _check(result.error_code)
        if not any(result.records):
            raise _Retry("the message was not returned")

    async def _commit(self) -> None:
        group = f"{self._name}.readers"
        found = await self._ask("", groups_api.FindCoordinatorRequest(key=group))
        _check(found.error_code)
        response = await self._ask(found.host, commit_request(group, self.topic, 1))
        _check(response.topics[0].partitions[0].error_code)

    async def _leader(self) -> str:
        topics = [topics_api.MetadataTopic(name=self.topic)]
        response = await self._ask("", topics_api.MetadataRequest(topics=topics))
        _check(response.topics[0].error_code)
        hosts: dict[int, str] = {broker.node_id: broker.host for broker in response.brokers}
        return hosts.get(response.topics[0].partitions[0].leader_id, "no leader")

    async def _ask(self, host: str, request: object) -> Any:  # noqa: ANN401  the request's response
        """Log in to a member, or to any if ``host`` is "", and send one request."""
        members = self._cluster.members
        broker = members.get(host or self._cluster.bucket.runtime.rng.choice(list(members)))
        if broker is None:
            raise _Retry(f"{host} is not running")
        connection, secret = _Connection(broker), f"\0{self._name}\0{self._name}".encode()
        try:
            await connection.ask(session_api.SaslHandshakeRequest(mechanism="PLAIN"))
            login = await connection.ask(session_api.SaslAuthenticateRequest(auth_bytes=secret))
            _check(login.error_code)
            return await connection.ask(request)
        finally:
            connection.close()


def commit_request(
    group: str, topic: str, offset: int, partitions: int = 1
) -> groups_api.OffsetCommitRequest:
    """Return a request that commits the same offset for the first partitions of a topic."""
    offsets = [
        groups_api.CommittedPartition(partition_index=index, committed_offset=offset)
        for index in range(partitions)
    ]
    topics = [groups_api.CommittedTopic(name=topic, partitions=offsets)]
    return groups_api.OffsetCommitRequest(group_id=group, topics=topics)


def _check(error_code: int) -> None:
    if error_code:
        raise _Retry(Error(error_code).name)
