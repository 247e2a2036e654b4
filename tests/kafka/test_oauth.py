"""Clients of every kind log in with the tokens of a real OAuth server."""

import asyncio
import json
import re
import subprocess
import urllib.request
from base64 import b64encode
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import pytest_asyncio
from confluent_kafka import Consumer, KafkaError, Producer
from tests.integration.console.console_kit import ask
from tests.kafka.conftest import CACHE, built_by_javac, up_for_kafka
from tests.kafka.test_login import refusals, sent, topics_of
from tests.kit.servers.oidc import OidcServer, install_oidc_provider
from tests.processes import running_async
from tests.unit.cli.kit import Cli
from tests.unit.streaming.oauth_kit import forgeries

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.blocking import streaming as blocking_streaming
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic
from woodpecker.testing.servers.process import free_port

TIMEOUT_S = 90
SHORT_S = 6


@asynccontextmanager
async def running(directory, *flags, lifetime_s=3600):
    """An issuer and a service, whose user ``shop`` has no key. ``eve`` is not a user."""
    try:
        library = await install_oidc_provider()
    except NotFound as error:
        pytest.skip(str(error))
    issuer = OidcServer(directory / "oidc", library, ["shop", "eve"], lifetime_s=lifetime_s)
    server = up_for_kafka(directory)
    server.argv += [*issuer.flags, *flags]
    operator = Cli(str(directory / "store"))
    grants = [f"--{right}=shop.*" for right in ("read", "write", "manage")]
    try:
        async with wp.connect(operator.store) as store:
            await store.create_log("setup")
        added = await asyncio.to_thread(operator.json, "user", "add", "shop", "--no-key", *grants)
        assert (added["keys"], added["credential"]) == ([], None)
        await issuer.start()
        await server.start()
        await asyncio.to_thread(operator.ok, "channel", "create", "shop.orders", "salaries")
        yield SimpleNamespace(issuer=issuer, server=server, operator=operator)
    finally:
        server.cleanup()
        await issuer.kill()


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def service(tmp_path_factory):
    async with running(tmp_path_factory.mktemp("oauth")) as found:
        yield found


def librdkafka(service, client="shop"):
    return {
        "bootstrap.servers": service.server.kafka,
        "security.protocol": "sasl_plaintext",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": service.issuer.token_url,
        "sasl.oauthbearer.client.id": client,
        "sasl.oauthbearer.client.secret": service.issuer.SECRET,
        "sasl.oauthbearer.extensions": "traceId=7",
    }


def a_broker(service):
    host, port = service.server.kafka.split(":")
    return KafkaClient(host, int(port))


async def console(service, token, path="/channels", method="GET", scheme="Bearer"):
    headers = {"Authorization": f"{scheme} {token}"}
    return (await ask(service.server, f"/api/v1{path}", method=method, headers=headers))[:2]


async def checks(service):
    """The metric of checked tokens by result, summed over the workers."""
    found = {}
    page = await service.server.page("/metrics")
    for result, count in re.findall(r'token_checks_total{.*result="(\w+)".*} (\S+)', page):
        found[result] = found.get(result, 0) + float(count)
    return found


async def until(is_done):
    async with asyncio.timeout(TIMEOUT_S):
        while not is_done():
            await asyncio.sleep(0.05)


def test_librdkafka_has_the_permissions_of_the_tokens_user(service):
    assert topics_of(librdkafka(service)) == ["shop.orders"]
    assert sent(librdkafka(service), "shop.orders") is None


async def test_native_clients_and_the_console_take_the_same_token(service, monkeypatch, tmp_path):
    token, address = service.issuer.token("shop"), service.server.address

    def with_blocking_client():
        with blocking_streaming.connect(address, token=lambda: token) as client:
            return client.list_channels()

    assert await asyncio.to_thread(with_blocking_client) == ["shop.orders"]
    (tmp_path / "token").write_text(token)
    monkeypatch.setenv("WOODPECKER_OAUTH_TOKEN_FILE", str(tmp_path / "token"))
    # The token counts, although the store would give this command the cluster's secret.
    listed = await asyncio.to_thread(service.operator.json, "channel", "list")
    assert [one["name"] for one in listed] == ["shop.orders"]
    await asyncio.to_thread(Cli(None).ok, "group", "list", "--kafka", service.server.kafka)

    form = b64encode(f":{token}".encode()).decode()
    _, login = await console(service, form, "/login", "POST", "Basic")
    for shown in (token, login["token"]):
        status, body = await console(service, shown)
        assert (status, [one["name"] for one in body["channels"]]) == (200, ["shop.orders"])
    assert (await console(service, token, "/groups"))[0] == 200
    assert (await checks(service))["accepted"] > 0


