"""The chart meets what a company's cluster has: policies, a private bucket and other releases."""

import itertools
import json
import time

from tests.faults.kubernetes.launch import on_kubernetes, steps_flag
from tests.faults.kubernetes.namespace import open_namespace
from tests.faults.kubernetes.release import CHART, Release
from tests.faults.kubernetes.rollouts import changed_secret

from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.process import Host

USER = 1_000_650_000
VALUES = {
    "members": 1,
    "resources": {"requests": {"cpu": "200m"}, "limits": {"cpu": "800m"}},
    "podSecurityContext": {"runAsUser": USER, "fsGroup": USER},
    "bucket": {"caConfigMap": "bucket-ca"},
}


async def impose_policies(namespace):
    """With the chart's default values, these would let no pod be created."""
    limits = {"type": "Container", "default": {"cpu": "100m"}, "max": {"cpu": "900m"}}
    await namespace.create("limitranges", "team", spec={"limits": [limits]})
    quota = {"limits.cpu": "2", "limits.memory": "4Gi"}
    await namespace.create("resourcequotas", "team", spec={"hard": quota})


async def use_private_bucket(release):
    namespace = release.namespace
    address, folder = namespace.cluster.address, namespace.directory / "bucket"
    await release.write_certificate("bucket/certs", f"IP:{address}")
    await release.shell("""
        cd bucket/certs && mv tls.crt public.crt && mv tls.key private.key
        kubectl create configmap bucket-ca --from-file=ca.crt
    """)
    server = MinioServer(folder, host=Host(address=address, is_tied=True))
    server.ready_url = server.ready_url.replace("http:", "https:")
    await release.use_bucket(server, server.endpoint.replace("http:", "https:"))


async def check_bytecode(release):
    """The root is read-only, so whatever Python compiles, it compiles again at every start."""
    imports = "python -v -c 'import woodpecker.server.roles.member'"
    output = await release.shell(
        f"kubectl exec woodpecker-0 -- {imports} 2>&1 | grep 'code object'"
    )
    compiled = [line for line in output.splitlines() if ".pyc" not in line]
    release.run.check(not compiled, f"all modules have valid bytecode: {compiled[:5]}")


async def add_second_release(release):
    run, install = release.run, f"helm install staging {CHART} --set image={release.image} --wait"
    async with run.fault("second release"):
        refusal = await release.shell(install, fails=True)
        run.check("existingSecret" in refusal, f"it is told to name its own Secret: {refusal}")
        value = await changed_secret(
            release, "staging", WOODPECKER_STORE=f"{release.store}-staging"
        )
        await release.shell(f"{install} --set {value}")
        for pod, other in itertools.permutations(["woodpecker-0", "staging-0"]):
            status = await release.command("status", pod)
            run.check(pod in status and other not in status, f"{pod} is on its own: {status}")
        await release.shell("helm uninstall staging")
        await release.wait_ready(1)


async def delete_starting_pod(release):
    run, namespace = release.run, release.namespace

    async def replace():
        """Delete the pod, and return it once its successor's container runs."""
        pod = (await namespace.pods())["woodpecker-0"]
        # With this grace period, a pod that misses the signal outlasts the run's patience.
        path = f"pods/{pod.name}?gracePeriodSeconds={run.patience_s + 30:.0f}"
        await namespace.api.send("DELETE", f"namespaces/{namespace.name}/{path}")

        async def is_replaced():
            new = (await namespace.pods()).get(pod.name, pod)
            return new.uid != pod.uid and new.state == "running"

        await run.until(is_replaced, "the pod ends, and a new one runs", poll_s=0.05)
        return pod

    async with run.fault("delete a pod that is starting"):
        await replace()
        began_s = time.monotonic()
        pod = await replace()
        run.say(f"  replaced in {time.monotonic() - began_s:.1f} s: {namespace.log_of(pod)!r}")
        run.check(not pod.is_ready, "the pod is deleted before it is ready")
        await release.wait_ready(1)


async def turn_on_autoscaling(release):
    """An autoscaler would remove members without draining their journals."""
    run, upgrade = release.run, f"helm upgrade woodpecker {CHART} --reuse-values"
    async with run.fault("turn on autoscaling"):
        refusal = await release.shell(f"{upgrade} --set autoscaling.enabled=true", fails=True)
        run.check("autoscaling.enabled" in refusal, f"the chart refuses it: {refusal}")
        left = await release.shell("kubectl get hpa --output name")
        run.check(not left, f"no autoscaler is left behind: {left}")
        await release.shell(upgrade)


STEPS = {
    "second-release": add_second_release,
    "early-stop": delete_starting_pod,
    "autoscaling": turn_on_autoscaling,
}


@on_kubernetes("kubernetes-company", steps_flag(STEPS))
async def company(run, cluster, steps):
    """Install under a quota, as another user, on a private bucket, and beside another release."""
    namespace = await open_namespace(run, cluster)
    (namespace.directory / "values.json").write_text(json.dumps(VALUES))
    release = Release(namespace, options="--values values.json")
    await impose_policies(namespace)
    await use_private_bucket(release)
    await release.install()
    user = await release.shell("kubectl exec woodpecker-0 -- id -u")
    run.check(user.strip() == str(USER), f"the member runs as user {USER}, not {user}")
    await check_bytecode(release)
    await release.load(clients=("kafka", "followers"))
    for name in steps:
        await STEPS[name](release)
