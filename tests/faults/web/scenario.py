"""The workers of a real web server share a store, while they are killed, stopped and reloaded."""

import json
import signal
import sys
import time
from contextlib import asynccontextmanager, suppress
from statistics import median

import psutil
from tests.faults.web.visitors import Visitors, Window, check_jobs, check_requests, check_writes
from tests.kit.faults.places import RunStore
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.run import TIED
from tests.seeds import ROOT

import woodpecker as wp
from woodpecker.base.host.children import WOODPECKER
from woodpecker.streaming import Standalone
from woodpecker.testing.servers.process import ServerProcess, free_port

WORKERS, FAILOVER_S = 4, 2
SERVERS = {
    # uvicorn would itself kill a worker that is stopped, or starts slowly, for five seconds.
    "uvicorn": "--port {port} --timeout-worker-healthcheck 60 --no-access-log",
    "gunicorn": "--bind 127.0.0.1:{port} --preload --worker-class asgi --asgi-lifespan on "
    "--no-control-socket",
}
FIRST = ["kill of the host", "stop of the host", "reload"]
FAULTS = [*FIRST, "kill of the host and another", "kill of another", "stop of another"]


class WebServer(ServerProcess):
    """A web server, whose workers write what they do into one journal."""

    def __init__(self, run, name, store):
        port, self.killed, self._run = free_port(), set(), run
        self.url, self._journal = f"http://127.0.0.1:{port}", run.directory / "journal"
        self._journal.touch()
        argv = [sys.executable, "-m", name, "--workers", str(WORKERS)]
        argv += [*SERVERS[name].format(port=port).split(), "tests.faults.web.app:app"]
        env = {"WEB_STORE": store, "WEB_JOURNAL": str(self._journal)}
        env["PYTHONPATH"] = f"{ROOT / 'src'}:{ROOT}"
        super().__init__(
            argv, ready_url=self.url, data_dir=run.directory / name, env=env, host=TIED
        )
        run.stack.push_async_callback(self.kill)

    def noted(self, event):
        """Return the subject, the process id and the time of each such event."""
        lines = (line.split() for line in self._journal.read_text().split("\n")[:-1])
        return [(one[1], int(one[2]), float(one[3])) for one in lines if one[0] == event]

    def workers(self):
        """Return the workers that have started, and have neither ended nor been killed."""
        started, ended = ({pid for _, pid, _ in self.noted(one)} for one in ("started", "ended"))
        return started - ended - self.killed

    async def until_whole(self, *, without=frozenset()):
        def is_whole():
            assert self.is_running, f"the web server has exited: see {self.log_file}"
            return len(workers := self.workers()) == WORKERS and not workers & without

        await self._run.until(is_whole, f"{WORKERS} workers run")

    async def kill_worker(self, pid):
        worker = psutil.Process(pid)
        self.killed.add(pid)
        worker.kill()
        await self._run.until(lambda: _has_ended(worker), "the worker ends", poll_s=0.002)

    async def reload(self):
        old = self.workers()
        self._signal(signal.SIGHUP)
        await self.until_whole(without=old)

    async def kill(self):
        if self.is_running:
            self.pause()
            for child in psutil.Process(self.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    child.kill()
        await super().kill()


def _has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@scenario(
    flag("--server", "uvicorn", choices=list(SERVERS)),
    flag("--store", "file", "a directory, or a bucket of SeaweedFS", choices=["file", "object"]),
    flag("--seconds", 300, "go on for this long, after a kill, a stop and a reload"),
    flag("--stop-s", 6.0, "the longest stop of a worker"),
    flag("--no-commands", False, "leave out status, consume, backup and ui"),
    has_cluster=False,
)
async def web_workers(run, server, store, seconds, stop_s, no_commands):
    """Kill, stop and reload the workers of a web server, which share a store without a server."""
    url = (await run.stack.enter_async_context(RunStore(store, run.directory))).url
    web = WebServer(run, server, url)
    visitors = Visitors(run, web.url)
    web.spawn()
    await web.until_whole()
    visitors.start()
    await visitors.progress()
    faults, until_s = Faults(run, web, visitors, stop_s), time.monotonic() + seconds
    for name in run.rng.sample(FIRST, len(FIRST)):
        await faults.strike(name)
    while time.monotonic() < until_s:
        for name in run.rng.sample(FAULTS, len(FAULTS)):
            await run.sleep(0, 4)
            await faults.strike(name)
    if not no_commands:
        await _look_inside(run, url, visitors)
    await visitors.finish()
    await _check(run, url, web, visitors, faults.windows)
    took_s = faults.failovers_s
    run.report.details["from the host's kill to the next write, s"] = took_s
    run.say(f"writes went on after {median(took_s):.2f} s, and at most {max(took_s):.2f} s")
    if store == "file":
        run.target(max(took_s) <= FAILOVER_S, f"the others write again within {FAILOVER_S} s")


class Faults:
    def __init__(self, run, web, visitors, stop_s):
        self.windows, self.failovers_s = [], []
        self._run, self._web, self._visitors, self._stop_s = run, web, visitors, stop_s

    async def strike(self, name):
        run, web, host = self._run, self._web, await self._host()
        other = run.rng.choice(sorted(web.workers() - {host}))
        self.windows.append(window := Window(name, time.monotonic()))
        async with run.fault(name):
            match name:
                case "kill of the host":
                    await self._kill_host(host)
                case "kill of the host and another":
                    # The other one may be taking over just then.
                    await web.kill_worker(host)
                    await run.sleep(0, 0.3)
                    await web.kill_worker(other)
                case "kill of another":
                    await web.kill_worker(other)
                case "stop of the host" | "stop of another":
                    worker = psutil.Process(host if "host" in name else other)
                    worker.suspend()
                    await run.sleep(self._stop_s / 6, self._stop_s)
                    worker.resume()
                case "reload":
                    await web.reload()
            await web.until_whole()
            await self._visitors.progress()
        window.ended_s = time.monotonic()
        writes = (one for one in self._visitors.calls if one.kind == "orders" and one.answer)
        longest_s = max(x.ended_s - x.began_s for x in writes if x.ended_s > window.began_s)
        run.say(f"  the longest write took {longest_s:.2f} s")

    async def _host(self):
        found = []

        async def is_known():
            found.append((await self._visitors.call("host")).answer)
            return found[-1] in self._web.workers()

        await self._run.until(is_known, "a worker is the host")
        return found[-1]

    async def _kill_host(self, host):
        others, began_s = self._web.workers() - {host}, time.monotonic()
        await self._web.kill_worker(host)

        async def has_written():
            return (await self._visitors.order()).answer in others

        await self._run.until(has_written, "another worker writes", poll_s=0)
        self.failovers_s.append(round(time.monotonic() - began_s, 3))


async def _look_inside(run, url, visitors):
    """Use an operator's commands on the running application."""
    command, before = Cluster(run, url).command, visitors.acknowledged("orders")
    status = await command("status")
    run.check("leads" in status, f"status finds the host: {status}")
    printed = await command("consume", "orders")
    run.check(before <= {*printed.split()}, "consume prints every acknowledged order", "lost")

    backup, copy = run.directory / "backup", str(run.directory / "restored")
    await command("backup", backup)
    await command("restore", backup, store=copy)
    async with _client(copy) as client:
        restored = await _payloads(client, "orders")
    run.check(before <= {*restored}, "the backup has every acknowledged order", "lost")

    http = f"127.0.0.1:{free_port()}"
    argv = [*WOODPECKER, "--store", url, "ui", "--http", http]
    ui = ServerProcess(argv, ready_url=f"http://{http}/", data_dir=run.directory / "ui", host=TIED)
    run.stack.push_async_callback(ui.kill)
    await ui.start()
    await run.until(lambda: "#key=" in ui.log_file.read_text(), "ui prints its link")
    key = {"Authorization": f"Bearer {ui.log_file.read_text().partition('#key=')[2].split()[0]}"}
    async with visitors.http.get(f"http://{http}/api/v1/channels", headers=key) as response:
        listed = json.dumps(await response.json())
    run.check('"orders"' in listed and response.ok, f"the console lists the orders: {listed}")
    await ui.stop()


async def _check(run, url, web, visitors, windows):
    """End the application, and compare the store with all that its visitors were told."""

    def waiting():
        return visitors.acknowledged("jobs") - {job for job, _, _ in web.noted("worked")}

    async with _client(url) as client:
        jobs = await client.open_channel("jobs")

        async def backlog():
            return (await jobs.lag("work")).messages

        await run.until_none(waiting, "these jobs have not run")
        await run.until_none(backlog, "the queue has jobs")
    await web.stop()
    run.check(not web.workers(), f"the workers {web.workers()} end cleanly", "errors")
    run.check("Traceback" not in web.log_file.read_text(), f"{web.log_file} is clean", "errors")
    async with _client(url) as client:
        orders, jobs, counter = [await _payloads(client, x) for x in ("orders", "jobs", "counter")]

    began = {call: pid for call, pid, _ in web.noted("began")}
    check_requests(run, visitors.calls, began, web.killed, windows)
    check_writes(run, visitors, "orders", orders)
    run.check(visitors.seen == orders[: len(visitors.seen)], "the reader saw the stored orders")
    check_writes(run, visitors, "jobs", jobs)
    worked = [(job, at_s) for job, _, at_s in web.noted("worked")]
    check_jobs(run, visitors.calls, jobs, worked, windows)
    values, increments = zip(*map(str.split, counter), strict=True)
    check_writes(run, visitors, "increment", increments)
    run.check([*map(int, values)] == [*range(1, len(values) + 1)], "no update is lost", "lost")
    run.report.counts.update(
        {
            "requests": len(visitors.calls),
            "orders": len(orders),
            "orders read at the tail": len(visitors.seen),
            "jobs": len(jobs),
            "increments": len(values),
            "conflicts": sum(call.answer is False for call in visitors.calls),
        }
    )


@asynccontextmanager
async def _client(url):
    async with wp.connect(url) as store, Standalone(store) as service, service.connect() as client:
        yield client


async def _payloads(client, name):
    channel = await client.open_channel(name)
    return [message.payload.decode() async for message in channel.consume(end="tail")]
