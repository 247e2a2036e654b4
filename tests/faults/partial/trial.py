"""Three members on hosts of their own, each with its own way to the bucket, and their verdicts."""

import asyncio
import re
import sys
import time
from contextlib import asynccontextmanager
from urllib.parse import parse_qs

from confluent_kafka import Producer
from tests.faults.partial import shifted
from tests.faults.surroundings import UNHURRIED, leaders, start_bucket
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.run import Failed
from tests.kit.servers.fault_proxy import FaultProxy
from tests.kit.servers.network import Network

from woodpecker.bench.distant.proxy import delayed
from woodpecker.testing.servers.minio import MinioServer

NAMES, BUCKET, CLIENTS = ("pod-1", "pod-2", "pod-3"), "bucket", "clients"
SCRATCH = "scratch"
# A member must notice its trouble even if it has little to do.
LIGHT = {"rate": 1.0, "pace_s": 3.0}
PAUSE_MAX_S = 45
# These only end a run that hangs.
PATIENCE_S, RETURN_PATIENCE_S = 120, 420
# In release e1953cc0, a broken member got a log back within five seconds.
STAYS_S = 10
LOOK_S = 2
VERDICT = re.compile(r"^.*\bsick\b.*$", re.MULTILINE)


@asynccontextmanager
async def on_hosts(run, *, journals=(False,) * 3, distance=None, **plan):
    """Yield a trial under load, and judge the clients' pauses at its end."""
    network = run.stack.enter_context(Network([*NAMES, BUCKET, CLIENTS]))
    # The S3 server is on the clients' loopback, so members reach it only through their proxies.
    network.enter(CLIENTS)
    store = await start_bucket(run, MinioServer)
    if distance:
        store = (await run.stack.enter_async_context(delayed(store, distance))).url
    program, settings = (
        [sys.executable, "-P", shifted.__file__],
        None if run.is_heavy else UNHURRIED,
    )
    cluster, proxies = Cluster(run, store, program=program, settings=settings), {}
    path, _, query = store.partition("?")
    for name, journal in zip(NAMES, journals, strict=True):
        proxy, listener = FaultProxy(parse_qs(query)["endpoint"][0]), network.listener(BUCKET)
        await proxy.start(listener)
        run.stack.push_async_callback(proxy.stop)
        way = "{}?endpoint=http://{}:{}&allow_http=true".format(path, *listener.getsockname())
        proxies[cluster.add(name, store=way, host=network.host(name), journal=journal)] = proxy
    await cluster.start(mode="quorum" if any(journals) else "")
    plan |= {} if run.is_heavy else LIGHT
    load = await cluster.load(kafka={}, reopen_s=0, sizes=(1500,), **plan)
    trial = Trial(run, cluster, load, network, proxies)
    await trial.begin()
    try:
        yield trial
    finally:
        trial.repair()
    await load.finish()
    trial.judge_pauses()


