"""A rollout with a mistake stops at its first pod, and ``helm rollback`` repairs it."""

import asyncio
import re
import secrets

from tests.faults.kubernetes.guide import change
from tests.faults.kubernetes.launch import on_kubernetes, steps_flag
from tests.faults.kubernetes.namespace import open_namespace
from tests.faults.kubernetes.release import CHART, Release

FIRST = "woodpecker-2"
# A pod that became ready in spite of its complaint would let the rollout go on within this time.
WATCH_S = 15


async def tls_secret(release, name, folder):
    """Create a Secret with a certificate of a new authority, and return the value that uses it."""
    await release.write_certificate(folder)
    files = " ".join(f"--from-file={folder}/{one}" for one in ("ca.crt", "tls.crt", "tls.key"))
    await release.shell(f"kubectl create secret generic {name} {files}")
    return f"tls.existingSecret={name}"


async def changed_secret(release, name, **changes):
    data = (await release.namespace.get("secrets/woodpecker"))["data"]
    await release.namespace.create("secrets", name, data=data, stringData=changes)
    return f"existingSecret={name}"


async def wrong_store(release):
    return await changed_secret(release, "wrong-store", WOODPECKER_STORE=f"{release.store}-typo")


async def wrong_secret(release):
    return await changed_secret(release, "wrong-secret", WOODPECKER_SECRET=secrets.token_hex(32))


async def wrong_certificate(release):
    return await tls_secret(release, "wrong-tls", "wrong")


async def wrong_image(release):
    return f"image={release.image}-typo"


# Each has what the pod must say. Without an image there is no log, so its state says it.
MISTAKES = {
    "store": (wrong_store, "there is no store at|belongs to store|has another store"),
    "secret": (wrong_secret, "does not join.*secret"),
    "certificate": (wrong_certificate, "does not join.*certificate"),
    "image": (wrong_image, "ErrImagePull|ImagePullBackOff"),
}


async def roll_out(release, name):
    run, namespace, (mistake, reason) = release.run, release.namespace, MISTAKES[name]
    before = await namespace.pods()

    async def complaints():
        pod = (await namespace.pods()).get(FIRST, before[FIRST])
        if pod.uid == before[FIRST].uid:
            return []
        namespace.doomed.add(pod.uid)
        return re.findall(f"(?m)^.*(?:{reason}).*", f"{pod.state}\n{namespace.log_of(pod)}")

    async with run.fault(f"wrong {name}"):
        value = await mistake(release)
        await release.shell(f"helm upgrade woodpecker {CHART} --reuse-values --set {value}")
        await run.until(complaints, f"{FIRST} says why: {reason}")
        run.say(f"  {FIRST}: {(await complaints())[:1]}")
        await asyncio.sleep(WATCH_S)
    pods = await namespace.pods()
    run.check(not pods.pop(FIRST).is_ready, f"{FIRST} is not ready with the wrong {name}")
    run.check(pods.items() < before.items(), f"the other pods stay as they were: {pods}")
    async with change(release, "roll back", replaces=1):
        await release.follow("Roll back")


@on_kubernetes("kubernetes-rollouts", steps_flag([*MISTAKES, "all-at-once"]))
async def bad_rollouts(run, cluster, steps):
    """Roll out a wrong store, secret, certificate and image, and start all pods at once."""
    release = Release(await open_namespace(run, cluster))
    release.options += f" --set {await tls_secret(release, 'tls', '.')}"
    release.has_tls = True
    await release.install("quorum")
    await release.load()
    for name in steps:
        if name in MISTAKES:
            await roll_out(release, name)
        else:
            async with change(release, "start all pods at once", replaces=3):
                await release.shell("kubectl delete pods --all")
