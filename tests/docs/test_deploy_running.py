"""The container image and the systemd unit really run, with buildah and systemd-nspawn.

No image registry is used. A Debian tree with Python stands in for the image's base.

These tests need root, and Debian's ``buildah``, ``mmdebstrap`` and ``systemd-container``.
"""

import asyncio
import ctypes
import json
import os
import re
import shutil
import ssl
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from tests.docs.deploy_files import DEPLOY
from tests.docs.kafka_client import consume, produce_and_consume
from tests.docs.pages import ROOT
from tests.docs.test_deploy import copy_of_source, responds
from tests.kit.servers.certificates import make_certificates
from tests.processes import running

from woodpecker.testing.servers.minio import MinioServer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

PACKAGES = "ca-certificates,dbus,passwd,python-is-python3,python3-venv,systemd"
ENV = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
KAFKA = {"bootstrap.servers": "127.0.0.1:9092"}
CLONE_NEWNET = 0x40000000
PATIENCE_S = 180


def need(program, package):
    if os.geteuid() != 0:
        pytest.skip("running containers needs root: run the tests as root")
    if shutil.which(program, path=ENV["PATH"]) is None:
        pytest.skip(f"needs {program}: apt install {package}")


def run(*argv):
    done = subprocess.run(argv, env=ENV, capture_output=True, text=True, check=False, timeout=900)
    assert done.returncode == 0, (argv, done.stdout[-3000:], done.stderr[-3000:])
    return done.stdout.strip()


def wait_for(condition, explain):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, explain()
        time.sleep(0.2)


@pytest.fixture
def debian(tmp_path):
    """A new copy of a small Debian system, whose pip reaches the same index as ours."""
    need("mmdebstrap", "mmdebstrap")
    archive, tree = ROOT / ".cache/debian-14.tar", tmp_path / "debian"
    if not archive.exists():
        archive.parent.mkdir(exist_ok=True)
        unfinished = archive.with_name(f"debian-{os.getpid()}.tar")
        # This machine may use a snapshot of the mirror, and then has settings for its dates.
        checks = re.findall(r"^Acquire::Check.*", run("apt-config", "dump"), re.MULTILINE)
        options = [f"--include={PACKAGES}", *(f"--aptopt={check}" for check in checks)]
        run("mmdebstrap", "--variant=apt", *options, "forky", unfinished)
        unfinished.rename(archive)
    tree.mkdir()
    run("tar", "-xf", archive, "-C", tree)
    if authorities := ssl.get_default_verify_paths().cafile:
        shutil.copy(authorities, tree / "etc/ssl/certs/ca-certificates.crt")
    if index := os.environ.get("PIP_INDEX_URL"):
        (tree / "etc/pip.conf").write_text(f"[global]\nindex-url = {index}\n")
    yield tree
    # The copies take gigabytes, and pytest keeps its directories for a while.
    shutil.rmtree(tmp_path, ignore_errors=True)