@pytest.mark.slow
async def test_bad_tokens_are_refused_on_every_port(tmp_path):
    async with running(tmp_path, lifetime_s=SHORT_S * 5) as service:
        issuer, server = service.issuer, service.server
        other = OidcServer(tmp_path / "other", await install_oidc_provider(), ["shop"])
        await other.start()
        try:
            bad = {"another issuer": other.token("shop")}
        finally:
            await other.kill()
        with urllib.request.urlopen(f"{issuer.issuer}/jwks") as page:
            bad |= forgeries(issuer.token("shop"), json.load(page)["keys"][0])
        bad |= {"audience": issuer.token("shop", "billing"), "no user": issuer.token("eve")}

        async def assert_refused(token):
            async with a_broker(service) as broker:
                with pytest.raises(InvalidRequest, match="the token is"):
                    await broker.log_in_with_token(token, {})
            async with connect(server.address, token=token) as client:
                with pytest.raises(InvalidRequest, match="the token is"):
                    await client.open_channel("shop.orders")
            assert (await console(service, token))[0] == 401

        await asyncio.gather(*map(assert_refused, bad.values()))
        assert KafkaError._AUTHENTICATION in await asyncio.to_thread(
            refusals, librdkafka(service, "eve")
        )
        counted = await checks(service)
        assert counted["accepted"] == counted["expired"] == 0 < counted["unknown_user"]
        trail = (await asyncio.to_thread(service.operator.ok, "audit")).decode()
        assert "log in to Kafka's port: refused" in trail
        assert "eyJ" not in trail + server.log


@pytest.mark.slow
async def test_sessions_end_with_a_token_that_is_not_renewed(tmp_path):
    async with running(tmp_path, lifetime_s=SHORT_S) as service, asyncio.timeout(TIMEOUT_S):
        token = service.issuer.token("shop")
        _, login = await console(service, token, "/login", "POST")
        async with (
            connect(service.server.address, token=token) as client,
            a_broker(service) as broker,
        ):
            await broker.log_in_with_token(token, {})
            channel = await client.open_channel("shop.orders")

            async def consume():
                async for _ in channel.consume():
                    pass

            async def subscribe(**how):
                async with channel.subscribe(f"s{len(how)}", **how) as messages:
                    async for _ in messages:
                        pass

            partition = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1000)
            topics = [FetchTopic(topic="shop.orders", partitions=[partition])]
            fetch = FetchRequest(max_wait_ms=600_000, min_bytes=1, max_bytes=1000, topics=topics)
            readers = consume(), subscribe(), subscribe(shared=True)
            fetching = asyncio.ensure_future(broker.ask(fetch))
            ends = await asyncio.gather(*readers, return_exceptions=True)
            async with (
                connect(service.server.address, token=service.issuer.token("shop")) as other,
                (await other.open_channel("shop.orders")).producer() as producer,
            ):
                await producer.send(b"after the end")
            assert not any((await fetching).responses[0].partitions[0].records)
            assert [(type(end), "expired" in str(end)) for end in ends] == [
                (InvalidRequest, True)
            ] * 3
            with pytest.raises(Unavailable):
                await broker.ask(fetch)
        for shown in (token, login["token"]):
            assert (await console(service, shown))[0] == 401


class Load:
    """Produces numbers to its own topic and reads them, until it is told to stop."""

    def __init__(self, service, stack):
        self.service, self.read, self.sent, self.is_stopping = service, [], 0, False
        self.topic = f"shop.{type(self).__name__}"
        self._task = asyncio.ensure_future(self.run())
        stack.push_async_callback(asyncio.wait, [self._task])
        stack.callback(self._task.cancel)
        stack.callback(setattr, self, "is_stopping", True)

    async def goes_on(self):
        count = len(self.read) + 5
        await until(lambda: len(self.read) >= count or self._task.done())
        assert not self._task.done(), self._task.result()

    async def finish(self):
        self.is_stopping = True
        await asyncio.wait_for(self._task, TIMEOUT_S)
        assert self.read == list(range(self.sent))


class Java(Load):
    async def run(self):
        source, issuer = Path(__file__).with_name("WithOauth.java"), self.service.issuer
        argv = await asyncio.to_thread(built_by_javac, await kafka_jars(CACHE), source)
        argv += [self.service.server.kafka, self.topic, issuer.token_url, issuer.SECRET]
        async with running_async(argv, stdin=subprocess.PIPE) as process:
            async for line in process.stdout:
                if line.startswith(b"sent"):
                    self.sent, self.renewals = map(int, line.split()[1::2])
                elif line.strip().isdigit():
                    self.read.append(int(line))
                    if self.is_stopping and not process.stdin.is_closing():
                        process.stdin.write(b"\n")
                        process.stdin.close()
            assert await process.wait() == 0


