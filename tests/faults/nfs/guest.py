"""Runs a command in User-Mode Linux, a kernel that is an ordinary process of the host.

``.ci/get-nfs-guest`` unpacks the kernel and the NFS programs into ``TOOLS``. It needs gcc and Debian
12 on x86-64.
"""

import compileall
import functools
import os
import random
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.integration.released_kit import ROOT
from tests.processes import SRC, running

from woodpecker.base.host.programs import ProgramMissing

TOOLS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "woodpecker/nfs-guest"
MEMORY_BYTES = 2 << 30
PYTEST = [
    sys.executable,
    "-m",
    "pytest",
    f"--rootdir={ROOT}",
    "-c",
    f"{ROOT}/tests/faults/nfs/guest.ini",
]


class GuestFailed(Exception):
    """The guest ended before its command did."""


def run_in_guest(argv, *, limit_s, cwd=ROOT):
    """Boots a new guest, prints the command's output as it comes, and returns its exit code."""
    if not TOOLS.exists():
        raise ProgramMissing("no guest for the tests of NFS: run .ci/get-nfs-guest")
    with tempfile.TemporaryDirectory(prefix="nfs-") as folder:
        job = Path(folder)
        _prepare(job, argv, cwd)
        deadline = time.monotonic() + limit_s
        with _booted(job) as kernel, (job / "output").open(errors="replace") as output:
            while True:
                has_ended = kernel.poll() is not None
                status = (job / "status").read_text()
                sys.stdout.write(output.read())
                sys.stdout.flush()
                if status:
                    return int(status)
                if has_ended or time.monotonic() > deadline:
                    console = (job / "console").read_text(errors="replace")[-4000:]
                    raise GuestFailed(f"the guest crashed, or took over {limit_s} s:\n{console}")
                time.sleep(0.1)


@functools.cache
def _source():
    # What a guest compiles is lost with it.
    compileall.compile_dir(SRC, quiet=1)
    return SRC


def _prepare(job, argv, cwd):
    settings = [
        f"PATH={Path(sys.executable).parent}:/usr/local/bin:/usr/sbin:/usr/bin",
        f"PYTHONPATH={_source()}:{ROOT}",
        "PYTHONUNBUFFERED=1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1",
        "HOME=/scratch",
        "TMPDIR=/scratch",
        "LANG=C.UTF-8",
    ]
    (job / "command").write_text(shlex.join(["env", "-i", f"--chdir={cwd}", *settings, *argv]))
    for name in ("output", "status", "disk", "export"):
        (job / name).touch()
    # Both files are sparse.
    os.truncate(job / "disk", 32 << 30)
    os.truncate(job / "export", 2 << 30)
    options = ["-q", "-T", "largefile", "-O", "^has_journal,^resize_inode"]
    subprocess.run(["/sbin/mkfs.ext4", *options, job / "disk"], check=True)


def _folder_for_memory(job):
    """The guest's memory is a mapped file, for which a container's /dev/shm is often unfit."""
    shared = os.statvfs("/dev/shm")
    has_room = shared.f_bavail * shared.f_frsize > 2 * MEMORY_BYTES
    return "/dev/shm" if has_room and not shared.f_flag & os.ST_NOEXEC else str(job)


@contextmanager
def _booted(job):
    # Each system call switches between two processes of the host, which is quickest on one core.
    core = random.choice(sorted(os.sched_getaffinity(0)))
    # No wrapper may fork, because the kernel would then leave the process group that is killed.
    argv = ["setpriv", "--pdeathsig=TERM", "taskset", "--cpu-list", str(core)]
    argv += [TOOLS / "usr/bin/linux.uml", f"mem={MEMORY_BYTES >> 20}M", f"uml_dir={job}"]
    argv += ["quiet", "con=null", "con0=null,fd:1", f"ubda={job}/disk", f"ubdb={job}/export"]
    argv += ["root=/dev/root", "rootfstype=hostfs", "ro", f"JOB={job}", f"TOOLS={TOOLS}"]
    argv += ["init=/bin/bash", "--", Path(__file__).with_name("init.sh")]
    env = {"PATH": os.defpath, "TMPDIR": _folder_for_memory(job)}
    env["LD_PRELOAD"] = str(TOOLS / "pad_registers.so")
    output = {"stdout": job / "console", "stderr": subprocess.STDOUT}
    with running(argv, env=env, cwd=job, start_new_session=True, **output) as kernel:
        try:
            yield kernel
        finally:
            with suppress(ProcessLookupError):
                os.killpg(kernel.pid, signal.SIGKILL)
