"""Runs the README's examples and ``tests/compatibility/portable`` on other file systems and imitated systems.

To imitate macOS by hand, set ``PYTHONPATH=$PWD/tests/compatibility/portable/as_macos``. For
Windows, use ``.ci/windows-python`` as the interpreter.
"""

import os
import shutil
import subprocess
import sys

import pytest
from tests.docs.pages import ROOT
from tests.integration.streaming_kit import up
from tests.processes import COMMAND

from woodpecker.base.host.programs import ProgramMissing, find_program

README = "tests/docs/test_readme.py"
DIRECTORIES = "tests/compatibility/portable/test_directories.py"
PYTEST = ["-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"]
AS_MACOS = {"PYTHONPATH": str(ROOT / "tests/compatibility/portable/as_macos")}
# The mounts and their daemons end with these namespaces.
UNSHARE = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
SFTP = "/usr/lib/openssh/sftp-server"

# Each script mounts a file system on the directory `mount`.
OVERLAY = """
mkdir layers; mount -t tmpfs tmpfs layers; cd layers; mkdir lower upper work
mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work ../mount; cd ..
"""
IGNORING_CASE = """
truncate -s 1G image; mkntfs -qFf image; lowntfs-3g -o ignore_case image mount
touch mount/a; test -e mount/A
"""
# The server makes no symlinks, because sshfs refuses to read the absolute ones of pytest.
SSHFS = f"""
mkdir served; mkfifo requests
{SFTP} -P symlink <requests | sshfs -o passive,dir_cache=no ":$PWD/served" mount >requests &
timeout 60 sh -c 'until mountpoint -q mount; do sleep 0.1; done'
"""


def need(program, package):
    if shutil.which(program) is None:
        raise ProgramMissing(f"no {program}: apt install {package}")


def check(argv, *, env=None, cwd=ROOT):
    done = subprocess.run(
        argv,
        cwd=cwd,
        env=os.environ | (env or {}),
        input="",
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def prepare_mount(directory):
    need("unshare", "util-linux")
    if subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        pytest.skip("mounting a file system needs root")
    (directory / "mount").mkdir()


def check_on(mount, directory, *tests, env=None):
    """Run tests whose temporary files are on a new mount."""
    prepare_mount(directory)
    script = f'{mount}\ncd "$0"; "$@"'
    run = [sys.executable, *PYTEST, f"--basetemp={directory}/mount/tests", *tests]
    check([*UNSHARE, "sh", "-ec", script, ROOT, *run], env=env, cwd=directory)


@pytest.mark.slow
def test_in_a_container_without_a_volume(tmp_path):
    check_on(OVERLAY, tmp_path, README)


@pytest.mark.slow
def test_as_on_macos_with_a_file_system_that_ignores_case(tmp_path):
    need("lowntfs-3g", "ntfs-3g")
    tests = [
        README,
        DIRECTORIES,
        "tests/compatibility/portable/test_names.py",
        "tests/compatibility/portable/test_macos.py",
    ]
    from_linux = (
        "tests/compatibility/stores/test_stores.py::test_a_directory_store_opens_whole_and_goes_on"
    )
    check_on(IGNORING_CASE, tmp_path, *tests, from_linux, env=AS_MACOS)


@pytest.mark.slow
def test_a_network_file_system_that_cannot_sync_a_directory_is_only_read(tmp_path):
    need("sshfs", "sshfs")
    need(SFTP, "openssh-sftp-server")
    prepare_mount(tmp_path)
    steps = """
    "$@" --store served/store log create orders
    echo old | "$@" --store served/store append orders -
    "$@" --store served/store backup served/backup
    "$@" --store restored restore mount/backup
    "$@" --store restored read orders | grep old
    "$@" --store mount/new log create orders 2>&1 | grep "sshfs cannot sync"
    "$@" --store restored backup mount/second 2>&1 | grep "sshfs cannot sync"
    "$@" --store restored export orders mount/orders.wal 2>&1 | grep "sshfs cannot sync"
    """
    check([*UNSHARE, "sh", "-ec", SSHFS + steps, "sh", *COMMAND], cwd=tmp_path)


@pytest.mark.slow
@pytest.mark.timeout(1800)
async def test_on_windows_under_wine(tmp_path, seaweed):
    if os.geteuid():
        need("wine", "wine wine64")
    service = up(tmp_path)
    service.argv += ["--kafka", "off"]
    env = {
        "PYTHON": sys.executable,
        "PORTABLE_SERVER": service.address,
        "PORTABLE_BUCKET": seaweed.url(),
        **seaweed.credentials,
    }
    try:
        await service.start()
        options = ["--timeout=900", "--timeout-method=thread", "--tier=integration", "--tier=slow"]
        # That test needs SIGTERM, and its skip would count as a failure in CI.
        options += ["-k", "not hangs_while_it_imports"]
        check(
            [ROOT / ".ci/windows-python", *PYTEST, *options, "tests/compatibility/portable"],
            env=env,
        )
    finally:
        service.cleanup()


def test_the_workflows_are_valid():
    actionlint = find_program("actionlint")
    if actionlint is None:
        raise ProgramMissing("no actionlint: make servers")
    check([actionlint, *(ROOT / ".github/workflows").glob("*.yml")])
