"""Builds the images, and starts and ends the rig's own cluster, which ``cluster.sh`` describes."""

import fcntl
import os
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
from tests.faults.kubernetes.description import Description
from tests.integration.released_kit import PREVIOUS
from tests.kit.rig.report import say
from tests.kit.rig.run import POLL_S, TIED
from tests.processes import clean_env, running
from tests.seeds import ROOT

from woodpecker.base.host.programs import MADE
from woodpecker.bench.peers.base import cache_directory
from woodpecker.testing.servers.minio import QUIET, MinioServer

HERE, CACHE = Path(__file__).parent, cache_directory() / "kubernetes"
# The nodes link to the files of the images, so both must be on one file system.
STATE = CACHE / "cluster"
SCRIPT = ["bash", str(HERE / "cluster.sh"), str(STATE)]
PATH = os.pathsep.join(map(str, [MADE, CACHE / "programs/bin", *os.get_exec_path(), "/usr/sbin"]))
PROGRAMS = (
    "kubelet",
    "coredns",
    "helm",
    "minio",
    "containerd",
    "runc",
    "buildah",
    "iptables",
    "ip",
)
HUB, IMAGE = "10.77.0.1", "registry.example.com/woodpecker"
BUILD_S, START_S, END_S = 1800, 300, 60
# This is the default of CoreDNS.
DNS_TTL_S = 5


def why_not():
    other = "or name an existing cluster with --cluster"
    if sys.platform != "linux" or os.geteuid():
        return f"starting Kubernetes needs root on Linux: run it as root, {other}"
    if not os.access("/sys/fs/cgroup/memory", os.W_OK):
        return f"starting Kubernetes needs writable cgroups of version 1: boot with those, {other}"
    missing = [name for name in PROGRAMS if not shutil.which(name, path=PATH)]
    missing += [] if (CACHE / "base.tar").exists() else ["a base image"]
    if missing:
        return f"starting Kubernetes needs {', '.join(missing)}: run .ci/get-kubernetes, {other}"
    return None


@contextmanager
def started(dns_ttl_s=DNS_TTL_S):
    """Yield the file that describes the running cluster. Its logs stay until the next start."""
    with (CACHE / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            advice = f"end it, or use it with --cluster {STATE}/cluster.json"
            raise SystemExit(f"the rig's cluster is running already: {advice}") from None
        # A run that was killed has left its empty cgroups and its files.
        _remove_remains()
        (STATE / "logs").mkdir(parents=True, exist_ok=True)
        STATE.chmod(0o700)
        _build_images()
        env = clean_env(PATH=PATH, CACHE=str(CACHE), PYTHON=sys.executable, **QUIET)
        env["PYTHONPATH"] += f"{os.pathsep}{ROOT}"
        env["DNS_TTL_S"] = str(dns_ttl_s)
        env["MINIO_ROOT_USER"] = MinioServer.ACCESS_KEY
        env["MINIO_ROOT_PASSWORD"] = MinioServer.SECRET_KEY
        log = STATE / "logs/hub"
        log.unlink(missing_ok=True)
        say(f"starting Kubernetes, with logs in {log.parent}")
        try:
            with running(TIED.command([*SCRIPT, "run"]), env=env, stdout=log, stderr=log) as hub:
                _wait(lambda: hub.poll() is not None or (STATE / "ready").exists(), START_S)
                assert (STATE / "ready").exists(), f"Kubernetes did not start: {log.read_text()}"
                yield _describe()
        finally:
            _remove_remains()


def _build_images():
    log = STATE / "logs/images"
    say(f"building the images, which takes minutes the first time: see {log}")
    argv = TIED.command(["bash", str(HERE / "images.sh"), str(CACHE), PREVIOUS])
    with log.open("w") as file:
        code = subprocess.call(argv, cwd=ROOT, stdout=file, stderr=file, timeout=BUILD_S)
    assert code == 0, f"the images were not built: {log.read_text()[-3000:]}"


def _describe():
    description = Description(
        kubeconfig=str(STATE / "kubeconfig"),
        image=f"{IMAGE}:new",
        old_image=f"{IMAGE}:{PREVIOUS}",
        store="s3://bucket",
        variables={
            "AWS_ACCESS_KEY_ID": MinioServer.ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": MinioServer.SECRET_KEY,
            "AWS_ENDPOINT_URL": f"http://{HUB}:9000",
            "AWS_ALLOW_HTTP": "true",
        },
        address=HUB,
        enter=[*SCRIPT, "enter", "env", f"PATH={PATH}"],
        may_cordon=True,
    )
    file = STATE / "cluster.json"
    file.write_bytes(msgspec.json.encode(description))
    return file


def _remove_remains():
    listing = STATE / "cgroups"
    groups = listing.read_text().splitlines() if listing.exists() else []

    def are_gone():
        for group in groups:
            for folder, _, _ in os.walk(group, topdown=False):
                # This fails until the kernel has ended the last process in it.
                with suppress(OSError):
                    os.rmdir(folder)
        return not any(map(os.path.exists, groups))

    assert _wait(are_gone, END_S), f"processes remain in the cgroups that {listing} lists"
    remains = [one for one in STATE.glob("*") if one.name != "logs"]
    subprocess.run(["rm", "-rf", "--one-file-system", *remains], check=True)


def _wait(condition, limit_s):
    until_s = time.monotonic() + limit_s
    while not (is_so := condition()) and time.monotonic() < until_s:
        time.sleep(POLL_S)
    return is_so