class Trial:
    """Causes faults, and watches what the members show an operator.

    Attributes:
        members: the one that coordinated at the beginning comes first.
        ready, coordinating: the members that were so at the last look.
        terms: for each member, the term of each log that it has been given.
        serving: for each member, those of its logs that it serves.
    """

    def __init__(self, run, cluster, load, network, proxies):
        self.cluster, self.load, self.members = cluster, load, list(cluster.members)
        self._run, self._network, self._proxies = run, network, proxies
        self.ready, self.coordinating, self._ever_unready = set(), set(), set()
        self.terms, self.serving = ({one: {} for one in self.members} for _ in range(2))
        self._highest_terms, self._first_terms, self._shown = {}, 0, ""
        self._counted_from_s, self._harmed = 0.0, []

    async def begin(self):
        async with self.load.connect() as client:
            await client.create_channel(SCRATCH, partitions=len(NAMES))
        await self.until(self._all_lead, "every member leads a log")
        await self.flows()
        led = {(topic, port) for (topic, _), port in (await leaders(self.load)).items()}
        wanted = {(topic, m.kafka_port) for topic in self.load.plan.topics for m in self.members}
        self._run.check(wanted <= led, "every member leads a partition of each topic")
        await self._run.under_way()
        self.members.sort(key=lambda member: member not in self.coordinating)
        self._counted_from_s, self._first_terms = time.monotonic(), self.assignments
        self._ever_unready.clear()

    # --- faults ---

    def harm(self, members, rule):
        """Apply a rule to these members' requests to the bucket. None drops all their packets."""
        for member in members:
            if rule is None:
                self._network.cut(member.name, BUCKET)
                self._network.cut(BUCKET, member.name)
            else:
                self._proxies[member].add(rule)
                self._harmed.append(member)
        self._run.struck("trouble with the bucket")

    def cut(self, member, other):
        """Cut the connections that ``member`` opens to ``other``, but not those that it accepts."""
        for port in (other.port, other.http_port, other.kafka_port):
            self._network.cut(member.name, other.name, port)
        self._run.struck("link cut")

    def repair(self):
        self._network.heal()
        while self._harmed:
            proxy = self._proxies[self._harmed.pop()]
            self._run.check(proxy.injected, "the trouble meets a request", "no fault")
            proxy.clear()
        self._run.say("repaired")

    # --- watching ---

    @property
    def assignments(self):
        """How often a log has been assigned since the beginning."""
        return sum(self._highest_terms.values()) - self._first_terms

    async def _look_at(self, member):
        is_ready, status = await member.page("readyz") is not None, await member.status()
        (self.ready.add if is_ready else self.ready.discard)(member)
        self._ever_unready |= {member} - self.ready
        # A member that is too busy to answer has not lost its logs.
        if "pchannels" in status or not member.is_running:
            (self.coordinating.add if status.get("leader") else self.coordinating.discard)(member)
            held = [log for log in status.get("pchannels", ()) if log["state"] != "closed"]
            self.terms[member] = {log["pchannel"]: log["term"] for log in held}
            self.serving[member] = [log["pchannel"] for log in held if log["state"] == "serving"]
        words = ["coordinates"] * (member in self.coordinating) + ["NOT READY"] * (not is_ready)
        for log, term in self.terms[member].items():
            self._highest_terms[log] = max(term, self._highest_terms.get(log, 0))
            words.append(f"{log}@{term}{'?' * (log not in self.serving[member])}")
        return " ".join([member.name, *words])

    async def watch(self, seconds, until=lambda: False):
        """Keep looking at the members, and return whether the condition ended that early."""
        deadline_s = time.monotonic() + seconds
        while time.monotonic() < deadline_s:
            shown = " | ".join(await asyncio.gather(*map(self._look_at, self.cluster.members)))
            if shown != self._shown:
                self._shown = shown
                self._run.say(shown)
            if until():
                return True
            await asyncio.sleep(LOOK_S)
        return False

    async def until(self, condition, expectation, patience_s=PATIENCE_S):
        return self._run.check(await self.watch(patience_s, condition), expectation)

    async def flows(self, clients=()):
        """Watch until these clients, or all, have finished new work."""
        now_s = time.monotonic()
        await self.watch(PATIENCE_S, lambda: not self.load.behind(now_s, clients))
        if stuck := self.load.behind(now_s, clients):
            raise Failed("progress", f"clients are stuck: {stuck}")

    def _serve_all(self, members):
        served = [log for one in members for log in self.serving[one]]
        return sorted(served) == sorted(self._highest_terms)

    def _all_lead(self):
        members = self.members
        return self._serve_all(members) and all(
            m in self.ready and self.serving[m] for m in members
        )

    # --- verdicts ---

    def judge_pauses(self, clients=()):
        pauses = self.load.pauses(self._counted_from_s)
        for client in clients or pauses:
            expectation = f"{client} pauses for at most {PAUSE_MAX_S} s"
            self._run.target(pauses[client] <= PAUSE_MAX_S, expectation)
        self._run.say(f"{self.assignments} assignments; the longest pauses in seconds: {pauses}")

    async def status_says(self, *patterns):
        """Check that one of the notices below the tables of ``status`` matches all the patterns."""
        for _ in range(4):
            output = await self.cluster.command("status", code=None)
            notices = output.split("\n\n", 2)[-1].splitlines()
            if found := any(all(re.search(one, line) for one in patterns) for line in notices):
                break
            await self.watch(5)
        self._run.say(output)
        self._run.check(found, f"status mentions {' and '.join(patterns)}")

    async def settles(self):
        """Check that the load flows while the fault lasts, and that the logs then stay put."""
        await self.flows()
        before = self.assignments
        await self.watch(STAYS_S)
        self._run.check(self.assignments == before, "the logs stay where they are")
        tries = [asyncio.to_thread(_admits_newcomer, member.broker) for member in self.ready]
        for member, admits in zip(self.ready, await asyncio.gather(*tries), strict=True):
            self._run.check(admits, f"a new client can start at {member.name}, which is ready")

    async def steps_aside(self, member, patience_s=PATIENCE_S):
        def is_aside():
            return member not in self.ready and self._serve_all(set(self.members) - {member})

        expectation = f"{member.name} is not ready, and the others serve all logs"
        if await self.until(is_aside, expectation, patience_s):
            await self.settles()
            self._run.check(is_aside(), f"{member.name} stays aside")
        self._run.check(self._ever_unready <= {member}, "the other members stay ready")

    async def recovers(self):
        """Repair the fault, and wait until every member leads a log again."""
        self.repair()
        await self.until(self._all_lead, "all are ready and lead a log", RETURN_PATIENCE_S)

    async def resumes(self):
        """End an outage for everybody. Nothing could flow in it, so pauses count from its end."""
        self.repair()
        self._counted_from_s = time.monotonic()
        await self.flows()

    def blames_nobody(self, *, may_move=False):
        verdicts = VERDICT.findall("".join(one.log_file.read_text() for one in self.members))
        self._run.check(not verdicts, f"no member is judged sick: {verdicts[:1]}")
        self._run.check(not self._ever_unready, "all members stay ready")
        self._run.check(may_move or not self.assignments, "no log moves")


def _admits_newcomer(broker):
    """Return whether a new client that knows only this broker can write to every partition."""
    producer, errors = Producer({"bootstrap.servers": broker}), []
    for number in range(len(NAMES)):
        producer.produce(SCRATCH, b"x", partition=number, on_delivery=lambda e, _: errors.append(e))
    return not producer.flush(PATIENCE_S / 2) and not any(errors)
