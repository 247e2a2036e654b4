"""Starts, kills and watches the servers of a fleet."""

import asyncio
import datetime as dt
import ipaddress
import re
import secrets
from asyncio.subprocess import Process
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.base.host.machine import cpu_seconds_of, family_of, now, peak_rss_mb, rss_mb
from woodpecker.bench.error_codes import check
from woodpecker.bench.fleet import plan as plans
from woodpecker.bench.fleet.connection import Client, addresses_of
from woodpecker.bench.fleet.plan import Fleet, FleetPlan, Site
from woodpecker.bench.group_client import patiently
from woodpecker.bench.peers.base import cache_directory, client_library
from woodpecker.bench.peers.kafka_server import MOST_REPLICAS, kafka_commands
from woodpecker.bench.processes import HOST, TAIL_BYTES, free_port, kill, running, serving
from woodpecker.bench.target import Target, open_target
from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.replicas_api import ElectLeadersRequest
from woodpecker.kafka.wire.topics_api import CreateTopicsRequest, NewTopic

SETTLE_S = 20.0  # A new cluster takes this long to give each member a log.
# By itself, Kafka looks only every five minutes whether leaders can return to a restarted broker.
ELECTION_S, LOOK_S = 25.0, 0.5
USER, MOST_WARNINGS = "app", 8
KAFKA_WITH_TLS = """listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_SSL
inter.broker.listener.name=PLAINTEXT
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.plaintext.plain.sasl.jaas.config=\
org.apache.kafka.common.security.plain.PlainLoginModule required \
username="{user}" password="{password}" user_{user}="{password}";
ssl.keystore.type=PEM
ssl.keystore.location={both}
ssl.truststore.type=PEM
ssl.truststore.location={certificate}
"""


class Servers:
    """The running servers. ``folder`` has their logs, and is removed with them.

    ``site`` has the addresses for Kafka's clients, and ``members`` those for native ones.
    ``away_until_s`` is the last time at which a killed server led nothing, once it leads again.
    """

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        self.site, self.folder = Site(brokers=""), folder
        self.members: list[str] = []
        self.processes: list[Process] = []
        self.command: list[str] = []  # this version's, with the store
        self.upgraded: list[tuple[Sequence[str], int]] = []  # how this version starts each server
        self.away_until_s: float | None = None
        self._stack = stack
        self._logs: dict[Process, Path] = {}
        self._last: tuple[Sequence[str], int] = ((), 0)
        self._cpu_s: dict[int, float] = {}  # by process id, also of those that were killed

    async def start(self, argv: Sequence[str], port: int) -> None:
        """Start a server, and wait until it listens. Raises: Unavailable."""
        log = self.folder / f"server-{len(self._logs)}.log"
        self._last = argv, port

        def note(process: Process) -> None:
            self.processes.append(process)
            self._logs[process] = log

        process = await self._stack.enter_async_context(serving(argv, port, log, on_spawn=note))
        # Its store is thrown away, so an orderly end would only take time.
        self._stack.push_async_callback(kill, process)

    async def kill_and_restart(self) -> None:
        """Kill the last server, and start it again at once. Raises: Unavailable."""
        self.use()
        with suppress(ProcessLookupError):
            (process := self.processes.pop()).kill()
        await process.wait()
        await self.start(*self._last)

    async def watch_return(self) -> None:
        """Wait until the restarted server has lost the busy topic, and leads a part of it again."""
        address, elect_s, away_s = addresses_of(self.site)[-1], now() + ELECTION_S, None
        # The killed server's own answers could be those of before the kill.
        first = replace(self.site, brokers=self.site.brokers.partition(",")[0])
        with closing(Client(first, plans.BUSY)) as client:
            while self.away_until_s is None:
                asked_s = now()
                with suppress(Unavailable):
                    if not self.members and asked_s >= elect_s:
                        election = ElectLeadersRequest(topic_partitions=None)
                        await (await client.any_server()).ask(election)
                    if address in await client.leaders():
                        self.away_until_s = away_s
                    else:
                        away_s = asked_s
                await asyncio.sleep(LOOK_S)

    async def upgrade(self) -> None:
        """Restart each server with this version, and upgrade the store. Raises: Unavailable."""
        for argv, port in self.upgraded:
            self.use()
            (process := self.processes.pop(0)).terminate()
            if await process.wait():
                raise Unavailable(f"a server has ended with code {process.returncode} on SIGTERM")
            await self.start(argv, port)
            await asyncio.sleep(SETTLE_S)
        await _output_of(self.command, "cluster", "upgrade")

    def use(self) -> dict[str, float]:
        """Return what all servers have used together. Raises: Unavailable: one has ended."""
        for process in self.processes:
            if process.returncode is not None:
                said = self._logs[process].read_text(errors="replace")[-TAIL_BYTES:]
                raise Unavailable(f"a server has ended with code {process.returncode}: {said}")
        pids = [pid for process in self.processes for pid in family_of(process.pid)]
        self._cpu_s |= {pid: cpu_seconds_of(pid) for pid in pids}
        memory = {"memory_mb": sum(map(rss_mb, pids)), "peak_mb": sum(map(peak_rss_mb, pids))}
        return {"cpu": sum(self._cpu_s.values()), **memory}

    def warnings(self) -> list[tuple[str, int]]:
        """Return the commonest warnings and errors, without their numbers, and their counts."""
        found = Counter[str]()
        for log in self._logs.values():
            for line in re.findall(r"\b(?:WARN|ERROR).*", log.read_text(errors="replace")):
                found[re.sub(r"\b[0-9a-f]{8,}\b|\d+", "N", line)[:200]] += 1
        return found.most_common(MOST_WARNINGS)


