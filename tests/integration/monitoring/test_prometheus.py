"""A real Prometheus with the shipped files watches three members with TLS and users under load."""

import asyncio
import json
import math
import re
import shutil
import urllib.parse
from contextlib import AsyncExitStack

import pytest
from confluent_kafka import Consumer
from tests.combinations.day.clients.base import Login
from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.services import Service
from tests.combinations.day.stores import Location
from tests.docs.pages import ROOT, blocks
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.member import MemberNode

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly
from woodpecker.testing.servers.process import Host, ServerProcess, free_port

MONITORING = ROOT / "deploy" / "monitoring"
TIMEOUT_S = 90
ENV = {"WOODPECKER_TEST_SETTINGS": "metrics_interval_ms=300"}
LAG_ALERTS = {"WoodpeckerGroupLagGrows", "WoodpeckerSubscriptionLagGrows"}
GROUP_LAG = "sum by (group) (woodpecker_kafka_group_lag_messages)"
LAG = "sum by (subscription) (woodpecker_subscription_lag_messages)"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("prometheus"), reason="apt install prometheus"),
]


def faster(text):
    """Shorten the durations in rules. Those about members stay long enough for a busy machine."""
    text = re.sub(r"for: ([12])m\b", lambda found: f"for: {int(found[1]) * 8}s", text)
    text = re.sub(r"\b(\d+)m\b", lambda found: f"{int(found[1]) * 600}ms", text)
    return text.replace("15s", "500ms").replace(" 60 * ", " 3 * ")


class Prometheus(ServerProcess):
    def __init__(self, directory, rewrite=faster):
        self.url, self.files = f"http://127.0.0.1:{free_port()}", directory / "files"
        self.files.mkdir(parents=True)
        for name in ("prometheus.yaml", "alerts.yaml"):
            (self.files / name).write_text(rewrite((MONITORING / name).read_text()))
        argv = [
            "prometheus",
            f"--config.file={self.files / 'prometheus.yaml'}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address={self.url.removeprefix('http://')}",
        ]
        super().__init__(argv, ready_url=f"{self.url}/-/ready", data_dir=directory)

    def log_in(self, key):
        """Add the guide's line to the job."""
        (line,) = blocks("docs/guides/monitoring.md", "yaml")
        (self.files / "prometheus.key").write_text(key.partition(":")[2])
        job, settings = "job_name: woodpecker\n", self.files / "prometheus.yaml"
        settings.write_text(settings.read_text().replace(job, f"{job}    {line.strip()}\n"))

    def watch(self, members):
        targets = [{"targets": [member.http for member in members]}]
        (self.files / "new").write_text(json.dumps(targets))
        (self.files / "new").rename(self.files / "targets.yaml")

    async def query(self, expression):
        """The values by their labels' values. A query that does not parse raises."""

        def get():
            url = f"{self.url}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
            with open_directly(url, timeout_s=TIMEOUT_S) as page:
                return json.load(page)["data"]["result"]

        found = await asyncio.to_thread(get)
        return {" ".join(one["metric"].values()): float(one["value"][1]) for one in found}

    async def until(self, expression, wanted):
        for _ in range(TIMEOUT_S * 5):
            found = await self.query(expression)
            if wanted(found) if callable(wanted) else found == wanted:
                return
            await asyncio.sleep(0.2)
        pytest.fail(f"{expression} is {found}")

    async def until_firing(self, *names):
        # The disk of the machine that runs the test may really be full.
        alerts = 'ALERTS{alertstate="firing", alertname!~"Woodpecker(Disk|Journal)Fills"}'
        await self.until(f"group by (alertname) ({alerts})", dict.fromkeys(names, 1))


class Load:
    """A producer, and readers in a Kafka group, a subscription and a queue."""

    def __init__(self, channel, kafka):
        self.channel, self.kafka, self.sent = channel, kafka, 0

    async def produce(self, count):
        async with self.channel.producer() as producer:
            for number in range(self.sent, self.sent + count):
                await producer.send(b"order", key=b"%d" % number)
        self.sent += count

    async def read_all(self, count):
        await asyncio.gather(
            asyncio.to_thread(self._read_in_group, count),
            self._acknowledge("audit", count, shared=False),
            self._acknowledge("jobs", count, shared=True),
        )

    async def _acknowledge(self, name, count, shared):
        async with self.channel.subscribe(name, shared=shared) as subscription:
            messages = aiter(subscription)
            async with asyncio.timeout(TIMEOUT_S):
                for _ in range(count):
                    await subscription.ack(await anext(messages))

    def _read_in_group(self, count):
        options = {"group.id": "billing", "auto.offset.reset": "earliest"}
        consumer = Consumer(self.kafka._options() | options)
        try:
            consumer.subscribe(["orders"])
            for _ in range(TIMEOUT_S * 10):
                count -= sum(not one.error() for one in consumer.consume(100, 0.1))
                if count <= 0:
                    return
            pytest.fail(f"the group has not got {count} messages")
        finally:
            consumer.close()


async def until_lag_is(prometheus, lag):
    await prometheus.until(GROUP_LAG, {"billing": lag})
    await prometheus.until(LAG, {"audit": lag, "jobs": lag})


