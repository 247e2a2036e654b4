"""The values of the choice "service": the processes that serve one store."""

import asyncio
import json
import os
import shutil
import signal
import sys
import time
from functools import partial
from pathlib import Path

from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.topics import TOPIC
from tests.kit.servers.member import WOODPECKER, MemberNode

from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import client_context
from woodpecker.testing.servers.process import Host, ServerProcess, free_port


class Service:
    """Subclasses fill ``servers``, each with the addresses ``channels``, ``kafka`` and ``http``."""

    def __init__(self, location, servers, flags):
        self.location = location
        self.servers = servers
        self.dead = []
        self.http_tls = None
        if "--http-tls" in flags:
            self.http_tls = client_context(Access(tls_ca=Path(flags[flags.index("--tls-ca") + 1])))
        for server in servers:
            server.argv += ["--console", "write", *flags]
            server.ready_url = f"{self.url(server)}/readyz"

    def url(self, server):
        return f"{'https' if self.http_tls else 'http'}://{server.http}"

    def page(self, server, path):
        with open_directly(self.url(server) + path, timeout_s=TIMEOUT_S, tls=self.http_tls) as page:
            return page.read()

    @property
    def alive(self):
        return [server for server in self.servers if server not in self.dead]

    def start(self):
        for server in self.alive:
            server.spawn()
        _on_each(self.alive, lambda server: server.wait_ready(TIMEOUT_S))

    def stop(self):
        _on_each(self.alive, _stop)
        for server in self.alive:
            assert server.exit_code == 0
        for server in self.servers:
            assert "Traceback" not in server.log_file.read_text()

    def disturb(self, day):
        """What happens to the service while it is in use."""

    def check(self, day):
        """Asserts what is special about the service, whenever the features are checked."""

    def close(self):
        """Leave no process behind, and print the logs, which pytest shows if the test has failed."""
        _on_each(self.servers, lambda server: server.kill())
        for server in self.servers:
            shutil.rmtree(server.data_dir / "disk", ignore_errors=True)
            if server.log_file.exists():
                print(f"--- {server.log_file}\n{server.log_file.read_text()[-3000:]}")  # noqa: T201  shown on failure


class Standalone(Service):
    free_port = staticmethod(free_port)

    def __init__(self, directory, location, flags):
        channels, kafka, http = (f"127.0.0.1:{self.free_port()}" for _ in range(3))
        ports = ("--port", channels.rpartition(":")[2], "--kafka", kafka, "--http", http)
        server = ServerProcess(
            [*WOODPECKER, "up", *location.flags, *ports],
            ready_url=f"http://{http}/readyz",
            data_dir=directory / "standalone",
        )
        server.channels, server.kafka, server.http = channels, kafka, http
        super().__init__(location, [server], flags)


class TwoWorkers(Standalone):
    # Worker 2 listens on the next higher ports.
    free_port = staticmethod(partial(free_port, beside=1))

    def __init__(self, directory, location, flags):
        super().__init__(directory, location, ("--workers", "2", *flags))

    def disturb(self, day):
        """Kill worker 2, which is started again while the day goes on."""
        (worker,) = json.loads(self.page(self.servers[0], "/status"))["workers"]
        os.kill(worker["pid"], signal.SIGKILL)


class ThreeMembers(Service):
    def __init__(self, directory, location, flags):
        members = [
            MemberNode(
                f"member-{number}",
                directory,
                store=location.store,
                metadata=location.metadata,
                host=Host(address=f"127.0.0.{number}"),
                serves_kafka=True,
            )
            for number in (1, 2, 3)
        ]
        super().__init__(location, members, flags)


class ThreeWithOneDead(ThreeMembers):
    """Each member has a zone of its own, so a whole zone fails."""

    def __init__(self, directory, location, flags):
        super().__init__(directory, location, flags)
        for member in self.servers:
            member.argv += ["--zone", f"zone-of-{member.name}"]

    def check(self, day):
        expected = {member.kafka: f"zone-of-{member.name}" for member in self.alive}
        # A broker learns of a member that has just started a moment later.
        deadline = time.monotonic() + TIMEOUT_S
        while not (racks := KafkaClient(self, day.user).racks()).items() >= expected.items():
            assert time.monotonic() < deadline, racks
            time.sleep(0.2)

    def disturb(self, day):
        """Kill the member that leads the topic's first partition. Clients keep its address."""
        log = day.shell.json("channel", "describe", TOPIC)["pchannel"]
        owners = {one["pchannel"]: one["node"] for one in day.shell.json("assignment", "list")}
        (victim,) = (member for member in self.servers if member.name == owners[log])
        asyncio.run(victim.kill())
        self.dead.append(victim)


class Shared(Service):
    """Two processes of an application, and no server.

    Native clients and commands come through the Unix socket, as those of a guest do. The host
    changes at each check, when it leaves, and at the disturbance, when it is killed.
    """

    def __init__(self, directory, location, flags):
        assert not flags, "an application has no flags of a server"
        super().__init__(location, [], flags)
        program, kafka = Path(__file__).with_name("application.py"), free_port()
        argv = [sys.executable, "-P", str(program), *location.flags, f"--kafka-port={kafka}"]
        for name in ("first", "second"):
            http = free_port()
            process = ServerProcess(
                [*argv, f"--http-port={http}"],
                ready_url=f"http://127.0.0.1:{http}",
                data_dir=directory / name,
            )
            process.kafka, process.http = f"127.0.0.1:{kafka}", f"127.0.0.1:{http}"
            self.servers.append(process)

    def start(self):
        super().start()
        for process in self.servers:
            process.channels, _ = json.loads(self.page(process, "/"))

    def check(self, day):
        self._replace_the_host(_stop, exit_code=0)

    def disturb(self, day):
        self._replace_the_host(ServerProcess.kill, exit_code=-signal.SIGKILL)

    def _replace_the_host(self, end, exit_code):
        """It starts again at once, as a web server's worker does, and is then the guest."""
        (host,) = (one for one in self.servers if one.pid == self._host_seen_by(one))
        (guest,) = (one for one in self.servers if one is not host)
        asyncio.run(end(host))
        assert host.exit_code == exit_code
        host.spawn()
        asyncio.run(host.wait_ready(TIMEOUT_S))
        assert self._host_seen_by(host) == guest.pid

    def _host_seen_by(self, process):
        return json.loads(self.page(process, "/"))[1]


async def _stop(server):
    """Like ``server.stop()``, which would kill a server that is only slow on a busy machine."""
    os.kill(server.pid, signal.SIGTERM)
    async with asyncio.timeout(TIMEOUT_S):
        while server.is_running:
            await asyncio.sleep(0.05)
    await server.stop()


def _on_each(servers, work):
    async def together():
        await asyncio.gather(*map(work, servers))

    asyncio.run(together())
