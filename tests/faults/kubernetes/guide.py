"""Follows the guide to Kubernetes in mode quorum, while every kind of client is at work."""

import base64
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

from tests.docs.pages import ROOT
from tests.faults.kubernetes.launch import on_kubernetes, steps_flag
from tests.faults.kubernetes.namespace import open_namespace
from tests.faults.kubernetes.release import CHART, HURRIED, Release
from tests.integration.released_kit import PREVIOUS, unpack
from tests.kit.rig.plan import ALL

from woodpecker.app.streaming import connect
from woodpecker.errors import InvalidRequest


@asynccontextmanager
async def change(release, name, *, replaces):
    """Surround a step that replaces this many pods, and keeps the volumes."""
    run, namespace = release.run, release.namespace

    async def volumes():
        claims = (await namespace.get("persistentvolumeclaims"))["items"]
        return {one["spec"]["volumeName"] for one in claims}

    pods, kept = await namespace.pods(), await volumes()
    async with run.fault(name):
        yield
        new = [
            one for one in (await release.wait_ready()).values() if one.uid != pods[one.name].uid
        ]
        run.check(len(new) == replaces, f"{name} replaces {replaces} pods: {new}")
        run.check(kept and await volumes() == kept, f"{name} keeps the volumes")


async def turn_on_tls(release, load):
    await release.write_certificate()
    async with change(release, "turn on TLS", replaces=3):
        # The clients need new settings. Killing them leaves their transactions and jobs open.
        await load.kill()
        await release.follow("TLS")
        release.has_tls = True
        load.plan = replace(load.plan, **release.access())
        await load.start()


async def rotate_secret(release, load):
    run, namespace = release.run, release.namespace

    async def secret():
        data = (await namespace.get("secrets/woodpecker"))["data"]
        return base64.b64decode(data["WOODPECKER_SECRET"]).decode()

    async def accepting(secret):
        found, options = [], load.plan.native | {"key": None, "secret": secret}
        for name in await namespace.pods():
            with suppress(InvalidRequest):
                async with connect(
                    f"{name}.woodpecker.{namespace.name}.svc:7300", **options
                ) as one:
                    await one.list_channels()
                found.append(name)
        return found

    old = await secret()
    async with change(release, "add a new secret", replaces=0):
        await release.follow("Rotate the secret")
    run.check(len(await accepting(old)) == 3, "all members still accept the old secret")
    async with change(release, "remove the old secret", replaces=0):
        await release.follow("Rotate the secret", 1)
        await run.until_none(lambda: accepting(old), "members accept the old secret", poll_s=3)
    run.check(len(await accepting(await secret())) == 3, "all members accept the new secret")


async def restart(release, load):
    async with change(release, "restart", replaces=3):
        await release.follow("Restart")


async def drain_node(release, load):
    namespace = release.namespace
    pods = await namespace.pods()
    async with change(release, "drain a node", replaces=1):
        if not namespace.cluster.may_cordon:
            await evict(namespace, "woodpecker-0")
            return
        zones = {
            one["metadata"]["name"]: one["metadata"]["labels"].get("topology.kubernetes.io/zone")
            for one in await namespace.api.list("nodes")
        }
        # A volume can only move to another node of its zone.
        pod = max(pods.values(), key=lambda one: list(zones.values()).count(zones[one.node]))
        try:
            # The label leaves the pods of other namespaces alone.
            await namespace.shell(f"""
                kubectl label pods --all {namespace.name}=drained
                kubectl drain {pod.node} --delete-emptydir-data --pod-selector {namespace.name}
            """)
            moved = (await release.wait_ready())[pod.name]
            release.run.check(moved.node != pod.node, "the pod has moved to another node")
        finally:
            await namespace.shell(f"kubectl uncordon {pod.node}")


async def evict(namespace, pod):
    await namespace.create(f"pods/{pod}/eviction", pod, apiVersion="policy/v1", kind="Eviction")


async def scale(release, load):
    for block, (name, count) in enumerate([("scale up", 4), ("scale down", 3)]):
        async with release.run.fault(name):
            await release.follow("Scale", block)
            await release.wait_ready(count)
        status = await release.command("status")
        release.run.check(status.startswith(f"{count} members,"), f"all are up: {status}")


async def grow_volumes(release, load):
    async def small():
        claims = (await release.namespace.get("persistentvolumeclaims"))["items"]
        return {one["status"]["capacity"]["storage"] for one in claims} - {"40Gi"}

    # The new StatefulSet lacks the mark of an earlier restart, and then replaces its pods.
    was_restarted = release.run.report.counts["restart"]
    async with change(release, "grow the volumes", replaces=3 if was_restarted else 0):
        await release.follow("Grow the volumes")
        await release.run.until_none(small, "volumes have their old size")


async def upgrade(namespace):
    """Go from the last release's chart and image to this version, back, and forward again."""
    run, cluster, release = namespace.run, namespace.cluster, Release(namespace, options="")
    unpack(PREVIOUS, namespace.directory, CHART)
    release.chart, release.image = namespace.directory / CHART, cluster.old_image
    release.service = "woodpecker"
    await release.install("quorum")
    load, secret = await release.load(), await namespace.get("secrets/woodpecker")
    release.chart, release.image, release.options = ROOT / CHART, cluster.image, HURRIED

    @asynccontextmanager
    async def to_image(name, image):
        async with change(release, name, replaces=3):
            yield
        images = {pod.image for pod in (await namespace.pods()).values()}
        run.check(images == {image}, f"after {name}, all pods run {image}: {images}")
        run.check(await namespace.get("secrets/woodpecker") == secret, f"{name} keeps the Secret")

    async with to_image("upgrade", cluster.image):
        await release.follow("Upgrade")
    async with to_image("roll back", cluster.old_image):
        await release.follow("Roll back")
    async with to_image("upgrade without the old values", cluster.image):
        await release.shell(f"helm upgrade woodpecker {CHART} --set image={cluster.image} --wait")
    async with run.fault("raise the feature level"):
        await release.command("cluster upgrade")
    await load.finish()


STEPS = {
    "tls": turn_on_tls,
    "secret": rotate_secret,
    "restart": restart,
    "drain": drain_node,
    "scale": scale,
    "volumes": grow_volumes,
}


@on_kubernetes("kubernetes", steps_flag([*STEPS, "upgrade"]))
async def follow_guide(run, cluster, steps):
    """Build the image, and follow the guide to Kubernetes under load."""
    run.needed_clients = set(ALL)
    if chosen := [STEPS[name] for name in STEPS if name in steps]:
        release = await Release(await open_namespace(run, cluster)).install("quorum")
        load = await release.load()
        for step in chosen:
            await step(release, load)
        await load.finish()
        await release.namespace.close()
    if "upgrade" in steps:
        await upgrade(await open_namespace(run, cluster))
