"""Members without disks, which are started and stopped as an autoscaler would."""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import socket
from contextlib import AsyncExitStack, asynccontextmanager

from tests.processes import COMMAND

from woodpecker.bench.processes import HOST
from woodpecker.host.direct_http import open_directly
from woodpecker.testing.servers.member import START_S
from woodpecker.testing.servers.process import Host, ServerProcess, free_port
from woodpecker.testing.servers.relay import Relay

DOWN = re.compile(r'^woodpecker_stream_member_down\{member="(.*?)"\} 1', re.MULTILINE)
GONE = re.compile(r'^woodpecker_stream_nodes\{standing="gone"\} (\d+)', re.MULTILINE)


class Member(ServerProcess):
    """A process whose name and ports have not been used before."""

    def __init__(self, name, store, directory, env):
        self.name, self.port, self.kafka_port = name, free_port(), free_port()
        self._http = f"{HOST}:{free_port()}"
        argv = [*COMMAND, "up", "--store", store, "--name", name, "--advertise", HOST]
        argv += ["--port", str(self.port), "--kafka", f"{HOST}:{self.kafka_port}"]
        super().__init__(
            [*argv, "--http", self._http],
            ready_url=f"http://{self._http}/readyz",
            data_dir=directory / name,
            env=env,
            host=Host(is_tied=True),
        )

    async def status(self):
        return json.loads(await asyncio.to_thread(self._page, "status"))

    async def reported_down(self):
        """Return the members for which it meets the condition of WoodpeckerMemberDown."""
        return DOWN.findall(await asyncio.to_thread(self._page, "metrics"))

    async def count_gone(self):
        """Return how many departed members this coordinator still remembers."""
        [count] = GONE.findall(await asyncio.to_thread(self._page, "metrics"))
        return int(count)

    def _page(self, path):
        with open_directly(f"http://{self._http}/{path}", timeout_s=60) as response:
            return response.read().decode()


class Cluster:
    """Clients know only two fixed addresses, which lead to a member as a load balancer's would."""

    def __init__(self, store, directory, env):
        self.members = []
        self._new = (Member(f"pod-{n}", store, directory, env) for n in itertools.count(1))
        self._kafka, self._native = (
            Relay((HOST, free_port()), listener=socket.create_server((HOST, 0))) for _ in range(2)
        )
        self.bootstrap, self.address = f"{HOST}:{self._kafka.port}", f"{HOST}:{self._native.port}"
        self._stack = AsyncExitStack()

    @asynccontextmanager
    async def running(self):
        async with self._kafka, self._native, self._stack:
            yield self

    async def grow_to(self, count):
        added = list(itertools.islice(self._new, count - len(self.members)))
        for member in added:
            self._stack.push_async_callback(member.kill)
            member.spawn()
        await asyncio.gather(*(member.wait_ready(START_S) for member in added))
        self._route_to([*self.members, *added])

    async def remove(self, *, stopped=(), killed=()):
        """Send SIGTERM and SIGKILL at the same moment, and wait until the processes have ended."""
        self._route_to([one for one in self.members if one not in (*stopped, *killed)])
        await asyncio.gather(*(one.stop() for one in stopped), *(one.kill() for one in killed))

    async def coordinator_first(self):
        leads = {member: (await member.status())["leader"] for member in self.members}
        return sorted(self.members, key=leads.get, reverse=True)

    async def terms(self):
        """Return the term of each log that is served."""
        logs = [log for member in self.members for log in (await member.status())["pchannels"]]
        return {log["pchannel"]: log["term"] for log in logs if log["state"] == "serving"}

    def _route_to(self, members):
        self.members = members
        if members:
            self._kafka.target = HOST, members[-1].kafka_port
            self._native.target = HOST, members[-1].port