@asynccontextmanager
async def woodpecker(
    target: Target, plan: FleetPlan, checkout: Path | None
) -> AsyncIterator[Servers]:
    """Run the servers on a new store below ``target``, with the topics of the fleet."""
    source = [] if checkout is None else ["env", f"PYTHONPATH={checkout / 'src'}"]
    count = max(plan.fleet.servers, plans.QUORUM_SERVERS if plan.is_quorum else 1)
    async with AsyncExitStack() as stack:
        store = await stack.enter_async_context(open_target(target.url))
        folder = Path(stack.enter_context(TemporaryDirectory(dir=target.directory)))
        servers = Servers(stack, folder)
        servers.command = [*WOODPECKER, "--store", store.url]
        ports, tls = [free_port() for _ in range(count)], {}
        if plan.fleet.tls:
            certificate, key = _make_certificate(folder)
            tls = {"tls-cert": str(certificate), "tls-key": str(key)}
            if count > 1:
                # Members and commands are clients of the other members.
                tls["client-certificates"] = "off"
                servers.command[:0] = ["env", f"WOODPECKER_TLS_CA={certificate}"]
        command = [*source, *servers.command]
        for number, port in enumerate(ports):
            flags = {"port": str(free_port()), "kafka": f"{HOST}:{port}", **tls}
            servers.members.append(f"{HOST}:{flags['port']}")
            if count > 1:
                flags |= {"advertise": HOST, "name": f"member-{number}"}
            if plan.is_quorum:
                flags |= {"dir": str(folder / str(number)), "journal-port": str(free_port())}
            up = ["up", *as_arguments(flags), *plan.up_flags]
            servers.upgraded.append(([*plan.wrapper, *servers.command, *up], port))
            await servers.start([*plan.wrapper, *command, *up], port)
        await asyncio.sleep(SETTLE_S if count > 1 else 0)
        if plan.is_quorum:
            await _output_of(command, "cluster", "mode", "quorum", "--yes")
        brokers = ",".join(f"{HOST}:{port}" for port in ports)
        servers.site = Site(brokers=brokers, ca=tls.get("tls-cert", ""))
        await patiently(partial(_make_topics, servers.site, plan.fleet))
        if plan.fleet.tls:
            login = await _output_of(command, "user", "add", USER, "--read", "*", "--write", "*")
            servers.site = replace(servers.site, login=login)
        await patiently(partial(_find_topics, servers.site))
        yield servers


