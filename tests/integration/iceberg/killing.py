"""Two sink processes for one table, which are killed at chosen moments of their commits.

Each sink reaches the bucket and a REST catalog through proxies of its own. They show how far a commit
has come, and kill the sink before it gets the response.
"""

import asyncio
import re
import signal
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

from tests.kit.servers.fault_proxy import FaultProxy
from tests.processes import COMMAND, clean_env, spawn

PATIENCE_S = 200
# These match the request that completes each step of a commit.
UPLOAD = r"(PUT .*{0}|POST .*{0}\?uploadId=.*)"
STEPS = {
    "data file": UPLOAD.format(r"\.parquet"),
    "manifest": UPLOAD.format(r"-m\d+\.avro"),
    "manifest list": UPLOAD.format(r"/snap-[^/]*\.avro"),
    # A REST catalog commits during this request. A SQL catalog is updated just after the upload.
    "commit": UPLOAD.format(r"\.metadata\.json") + r"|POST /v1/.*/tables/[^/]+",
}
MOMENTS = ["commit", "after a commit", "data file", "manifest", "manifest list", "any time"]


class Proxy(FaultProxy):
    """Reports each request once it has been carried out, and before the client learns that."""

    def __init__(self, target, report):
        super().__init__(target)
        self._report = report

    async def _forward(self, request, body):
        response = await super()._forward(request, body)
        self._report(f"{request.method} {request.raw_path}")
        return response


class Sink:
    def __init__(self, arguments, log):
        self.lake = None
        self.has_written = False
        self._argv = [*COMMAND, *arguments]
        self._log = log
        self._process = None

    def start(self):
        self.has_written = False
        env = clean_env(**self.lake.env)
        self._process = spawn(self._argv, env=env, stdout=self._log, stderr=self._log)

    def check(self):
        """Fails if the sink has ended by itself."""
        assert self._process.poll() is None, self._log.read_text()[-4000:]

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    async def stop(self):
        self.check()
        self._process.send_signal(signal.SIGTERM)
        code = await asyncio.to_thread(self._process.wait, PATIENCE_S)
        # A sink that has only just been started has no handler for the signal yet.
        assert code in (128 + signal.SIGTERM, -signal.SIGTERM), self._log.read_text()[-4000:]
        assert "Traceback" not in self._log.read_text()


class Sinks:
    def __init__(self, sinks, rng):
        self.all = sinks
        self._rng = rng
        # This is the step that a kill waits for, and then the sink that has reached it.
        self._awaited_step = self._victim = None

    async def until(self, condition, what):
        """Waits for a condition, which may block. Both sinks must keep running meanwhile."""
        deadline = asyncio.get_running_loop().time() + PATIENCE_S
        while not await asyncio.to_thread(condition):
            for sink in self.all:
                if sink is not self._victim:
                    sink.check()
            assert asyncio.get_running_loop().time() < deadline, f"waited in vain until {what}"
            await asyncio.sleep(0.2)

    async def kill_one(self, moment):
        """Kills the sink that first reaches one of ``MOMENTS``, and starts it again."""
        await self.until(lambda: all(sink.has_written for sink in self.all), "both sinks write")
        if moment == "any time":
            await asyncio.sleep(self._rng.random())
            self._victim = self._rng.choice(self.all)
            self._victim.check()
        else:
            self._awaited_step = moment
            await self.until(lambda: self._victim, f"a sink reaches the moment {moment!r}")
        await asyncio.sleep(0.05)
        victim, self._victim = self._victim, None
        victim.kill()
        victim.start()

    def on_request(self, sink, request):
        step = next((step for step, text in STEPS.items() if re.fullmatch(text, request)), None)
        sink.has_written |= step == "data file"
        if step is not None and step == self._awaited_step:
            self._awaited_step, self._victim = None, sink
            sink.kill()
        elif (step, self._awaited_step) == ("commit", "after a commit"):
            # This falls around the update of a SQL catalog, and that of the sink's subscription.
            self._awaited_step, self._victim = None, sink
            asyncio.get_running_loop().call_later(self._rng.uniform(0, 0.04), sink.kill)


@asynccontextmanager
async def two_sinks(arguments, lake, directory, rng):
    sinks = Sinks([Sink(arguments, directory / f"sink-{number}.log") for number in (1, 2)], rng)
    async with AsyncExitStack() as stack:

        async def through_proxy(sink, target):
            proxy = Proxy(target, lambda request: sinks.on_request(sink, request))
            stack.push_async_callback(proxy.stop)
            await proxy.start()
            return proxy.endpoint

        for sink in sinks.all:
            uri = await through_proxy(sink, lake.uri) if lake.kind == "rest" else lake.uri
            s3_endpoint = await through_proxy(sink, lake.s3_endpoint)
            sink.lake = replace(lake, uri=uri, s3_endpoint=s3_endpoint)
            stack.callback(sink.kill)
            sink.start()
        yield sinks
        await asyncio.gather(*(sink.stop() for sink in sinks.all))
