"""Real replicas on virtual time, and what the metrics, the alerts and the findings make of them."""

import asyncio
import json
import shutil
from collections import defaultdict
from contextlib import AsyncExitStack, suppress

import pytest
from tests.integration.monitoring.test_alert_rules import EVER, MONITORING, NOW, on, promtool
from tests.unit.server.test_named_metrics import a_cluster

import woodpecker as wp
from woodpecker.server.findings.replicas import find_replica_needs
from woodpecker.server.page_names import metrics_without_names
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.meters.board import OTHERS
from woodpecker.streaming.requests import replicas as requests
from woodpecker.testing.virtual import on_virtual_time

MINUTES, MENDED_AT = 21, 19
# With their usual pace, the members would make so many minutes expensive.
SETTINGS = {
    "metrics_interval_ms": 15_000,
    "pchannels": 1,
    "beat_ms": 10_000,
    "session_ttl_ms": 30_000,
}


class Tally:
    """A state that can hang, fail, and fail to save."""

    def __init__(self):
        self.count, self.error, self.save_error = 0, None, None
        self.running = asyncio.Event()
        self.running.set()

    async def apply(self, messages):
        await self.running.wait()
        if self.error:
            raise self.error
        self.count += len(messages)

    def save(self, file):
        if self.save_error:
            raise self.save_error
        file.write(b"%100d" % self.count)

    def load(self, file):
        self.count = int(file.read())

    async def open(self, stack, channel, name):
        uses = {"save": self.save, "load": self.load, "snapshot_every": 20, "trim": True}
        replica = await channel.replica(self.apply, name=name, **uses)
        stack.push_async_callback(_close, replica)
        return replica


async def _close(replica):
    with suppress(ValueError, wp.Closed):
        await replica.close()


def note_series(cluster, series, minute):
    for member in cluster.members:
        for sample in cluster.samples(member):
            name = sample.name.removeprefix("woodpecker_")
            if name.startswith(("replica_", "subscription_", "topic_")):
                series[on(member, name, **sample.labels)][minute] = sample.value


def alerts_at(query, minute, **replicas):
    # The series of members are left out, so it seems that nobody leads.
    query = query.replace("{", '{alertname!="WoodpeckerNobodyLeads",')
    return {
        "expr": f"group by (alertname, replica) ({query})",
        "eval_time": f"{minute}m",
        "exp_samples": [
            {"labels": f'{{alertname="WoodpeckerReplica{alert}", replica="{name}"}}', "value": 1}
            for name, alert in replicas.items()
        ],
    }


@pytest.mark.skipif(not shutil.which("promtool"), reason="apt install prometheus")
@on_virtual_time
async def test_only_stuck_nodes_and_failing_snapshots_raise_alerts_and_findings(tmp_path):
    states = {name: Tally() for name in ("healthy", "idle", "hangs", "fails", "unsaved")}
    series = defaultdict(lambda: ["_"] * MINUTES)
    async with a_cluster(**SETTINGS) as cluster, AsyncExitStack() as stack:
        busy, quiet = await cluster.fill("busy", 1, 1), await cluster.fill("quiet", 3)
        for name, state in states.items():
            replica = await state.open(stack, quiet if name == "idle" else busy, name)
            await replica.snapshot()
        past = Tally()
        until = await busy.replica(
            past.apply, name="healthy", load=past.load, until=replica.bookmark
        )
        stack.push_async_callback(until.close)
        states["hangs"].running.clear()
        states["fails"].error = ValueError("a poison\n\x1b[31mrow")
        states["unsaved"].save_error = OSError("no room")
        producer = await stack.enter_async_context(busy.partition(0).producer())
        for minute in range(MINUTES):
            if minute == MENDED_AT:
                needs = await find_replica_needs(cluster.client.environment)
                lags = cluster.now("replica_lag_messages", "replica")
                states["hangs"].running.set()
                states["unsaved"].save_error = None
            for _ in range(4):
                await producer.send_many([b"x"] * 10)
                await asyncio.sleep(15)
            note_series(cluster, series, minute)
        ages = cluster.now("replica_snapshot_age_seconds", "replica", "rank")
        assert ages["healthy 0"] < ages["healthy 1"] < 120 < (MINUTES - 1) * 60 < ages["idle 0"]
        assert cluster.now("replica_snapshot_size_bytes", "replica", "rank")["idle 0"] == 100
    assert lags["idle"] == 0 and lags["healthy"] <= 10 and lags["hangs"] > (MENDED_AT - 1) * 40
    assert [need.command.split()[-1] for need in needs] == ["fails", "hangs", "unsaved"]
    failed, stuck, unsaved = (need.text for need in needs)
    assert "poison" in failed and failed.isprintable() and "no room" in unsaved
    assert "min behind" in stuck
    firing = {"hangs": "NodeStuck", "fails": "NodeStuck", "unsaved": "SnapshotsFail"}
    case = {
        "interval": "1m",
        "input_series": [
            {"series": name, "values": " ".join(map(str, values))}
            for name, values in series.items()
        ],
        "promql_expr_test": [
            alerts_at(NOW, MENDED_AT - 1, **firing),
            alerts_at(NOW, MINUTES - 1, fails="NodeStuck"),
            alerts_at(EVER, MINUTES - 1, **firing),
        ],
    }
    rules = {"rule_files": [str(MONITORING / "alerts.yaml")], "evaluation_interval": "1m"}
    (file := tmp_path / "tests.yaml").write_text(json.dumps(rules | {"tests": [case]}))
    promtool("test", "rules", file)