@contextmanager
def private_network():
    """Move this thread, and all that it starts, into a network where the files' ports are free."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as outer:
        assert libc.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            run("ip", "link", "set", "lo", "up")
            yield
        finally:
            assert libc.setns(outer.fileno(), CLONE_NEWNET) == 0


def test_the_image_serves_kafka_and_keeps_its_messages_in_the_volume(debian, tmp_path):
    need("buildah", "buildah")
    storage = (f"--root={tmp_path}/images", f"--runroot={tmp_path}/run", "--storage-driver=vfs")
    # Its mounts and processes end with these namespaces.
    buildah = ("unshare", "--mount-proc", "--pid", "--kill-child", "buildah", *storage)
    recipe = DEPLOY / "container/Containerfile"
    (base,) = set(re.findall(r"^FROM (\S+:\S+)", recipe.read_text(), re.MULTILINE))
    empty = run(*buildah, "from", "scratch")
    run(*buildah, "add", empty, debian, "/")
    run(*buildah, "config", f"--env=PATH={ENV['PATH']}", empty)
    run(*buildah, "commit", "--rm", empty, base)
    options = ("--isolation=chroot", "--pull-never", "--tag=woodpecker", f"--file={recipe}")
    run(*buildah, "bud", *options, copy_of_source(tmp_path / "source"))

    config = json.loads(run(*buildah, "inspect", "--type=image", "woodpecker"))["OCIv1"]["config"]
    container = run(*buildah, "from", "--pull-never", "woodpecker")
    inside = (*buildah, "run", "--isolation=chroot", container, "--")
    log = tmp_path / "container.log"

    @contextmanager
    def default_command():
        variable = re.search(r"--env (\S+)", recipe.read_text())[1]
        argv = [*inside, "env", variable, *config["Entrypoint"], *config["Cmd"]]
        with running(argv, env=ENV, stdout=log, stderr=log):
            wait_for(lambda: responds("http://127.0.0.1:7400/readyz"), log.read_text)
            yield
        wait_for(lambda: not responds("http://127.0.0.1:7400/healthz"), log.read_text)

    assert run(*inside, "id", "-u") == "10001"
    imports = run(*inside, "sh", "-c", "python -v -c 'import woodpecker.server.roles.member' 2>&1")
    assert "member.cpython" in imports
    assert not re.findall(r"code object from \S+\.py$", imports, re.MULTILINE), "stale bytecode"
    with private_network():
        with default_command():
            produce_and_consume(KAFKA, "orders")
            assert "member-1" in run(*inside, "woodpecker", "status")
            assert "orders" in run(*inside, "woodpecker", "channel", "list")
            lake = "PYICEBERG_CATALOG__DEFAULT_"
            catalog = f"{lake}_URI=sqlite:////tmp/lake.db", f"{lake}_WAREHOUSE=file:///tmp/lake"
            sink = "woodpecker", "iceberg", "run", "*", "--table=raw.{channel}", "--once"
            assert "raw.orders: committed" in run(*inside, "env", *catalog, *sink)
        with default_command():
            consume(KAFKA, "orders", group="after the restart")
    own = "cd /tmp && echo 'store = \"/tmp/own\"' >woodpecker.toml && woodpecker log create a"
    assert "file:///tmp/own" in run(*inside, "sh", "-c", own)
    (volume,) = config["Volumes"]
    assert f"store file://{volume}/" in log.read_text()


class System:
    """A Debian system that systemd has booted."""

    def __init__(self, tree, init):
        self.tree = tree
        self._enter = ("nsenter", "--target", str(init), "--mount", "--pid", "--uts", "--ipc")

    def shell(self, line):
        return run(*self._enter, "--cgroup", "sh", "-c", f"cd /source/deploy/systemd && {line}")

    def show(self, name):
        return self.shell(f"systemctl show woodpecker --value --property {name}")

    def wait_until(self, name, condition):
        wait_for(lambda: condition(self.show(name)), lambda: self.shell("journalctl -n 60"))

    def edit(self, path, pattern, replacement):
        file = self.tree / path
        text, count = re.subn(pattern, replacement, file.read_text(), flags=re.MULTILINE)
        assert count, f"{path} has no {pattern}"
        file.write_text(text)


@contextmanager
def booted(nspawn, tree, log):
    # Debian's systemd needs cgroups of version 2, also where the host still has both versions.
    env = ENV | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"}
    with running([*nspawn, "--boot"], env=env, stdout=log, stderr=log) as process:
        try:
            children = Path(f"/proc/{process.pid}/task/{process.pid}/children")

            def init():
                with suppress(OSError):
                    for pid in children.read_text().split():
                        if Path(f"/proc/{pid}/root/run/systemd/private").exists():
                            return pid
                assert process.poll() is None, log.read_text()
                return None

            wait_for(init, log.read_text)
            yield System(tree, init())
        finally:
            # This shuts the system down in good order.
            process.terminate()
            process.wait(PATIENCE_S)


@contextmanager
def bucket(directory):
    server = MinioServer(directory)
    asyncio.run(server.start())
    try:
        yield server
    finally:
        asyncio.run(server.kill())


SETTINGS, UNIT = "etc/woodpecker/woodpecker.env", "etc/systemd/system/woodpecker.service"


def test_the_unit_runs_when_installed_as_its_comment_says(debian, tmp_path):
    need("systemd-nspawn", "systemd-container")
    copy_of_source(debian / "source")
    text = (DEPLOY / "systemd/woodpecker.service").read_text()
    pip, install_settings, install_unit = re.findall(r"^#   (.*)", text, re.MULTILINE)
    nspawn = ("systemd-nspawn", f"--directory={debian}", "--register=no", "--keep-unit")
    nspawn += (f"--machine=woodpecker-{os.getpid()}", "--link-journal=no", "--console=pipe")
    run(*nspawn, "--chdir=/source/deploy/systemd", "sh", "-c", pip)
    with (
        private_network(),
        bucket(tmp_path / "minio") as minio,
        booted(nspawn, debian, tmp_path / "boot.log") as system,
    ):
        system.shell(install_settings)
        system.edit(SETTINGS, "^(WOODPECKER_STORE=).*", rf"\1{minio.url(prefix='wal')}")
        system.edit(SETTINGS, "^#(AWS_ACCESS_KEY_ID=)", rf"\g<1>{minio.ACCESS_KEY}")
        system.edit(SETTINGS, "^#(AWS_SECRET_ACCESS_KEY=)", rf"\g<1>{minio.SECRET_KEY}")
        system.edit(SETTINGS, "^#(WOODPECKER_ALLOW_ANONYMOUS=)", r"\1")
        system.shell(install_unit)
        # The unit has the type notify, so systemctl has waited until the member was ready.
        assert responds("http://127.0.0.1:7400/readyz")
        produce_and_consume(KAFKA, "orders")
        check_watchdog_and_crash(system)
        check_exit_codes(system, minio.SECRET_KEY)
        check_tls(system, make_certificates(tmp_path / "certificates"))
        system.shell("systemctl stop woodpecker")
        assert (system.show("Result"), system.show("ExecMainStatus")) == ("success", "0")


def check_watchdog_and_crash(system):
    last = system.show("WatchdogTimestampMonotonic")
    system.wait_until("WatchdogTimestampMonotonic", lambda now: now != last)
    system.shell("systemctl kill --signal KILL woodpecker")
    system.wait_until("NRestarts", lambda count: count == "1")
    system.wait_until("ActiveState", lambda state: state == "active")
    consume(KAFKA, "orders", group="after the crash")


def check_exit_codes(system, secret_key):
    """Credentials that are not valid yet are tried again, but a wrong command line is not."""
    system.edit(SETTINGS, secret_key, "not-valid-yet")
    system.shell("systemctl restart --no-block woodpecker")
    system.wait_until("ExecMainStatus", lambda code: code == "3")
    system.edit(SETTINGS, "not-valid-yet", secret_key)
    system.wait_until("ActiveState", lambda state: state == "active")

    system.edit(UNIT, "woodpecker up", "woodpecker up --no-such-flag")
    system.shell("systemctl daemon-reload && systemctl restart --no-block woodpecker")
    system.wait_until("ActiveState", lambda state: state == "failed")
    assert (system.show("ExecMainStatus"), system.show("NRestarts")) == ("2", "0")
    system.edit(UNIT, " --no-such-flag", "")


def check_tls(system, files):
    for name, path in {
        "ca.pem": files.ca_file,
        "member.pem": files.server_certificate_file,
        "member.key": files.server_key_file,
    }.items():
        Path(shutil.copy(path, system.tree / "etc/woodpecker" / name)).chmod(0o600)
    system.edit(UNIT, "^#(LoadCredential=)", r"\1")
    system.edit(SETTINGS, "^#(WOODPECKER_TLS_)", r"\1")
    system.shell("systemctl daemon-reload && systemctl start woodpecker")
    tls = {"security.protocol": "SSL", "ssl.ca.location": str(files.ca_file)}
    consume(KAFKA | tls, "orders", group="with TLS")
