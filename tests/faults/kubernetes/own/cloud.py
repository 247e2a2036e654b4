"""Stands in for what a cloud adds to Kubernetes: zonal disks, and the metrics for autoscalers.

It runs in the cluster's directory. A disk is a folder there, so its size is only a number.
"""

import asyncio
import re
import shutil
import ssl
import traceback
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from aiohttp import ClientError, web
from tests.faults.kubernetes.api import open_api

ZONE, PORT = "topology.kubernetes.io/zone", 4443


async def create_disk(api, claim, node):
    about = claim["metadata"]
    folder = Path("volumes", about["uid"]).absolute()
    (folder / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
    zone = (await api.get(f"nodes/{node}"))["metadata"]["labels"][ZONE]
    in_zone = {"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}
    spec = {
        "storageClassName": "disk",
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": str(folder)},
        "capacity": claim["spec"]["resources"]["requests"],
        "claimRef": {key: about[key] for key in ("name", "namespace", "uid")},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [in_zone]}},
    }
    await api.send("POST", "persistentvolumes", metadata={"name": about["uid"]}, spec=spec)


async def manage_disks(api):
    volumes = {one["metadata"]["name"]: one for one in await api.list("persistentvolumes")}
    for claim in await api.list("persistentvolumeclaims"):
        about, size = claim["metadata"], claim["spec"]["resources"]["requests"]
        node = about.get("annotations", {}).get("volume.kubernetes.io/selected-node")
        if node and about["uid"] not in volumes:
            await create_disk(api, claim, node)
        elif claim["status"].get("capacity", size) != size:
            path = f"namespaces/{about['namespace']}/persistentvolumeclaims/{about['name']}"
            await api.send("PATCH", f"persistentvolumes/{about['uid']}", spec={"capacity": size})
            await api.send("PATCH", f"{path}/status", status={"capacity": size})
    for name, volume in volumes.items():
        if volume["status"]["phase"] == "Released":
            await api.send("DELETE", f"persistentvolumes/{name}")
            shutil.rmtree(Path("volumes", name), ignore_errors=True)


async def cpu_use(api, namespace):
    """Yield what the kubelets have measured for each pod."""
    for node in await api.list("nodes"):
        path = f"nodes/{node['metadata']['name']}/proxy/stats/summary?only_cpu_and_memory=true"
        for pod in (await api.get(path))["pods"]:
            for one in pod.get("containers") or []:
                cpu = one.get("cpu", {})
                if pod["podRef"]["namespace"] == namespace and "usageNanoCores" in cpu:
                    usage = {"cpu": f"{cpu['usageNanoCores']}n"}
                    yield {
                        "metadata": pod["podRef"],
                        "timestamp": cpu["time"],
                        "window": "15s",
                        "containers": [{"name": one["name"], "usage": usage}],
                    }


async def scraped(api, namespace, metric):
    """Yield the sum of a metric on each pod's own page, as the Prometheus Adapter would."""
    for pod in await api.list(f"namespaces/{namespace}/pods"):
        name = pod["metadata"]["name"]
        path = f"namespaces/{namespace}/pods/{name}:7400/proxy/metrics"
        # A pod that is starting has no page yet.
        with suppress(ClientError):
            page = b"".join([chunk async for chunk in api.stream(path)]).decode()
            if values := re.findall(rf"(?m)^{re.escape(metric)}\b.* (\S+)$", page):
                yield {
                    "describedObject": {"kind": "Pod", "namespace": namespace, "name": name},
                    "metric": {"name": metric},
                    "timestamp": datetime.now(UTC).isoformat(),
                    "value": str(sum(map(float, values))),
                }


async def serve_metrics(api):
    app = web.Application()

    def add(group, kind, path, source):
        async def resources(_):
            pods = {"name": "pods", "kind": kind, "namespaced": True, "verbs": ["get"]}
            about = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group}
            return web.json_response(about | {"resources": [pods]})

        async def values(request):
            items = [one async for one in source(api, **request.match_info)]
            return web.json_response({"kind": f"{kind}List", "apiVersion": group, "items": items})

        app.router.add_get(f"/apis/{group}", resources)
        app.router.add_get(f"/apis/{group}/namespaces/{{namespace}}/{path}", values)

    add("metrics.k8s.io/v1beta1", "PodMetrics", "pods", cpu_use)
    add("custom.metrics.k8s.io/v1beta2", "MetricValue", "pods/*/{metric}", scraped)
    runner, tls = web.AppRunner(app), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("hub.crt", "hub.key")
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", PORT, ssl_context=tls).start()


async def main():
    async with open_api(Path("kubeconfig").absolute(), parent="/run") as api:
        await serve_metrics(api)
        while True:
            try:
                await manage_disks(api)
            except ClientError:
                traceback.print_exc()
            await asyncio.sleep(1)


if __name__ == "__main__":
    asyncio.run(main())
