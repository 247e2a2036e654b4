"""A namespace that a scenario has to itself, with a shell in it and the logs of all its pods."""

import asyncio
import os
import secrets
import shlex
import signal
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from aiohttp import ClientError
from tests.faults.kubernetes import description
from tests.faults.kubernetes.api import open_api
from tests.kit.rig.run import TIED, Failed
from tests.processes import clean_env, output_of, running_async

COMMAND_S, WATCH_S = 600, 0.5
EMPTY_STORE = """
import sys, obstore.store
store = obstore.store.from_url(sys.argv[1])
for objects in store.list(chunk_size=1000):
    store.delete([one["path"] for one in objects])
"""


class Pod(NamedTuple):
    """``state`` is "running", or Kubernetes's word for why the container is not."""

    name: str
    uid: str
    node: str
    image: str
    state: str
    is_ready: bool
    restarts: int


def _pod(found):
    about, spec = found["metadata"], found["spec"]
    [container] = found["status"].get("containerStatuses") or [{}]
    [(state, details)] = (container.get("state") or {"pending": {}}).items()
    return Pod(
        name=about["name"],
        uid=about["uid"],
        node=spec.get("nodeName", ""),
        image=spec["containers"][0]["image"],
        state=details.get("reason", state),
        is_ready=container.get("ready", False) and "deletionTimestamp" not in about,
        restarts=container.get("restartCount", 0),
    )


class Namespace:
    """It enforces the restricted Pod Security Standard.

    Attributes:
        store: a prefix of the bucket, which is emptied at the end.
        doomed: the uids of the pods that may exit by themselves.
    """

    def __init__(self, run, cluster, api, private):
        self.run, self.cluster, self.api = run, cluster, api
        self.name = f"woodpecker-test-{secrets.token_hex(3)}"
        self.store = f"{cluster.store.rstrip('/')}/{self.name}"
        self.directory = run.directory / self.name
        self.directory.mkdir()
        self.doomed, self._seen = set(), {}
        self._is_open, self._watching = False, None
        # Variables such as HELM_KUBEAPISERVER would lead to another cluster.
        env = {k: v for k, v in clean_env().items() if not k.startswith(("HELM_", "KUBE"))}
        own = {"KUBECONFIG": f"{private}/config", "KUBECACHEDIR": private, "KUBERC": "off"}
        self._env = env | own | cluster.variables

    async def shell(self, script, *, fails=False):
        """Run commands until one fails, and return all that they print. Raises: Failed."""
        log = self.directory / "commands.log"
        with log.open("a") as file:
            file.write(f"$ {script.strip()}\n")
        start = log.stat().st_size
        argv = TIED.command(["bash", "-ec", script])
        options = {"env": self._env, "cwd": self.directory, "stdout": log, "stderr": log}
        async with running_async(argv, start_new_session=True, **options) as process:
            try:
                async with asyncio.timeout(COMMAND_S):
                    await process.wait()
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
        output = log.read_bytes()[start:].decode()
        if bool(process.returncode) != fails:
            raise Failed("command", f"`{script}` exited with {process.returncode}: {output}")
        return output

    async def create(self, kind, name, **fields):
        """Create an object. ``kind`` is in the plural, such as "secrets"."""
        path = f"namespaces/{self.name}/{kind}"
        await self.api.send("POST", path, metadata={"name": name}, **fields)

    async def get(self, path):
        return await self.api.get(f"namespaces/{self.name}/{path}")

    async def pods(self):
        return {pod.name: pod for pod in map(_pod, (await self.get("pods"))["items"])}

    def log_of(self, pod):
        files = sorted(self.directory.glob(f"{pod.name}-{pod.uid[:8]}-*.log"))
        return "".join(file.read_text() for file in files)

    async def _watch(self):
        """Follow the log of each container, because Kubernetes deletes it with the pod."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                for pod in (await self.pods()).values():
                    self._seen[pod.uid] = pod
                    file = self.directory / f"{pod.name}-{pod.uid[:8]}-{pod.restarts}.log"
                    if (pod.state in ("running", "Error") or pod.restarts) and not file.exists():
                        file.touch()
                        tasks.create_task(self._follow(pod, file))
                await asyncio.sleep(WATCH_S)

    async def _follow(self, pod, file):
        path = f"namespaces/{self.name}/pods/{pod.name}/log?follow=true"
        # The pod may be gone already.
        with file.open("wb", buffering=0) as log, suppress(ClientError):
            async for chunk in self.api.stream(path):
                log.write(chunk)

    def crashes(self):
        return [
            f"{pod.name}-{uid[:8]} has restarted or logged a traceback: see {self.directory}"
            for uid, pod in self._seen.items()
            if (pod.restarts and uid not in self.doomed) or "Traceback" in self.log_of(pod)
        ]

    async def open(self):
        await self.shell(f"""
            kubectl config view --minify --flatten \\
                --kubeconfig {shlex.quote(os.path.abspath(self.cluster.kubeconfig))} >$KUBECONFIG
            kubectl config set-context --current --namespace {self.name}
        """)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        await self.api.send("POST", "namespaces", metadata={"name": self.name, "labels": labels})
        self._is_open = True
        self.run.stack.push_async_callback(self.close)
        self.run.clusters.append(self)
        self._watching = self.run.spawn(self._watch())

    async def close(self):
        """Delete the namespace and its data. The end of the run does that too."""
        if not self._is_open:
            return
        self._is_open = False
        self._watching.cancel()
        await self.shell(f"""
            kubectl get pods,events --output wide || true
            kubectl delete namespace {self.name} --wait=false
            kubectl delete statefulsets --all --ignore-not-found
        """)
        await self.run.until_none(self.pods, "pods remain")
        await output_of([sys.executable, "-c", EMPTY_STORE, self.store], env=self._env)


async def open_namespace(run, file):
    """Create a namespace in the cluster that the file describes."""
    cluster = description.read(file)
    api = await run.stack.enter_async_context(open_api(Path(cluster.kubeconfig).absolute()))
    # The cluster's credentials stay out of the run's directory, which a failure keeps.
    private = run.stack.enter_context(tempfile.TemporaryDirectory())
    namespace = Namespace(run, cluster, api, private)
    await namespace.open()
    return namespace