async def check_healthy(prometheus, load):
    await prometheus.until("count(woodpecker_topic_messages_total{topic='orders'})", bool)
    await prometheus.until("sum(up)", {"": 3})
    await load.produce(60)
    await load.read_all(60)
    await until_lag_is(prometheus, 0)
    await prometheus.until("sum(woodpecker_topic_messages_total{topic='orders'})", {"": 60})
    assert len(await prometheus.query("woodpecker_topic_size_bytes{topic='orders'} > 0")) > 1
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            await prometheus.until(
                target["expr"], lambda found: any(map(math.isfinite, found.values()))
            )
    await prometheus.until_firing()


async def check_dead_consumers(prometheus, load):
    async def trickle():
        while not enough.is_set():
            await load.produce(3)
            await asyncio.sleep(0.1)

    enough = asyncio.Event()
    producing = asyncio.ensure_future(trickle())
    try:
        await prometheus.until_firing(*LAG_ALERTS)
    finally:
        enough.set()
        await producing
    await until_lag_is(prometheus, load.sent - 60)


async def check_dead_member(prometheus, load, service, shell, spare):
    (leading,) = await prometheus.query("max by (instance) (woodpecker_stream_leader) == 1")
    (victim,) = (member for member in service.servers if member.http == leading)
    await victim.kill()
    service.dead.append(victim)
    await prometheus.until_firing("WoodpeckerMemberDown", "WoodpeckerTargetDown")
    await until_lag_is(prometheus, load.sent - 60)

    # Service discovery drops the dead target.
    prometheus.watch(service.alive)
    await prometheus.until_firing("WoodpeckerMemberDown")
    down = 'group by (member) (ALERTS{alertname="WoodpeckerMemberDown"})'
    assert await prometheus.query(down) == {victim.name: 1}

    service.servers.append(spare)
    await spare.start()
    prometheus.watch(service.alive)
    await asyncio.to_thread(shell.run, "node", "forget", victim.name)
    await prometheus.until("sum(up)", {"": 3})
    await prometheus.until_firing()
    await until_lag_is(prometheus, load.sent - 60)
    await load.read_all(load.sent - 60)
    await until_lag_is(prometheus, 0)


async def watch(directory, service, operator, spare):
    shell, prometheus = CliClient(service, operator), Prometheus(directory / "prometheus")
    grants = ("--read", "*", "--write", "orders", "--manage", "orders")
    key = (await asyncio.to_thread(shell.json, "user", "add", "shop", *grants))["credential"]
    login = Login(tls=operator.tls, key=key)
    added = await asyncio.to_thread(shell.json, "user", "add", "prometheus", "--operate")
    prometheus.log_in(added["credential"])
    async with AsyncExitStack() as stack:
        stack.push_async_callback(prometheus.kill)
        prometheus.watch(service.servers)
        await prometheus.start()
        addresses = [member.channels for member in service.servers]
        client = wp.streaming.connect(addresses, timeout_s=TIMEOUT_S, **login.settings)
        await stack.enter_async_context(client)
        channel = await client.create_channel("orders", partitions=6)
        load = Load(channel, KafkaClient(service, login))
        await check_healthy(prometheus, load)
        await check_dead_consumers(prometheus, load)
        await check_dead_member(prometheus, load, service, shell, spare)


async def restart_each(directory, service):
    prometheus = Prometheus(directory / "prometheus", lambda text: text.replace("15s", "500ms"))
    alerts = 'ALERTS{alertname!~"Woodpecker(Disk|Journal)Fills"}'
    prometheus.watch(service.servers)
    try:
        await prometheus.start()
        await prometheus.until("sum(up)", {"": 3})
        for member in service.servers:
            await member.stop()
            await prometheus.until(f'ALERTS{{member="{member.name}"}}', bool)
            await member.start()
            await prometheus.until(alerts, {})
        fired = alerts.replace("{", '{alertstate="firing", ')
        assert await prometheus.query(f"max_over_time({fired}[1h])") == {}
    finally:
        await prometheus.kill()


@pytest.fixture
def cluster(tmp_path):
    """Three running members, the operator's login, and a fourth member that is not started."""
    files, location = make_certificates(tmp_path / "tls"), Location(str(tmp_path / "store"))
    location.create()
    flags = (
        *("--tls-ca", str(files.ca_file)),
        *("--tls-cert", str(files.server_certificate_file)),
        *("--tls-key", str(files.server_key_file)),
    )
    members = [
        MemberNode(
            f"member-{number}",
            tmp_path,
            store=location.store,
            host=Host(address=f"127.0.0.{1 + (number - 1) % 3}"),
            serves_kafka=True,
            env=ENV,
        )
        for number in (1, 2, 3, 4)
    ]
    service = Service(location, members, flags)
    spare = service.servers.pop()
    try:
        service.start()
        yield service, Login(tls=files), spare
    finally:
        service.close()


@pytest.mark.timeout(600)
def test_alerts_fire_and_clear_and_the_dashboard_has_data(tmp_path, cluster):
    asyncio.run(watch(tmp_path, *cluster))


@pytest.mark.timeout(600)
def test_a_rolling_restart_is_noticed_but_raises_no_alert(tmp_path, cluster):
    asyncio.run(restart_each(tmp_path, cluster[0]))