@asynccontextmanager
async def apache_kafka(target: Target, fleet: Fleet) -> AsyncIterator[Servers]:
    """Run a Kafka that does not sync, with the topics of the fleet."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(dir=target.directory)))
        servers, settings, site = Servers(stack, folder), "", Site(brokers="")
        if fleet.tls:
            (certificate, key), both = _make_certificate(folder), folder / "both.pem"
            both.write_bytes(key.read_bytes() + certificate.read_bytes())
            password = secrets.token_hex()
            settings = KAFKA_WITH_TLS.format(
                user=USER, password=password, both=both, certificate=certificate
            )
            site = replace(site, ca=str(certificate), login=f"{USER}:{password}")
        commands = await kafka_commands(folder, cache_directory(), fleet.servers, settings=settings)
        for argv, port in commands:
            await servers.start(argv, port)
        servers.site = replace(site, brokers=",".join(f"{HOST}:{port}" for _, port in commands))
        replicas = min(fleet.servers, MOST_REPLICAS)
        await patiently(partial(_make_topics, servers.site, fleet, replicas))
        await patiently(partial(_find_topics, servers.site))
        yield servers


async def _output_of(command: Sequence[str], *words: str) -> str:
    async with running([*command, *words]) as process:
        output, _ = await process.communicate()
    if process.returncode:
        raise Unavailable(f"`woodpecker {' '.join(words)}` has failed: see its error above")
    return output.decode().strip()


async def _make_topics(site: Site, fleet: Fleet, replicas: int = 1) -> None:
    sizes = {plans.BUSY: fleet.partitions, plans.EMPTY: plans.EMPTY_PARTITIONS, plans.LIGHT: 1}
    topics = [
        NewTopic(name=name, num_partitions=n, replication_factor=replicas)
        for name, n in sizes.items()
    ]
    with closing(Client(site, plans.BUSY)) as client:
        for made in (
            await (await client.any_server()).ask(CreateTopicsRequest(topics=topics))
        ).topics:
            if made.error_code == Error.INVALID_REPLICATION_FACTOR:
                raise Unavailable("a broker has not joined the cluster")
            if made.error_code != Error.TOPIC_ALREADY_EXISTS:
                check(made.error_code)


async def _find_topics(site: Site) -> None:
    """Raises: Unavailable: a server does not know the login or a topic yet."""
    for broker in site.brokers.split(","):
        for topic in (plans.BUSY, plans.EMPTY, plans.LIGHT):
            with closing(Client(replace(site, brokers=broker), topic)) as client:
                await client.leaders()


def _make_certificate(folder: Path) -> tuple[Path, Path]:
    """Write a self-signed certificate and its key. That is RSA, the commonest and costliest kind."""
    x509, rsa, hashes, pem = (
        client_library(f"cryptography.{name}", "cryptography")
        for name in (
            "x509",
            "hazmat.primitives.asymmetric.rsa",
            "hazmat.primitives.hashes",
            "hazmat.primitives.serialization",
        )
    )
    key, today, day = (
        rsa.generate_private_key(65537, 2048),
        dt.datetime.now(dt.UTC),
        dt.timedelta(1),
    )
    name, address = x509.Name.from_rfc4514_string("CN=fleet"), ipaddress.ip_address(HOST)
    signed = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(today - day)
        .not_valid_after(today + 30 * day)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(address)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    files = folder / "certificate.pem", folder / "key.pem"
    files[0].write_bytes(signed.public_bytes(pem.Encoding.PEM))
    files[1].write_bytes(
        key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption())
    )
    return files