class Librdkafka(Load):
    async def run(self):
        await asyncio.to_thread(self._run)

    def _run(self):
        options = librdkafka(self.service)
        producer = Producer(options | {"enable.idempotence": True})
        consumer = Consumer(options | {"group.id": self.topic, "auto.offset.reset": "earliest"})
        consumer.subscribe([self.topic])
        patience = TIMEOUT_S * 2
        while patience and (not self.is_stopping or len(self.read) < self.sent):
            patience -= self.is_stopping
            if not self.is_stopping:
                producer.produce(self.topic, b"%d" % self.sent)
                self.sent += 1
            producer.poll(0)
            self.read += [int(one.value()) for one in consumer.consume(10_000, 0.1)]
        consumer.close()


class Native(Load):
    """Its messages are large enough for the direct port, and a work queue delivers them."""

    async def run(self):
        issuer = self.service.issuer
        async with connect(
            self.service.server.address, token=lambda: issuer.token("shop")
        ) as client:
            channel = await client.open_channel(self.topic)
            async with (
                channel.producer() as producer,
                channel.subscribe("jobs", shared=True) as jobs,
            ):
                messages = aiter(jobs)
                while not self.is_stopping:
                    await producer.send(b"%20000d" % self.sent)
                    self.sent += 1
                    job = await anext(messages)
                    await asyncio.sleep(0.05)
                    assert job.delivery_count == 1
                    await jobs.ack(job)
                    self.read.append(int(job.payload))


async def loads_on(service, stack, *kinds):
    names = [f"shop.{kind.__name__}" for kind in kinds]
    await asyncio.to_thread(service.operator.ok, "channel", "create", *names)
    return [kind(service, stack) for kind in kinds]


@pytest.mark.slow
async def test_clients_keep_running_through_renewals_and_a_rotation_of_keys(tmp_path):
    async with (
        running(tmp_path, lifetime_s=SHORT_S) as service,
        AsyncExitStack() as stack,
    ):
        loads = await loads_on(service, stack, Java, Librdkafka, Native)
        issuer = service.issuer
        # The second new key makes the service fetch the keys, and so notice the withdrawal.
        for change in (issuer.rotate, issuer.withdraw, issuer.rotate):
            await asyncio.gather(*(load.goes_on() for load in loads))
            await asyncio.to_thread(change)
            await asyncio.sleep(SHORT_S + 1)
        await asyncio.gather(*(load.goes_on() for load in loads))
        await asyncio.gather(*(load.finish() for load in loads))
        assert loads[0].renewals > 0
        published = re.findall(r"publishes (\d) signing keys", service.server.log)
        assert published == ["1", "2", "2"]


@pytest.mark.slow
async def test_clients_wait_while_the_keys_cannot_be_fetched(tmp_path, monkeypatch):
    """The service reaches the keys through a relay, which is closed at first."""
    async with AsyncExitStack() as stack:
        port = free_port()
        flags = ("--oauth-jwks-url", f"http://127.0.0.1:{port}/jwks")
        service = await stack.enter_async_context(running(tmp_path, *flags))
        loads = await loads_on(service, stack, Java, Librdkafka)
        token = service.issuer.token("shop")
        async with a_broker(service) as broker:
            with pytest.raises(Unavailable, match="cannot be verified now"):
                await broker.log_in_with_token(token, {})
        async with connect(service.server.address, token=token, timeout_s=10) as client:
            with pytest.raises(Unavailable, match="cannot be verified now"):
                await client.open_channel("shop.orders")
        assert (await console(service, token))[0] == 503
        assert "woodpecker_stream_issuer_up 0" in await service.server.page("/metrics")
        assert "so no token is accepted" in service.server.log
        assert (await checks(service))["accepted"] == 0
        monkeypatch.setenv("WOODPECKER_STREAMING_OAUTH_ISSUER", service.issuer.issuer)
        monkeypatch.setenv("WOODPECKER_STREAMING_OAUTH_AUDIENCE", service.issuer.AUDIENCE)
        assert "publishes 1" in (await asyncio.to_thread(service.operator, "doctor")).stdout
        monkeypatch.setenv("WOODPECKER_STREAMING_OAUTH_JWKS_URL", flags[1])
        assert "unreachable" in (await asyncio.to_thread(service.operator, "doctor")).stdout

        async def relay(reader, writer):
            await reader.readuntil(b"\r\n\r\n")
            with urllib.request.urlopen(f"{service.issuer.issuer}/jwks") as page:
                writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + page.read())
            writer.close()

        stack.callback((await asyncio.start_server(relay, "127.0.0.1", port)).close)
        await asyncio.gather(*(load.goes_on() for load in loads))
        await asyncio.gather(*(load.finish() for load in loads))