@on_virtual_time
async def test_the_series_are_bounded_counted_once_and_hidden_from_strangers():
    async with a_cluster(metrics_limit=3) as cluster, AsyncExitStack() as stack:
        for number in range(8):
            channel = await cluster.fill(f"tenant{number}", 1)
            await (await Tally().open(stack, channel, "secret")).snapshot()
        for _ in range(2):
            await asyncio.sleep(20)
            nodes = await cluster.soon("replica_nodes", "topic")
            assert len(nodes) == 4 and nodes[OTHERS] == 5 and sum(nodes.values()) == 8
            await cluster.move("p0")
        await asyncio.sleep(30)
        page = "".join(map(cluster.page, cluster.members))
        (node,) = (await channel.replicas())[0].nodes
        hidden = metrics_without_names(page.encode(), b"key").decode()
        assert all(name in page and name not in hidden for name in ("tenant", "secret", node.name))


@on_virtual_time
async def test_a_node_is_missed_until_another_starts_and_a_stopped_replica_lags():
    async def report(name, session, state=requests.FOLLOWING):
        ref = requests.ReplicaRef(channel="rows", name=name)
        one = requests.ReplicaReport(replica=ref, session=session, node=session, state=state)
        await ask_coordinator(env, requests.ReportReplicas(reports=[one]), "report")

    async def vanished():
        return {one.name: one.vanished for one in await channel.replicas() if one.vanished}

    async with a_cluster(**SETTINGS) as cluster:
        channel, env = await cluster.fill("rows", 1), cluster.client.environment
        async with AsyncExitStack() as stack:
            for name in ("closed", "killed", "restarted", "deleted"):
                await (await Tally().open(stack, channel, name)).snapshot()
        async with channel.producer() as producer:
            await producer.send_many([b"x"] * 50)
        for name in ("killed", "restarted", "deleted", "unsaved"):
            await report(name, "first")
        await asyncio.sleep(10)
        await report("restarted", "second")
        await report("restarted", "second", requests.CLOSED)
        await channel.delete_replica("deleted", force=True)
        assert await find_replica_needs(env) == []
        await asyncio.sleep(100)
        assert await vanished() == {"killed": ("first",), "unsaved": ("first",)}
        assert cluster.now("replica_vanished_nodes", "replica")["killed"] == 1
        assert cluster.now("replica_lag_messages", "replica")["closed"] == 50
        assert [need.level for need in await find_replica_needs(env)] == ["problem"] * 2
        for name in ("killed", "unsaved"):
            await report(name, "second")
            await report(name, "second", requests.CLOSED)
        assert await vanished() == {}
        async with channel.producer() as producer:
            await producer.send(b"x")
        await asyncio.sleep(200)
        needs = await find_replica_needs(env)
        assert [need.level for need in needs] == ["notice"] * 3
        assert "closed of rows has no node, and is 51 messages and 5 min behind" in needs[0].text
        assert cluster.now("replica_lag_seconds", "replica")["closed"] > 270


@on_virtual_time
async def test_the_error_of_a_closed_node_is_shown_until_another_starts():
    async def errors():
        return [(node.state, node.error) for one in await channel.replicas() for node in one.nodes]

    async def run(error=None, save_error=None):
        state = Tally()
        state.error, state.save_error = error, save_error
        with suppress(ValueError, OSError):
            async with AsyncExitStack() as stack:
                replica = await state.open(stack, channel, "state")
                await replica.wait_for(await producer.send(b"x"))
                await replica.snapshot()

    async with a_cluster(**SETTINGS) as cluster:
        channel, env = await cluster.client.create_channel("rows"), cluster.client.environment
        async with channel.producer() as producer:
            for text in ("while following", "while opening"):
                await run(ValueError(text))
                await asyncio.sleep(100)
                ((state, error),) = await errors()
                (need,) = await find_replica_needs(env)
                assert state == "failed" and text in error and text in need.text
            await run(save_error=OSError("no room"))
            assert await errors() == [] and await find_replica_needs(env) == []
            await run(ValueError("again"))
            await channel.delete_replica("state", force=True)
            assert await errors() == []
