"""The chart's autoscaler leaves a light load alone, and adds a member on each of its signals."""

import asyncio
import json
import socket
from collections import defaultdict
from dataclasses import replace

from confluent_kafka.admin import AdminClient
from tests.faults.kubernetes.launch import on_kubernetes, steps_flag
from tests.faults.kubernetes.namespace import open_namespace
from tests.faults.kubernetes.release import HURRIED, Release
from tests.kit.rig.plan import ORDERS
from tests.kit.rig.run import TIED
from tests.kit.servers.fault_proxy import FaultProxy

from woodpecker.bench.distant.server import PUT_MS
from woodpecker.testing.servers.minio import MinioServer

MINIMUM, POLL_S = 2, 10
# The autoscaler looks every 15 seconds, and acts once a signal has lasted for a minute.
DECISION_S = 90
# A log with only one partition has no archive, so it would never slow its producers.
LIGHT = {"partitions": 6, "rate": 300.0, "burst": 6, "sizes": (1000,)}
HEAVY = {"rate": 120.0, "burst": 3, "sizes": (50_000,)}
ARCHIVE_BYTES_S = 1_500_000
# With these, producers are slowed at a backlog of 16 MiB instead of 256.
SMALL_ARCHIVE = f"archive_object_bytes={2 << 20},archive_min_age_ms=5000,archive_interval_ms=5000"
SLOWED = "woodpecker_stream_slowed_channels"


class NarrowBucket(FaultProxy):
    """Delays writes as a cloud does, and limits how fast each member can archive.

    A small machine cannot produce enough to reach the real limit of two members.
    """

    def __init__(self, target):
        super().__init__(target)
        self.is_narrow, self._turns = True, defaultdict(asyncio.Lock)

    async def _forward(self, request, body):
        if request.method == "PUT":
            await asyncio.sleep(PUT_MS / 1000)
            if "/archive/" in request.path and self.is_narrow:
                async with self._turns[request.remote]:
                    await asyncio.sleep(len(body) / ARCHIVE_BYTES_S)
        return await super()._forward(request, body)


async def install(namespace, values):
    """Return a release with an autoscaler, and its bucket."""
    stack, address = namespace.run.stack, namespace.cluster.address
    values += f",autoscaling.enabled=true,autoscaling.maxMembers={MINIMUM + 1}"
    release = Release(namespace, f"{HURRIED} --set {values}")
    server = MinioServer(namespace.directory / "bucket", host=TIED)
    bucket, listener = NarrowBucket(server.endpoint), socket.create_server((address, 0))
    stack.push_async_callback(bucket.stop)
    await bucket.start(listener)
    await release.use_bucket(server, f"http://{address}:{listener.getsockname()[1]}")
    release.variables |= {"AWS_ALLOW_HTTP": "true", "WOODPECKER_TEST_SETTINGS": SMALL_ARCHIVE}
    await release.install()
    await release.wait_ready(MINIMUM)
    return release, bucket


async def signals(release):
    """Print and return what the autoscaler has measured, and how many members it wants."""
    status = json.loads(await release.shell("kubectl get hpa woodpecker -o json"))["status"]
    found = {"members": status["desiredReplicas"]}
    for one in status.get("currentMetrics") or []:
        if "resource" in one:
            found["cpu %"] = one["resource"]["current"]["averageUtilization"]
        elif "pods" in one:
            found["slowed"] = one["pods"]["current"]["averageValue"]
    release.run.say(f"  {found}")
    return found


async def grows(release, load, reason):
    """Wait until the autoscaler has added a member for this reason, and it leads partitions."""
    run, namespace = release.run, release.namespace

    async def wants_more():
        return (await signals(release))["members"] > MINIMUM

    async def all_lead():
        admin = AdminClient(load.plan.kafka_options())
        found = await asyncio.to_thread(admin.list_topics, ORDERS, run.patience_s)
        return (
            len({one.leader for one in found.topics[ORDERS].partitions.values()} - {-1}) > MINIMUM
        )

    await run.until(wants_more, "the autoscaler adds a member", poll_s=POLL_S)
    await release.wait_ready(MINIMUM + 1)
    events = await namespace.get("events?fieldSelector=reason=SuccessfulRescale")
    reasons = [one["message"] for one in events["items"]]
    run.check(any(reason in one for one in reasons), f"it acts on {reason}: {reasons}")
    await run.until(all_lead, "every member leads a partition", poll_s=2)


async def slow_producers(namespace):
    run = namespace.run
    release, bucket = await install(namespace, "autoscaling.whenSlowed=true")
    load = await release.load(clients=("kafka",), **LIGHT)

    async def is_measuring():
        return {"cpu %", "slowed"} <= set(await signals(release))

    async def is_slowed():
        return (await signals(release)).get("slowed", "0") != "0"

    await run.until(is_measuring, "the autoscaler gets both signals", poll_s=POLL_S)
    for _ in range(DECISION_S // POLL_S):
        await asyncio.sleep(POLL_S)
        wanted = (await signals(release))["members"]
    run.check(wanted == MINIMUM, f"a light load stays at {MINIMUM} members, not {wanted}")
    await load.stop()
    load.plan = replace(load.plan, **HEAVY)
    await load.start()
    run.say("the load now outruns archiving")
    async with run.fault("grow because producers are slowed"):
        await run.until(is_slowed, "producers are slowed", poll_s=POLL_S)
        await grows(release, load, SLOWED)
        bucket.is_narrow = False
    await load.finish()


async def use_up_cpu(namespace):
    """The same light load is too much for members that request very little CPU time."""
    # The load takes 55m of each member on a fast machine. This request makes that twice the 66%
    # at which the autoscaler acts.
    release, _ = await install(namespace, "cpu=40m")
    load = await release.load(clients=("kafka",), **LIGHT)
    async with namespace.run.fault("grow because of CPU use"):
        await grows(release, load, "cpu")
    await load.finish()


STEPS = {"slowed": slow_producers, "cpu": use_up_cpu}


@on_kubernetes("kubernetes-autoscaler", steps_flag(STEPS))
async def autoscaler(run, cluster, steps):
    """Keep the autoscaler at its minimum with a light load, and then make it add a member."""
    # The autoscaler rests for three minutes after each step, including the one to its minimum.
    run.patience_s *= 2
    for name in steps:
        namespace = await open_namespace(run, cluster)
        await STEPS[name](namespace)
        await namespace.close()
