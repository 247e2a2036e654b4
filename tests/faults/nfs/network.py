"""The kernel's NFS server, and machines that mount its share. These work only inside the guest."""

import ctypes
import fcntl
import itertools
import os
import re
import socket
import struct
import subprocess
import time
import urllib.error
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

from tests.faults.nfs.remote import RemoteProcess
from tests.processes import COMMAND, spawn

import woodpecker.blocking

SERVER = "10.9.0.1"
STORE = "/mnt/nfs/store"
EXPORTED_STORE = "/export/store"
# These are the options that Amazon recommends for EFS.
DEFAULT_MOUNT = "rsize=1048576,wsize=1048576,hard,timeo=600,retrans=2,noresvport"
# With this option, no wait outlasts the client's caches.
LONG_CACHES = "actimeo=3600"

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWNET = 0x20000, 0x4000000, 0x40000000
EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2


def shell(script):
    return subprocess.check_output(["sh", "-ec", script], text=True).strip()


def wait_until(is_done, what, limit_s=180):
    deadline = time.monotonic() + limit_s
    while not is_done():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.5)


def connect(store=STORE, **options):
    return woodpecker.blocking.connect(store, **options).__enter__()


def entries(log):
    return {entry.seq: bytes(entry.payload) for entry in log.read()}


class Share:
    """An exported ext4 file system. A guest has room for one."""

    def __init__(self, export="sync", size="2G"):
        is_guest = "User Mode Linux" in Path("/proc/cpuinfo").read_text()
        assert is_guest, "run this in the guest, with python -m tests.faults.nfs"
        self._options = f"rw,insecure,fsid=0,no_subtree_check,no_root_squash,{export}"
        self._numbers = itertools.count(1)
        # This turns delegations off, which EFS does not have.
        Path("/proc/sys/fs/leases-enable").write_text("0")
        shell(f"mkfs.ext4 -qF -b 4096 -m 0 -E nodiscard,lazy_journal_init /dev/ubdb {size}")
        self.start()

    def start(self):
        shell(f"""
            mount -t ext4 -o noinit_itable /dev/ubdb /export
            exportfs -i -o {self._options} 10.9.0.0/24:/export
            rpc.nfsd 8
            ip link set lan up
        """)

    def cut_power(self, outage_s=20):
        """Stops answering, drops everything that has not reached the disk, and restarts.

        The default outage is longer than the time limit of a call to a directory.
        """
        # Unlike a bridge that is down, this lets the machines still reach each other.
        shell("ip route add blackhole 10.9.0.0/25")
        export = os.open("/export", os.O_RDONLY)
        fcntl.ioctl(export, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        os.close(export)
        shell("rpc.nfsd 0; exportfs -ua; exportfs -f")
        wait_until(lambda: subprocess.call(["umount", "/export"]) == 0, "the disk is released")
        time.sleep(outage_s)
        self.start()
        shell("ip route delete blackhole 10.9.0.0/25")

    def machine(self, *options, version="4.1"):
        """Returns a new machine, which has mounted the share on /mnt/nfs."""
        machine = Machine(next(self._numbers))
        options = ",".join([f"nfsvers={version}", DEFAULT_MOUNT, *options])
        source = f"-o nolock {SERVER}:/export" if version == "3" else f"{SERVER}:/"
        machine.call(shell, f"mount -t nfs -o {options} {source} /mnt/nfs")
        return machine


class Machine(RemoteProcess):
    """A process with its own network, identity and mounts, and so its own NFS client and caches."""

    def __init__(self, number):
        super().__init__()
        self.name, self.address = f"machine{number}", f"10.9.0.{10 + number}"
        self.home = Path("/scratch", self.name)
        self.home.mkdir()
        self.call(_become_machine, self.name, self.home)
        shell(f"ip link add {self.name} up master lan type veth peer name eth0 netns {self.pid}")
        self.call(shell, f"ip address add {self.address}/24 dev eth0; ip link set eth0 up")

    def connect(self, **options):
        return self.call(connect, **options)

    def begin(self, function, *arguments):
        """Calls the function in a thread of the machine, and returns a future."""
        return self.call(_begin, function, *arguments)

    def command(self, *arguments, stdin="", store=STORE):
        """Runs ``woodpecker``, and returns its exit code and all its output."""
        return self.call(_command, ["--store", store, *arguments], stdin)

    def succeed(self, *arguments, **options):
        code, output = self.command(*arguments, **options)
        assert code == 0, output
        return output

    def up(self, *arguments, store=STORE):
        """Starts a server, which ends with the guest at the latest, and returns its process."""
        argv = [*COMMAND, "--store", store, "up", "--http", "127.0.0.1:7400", *arguments]
        return self.call(_spawn, argv)

    def status_of(self, page):
        """Returns the HTTP status of a page of its server, or None if there is no answer."""
        return self.call(_status_of, page)

    def wait_until_ready(self):
        wait_until(lambda: self.status_of("readyz") == 200, f"{self.name} is ready")

    def hang_mount(self):
        """Drops the NFS server's answers to this machine. The other machines still reach it."""
        shell(f"ip route add blackhole {self.address}")

    def resume_mount(self):
        """Returns once the NFS client has noticed, which takes longer after a long outage."""
        shell(f"ip route delete blackhole {self.address}")
        self.call(os.statvfs, "/mnt/nfs")

    def operations(self):
        """Counts the NFS operations that it has sent, by name."""
        text = Path(f"/proc/{self.pid}/mountstats").read_text().partition("per-op statistics")[2]
        return Counter({name: int(count) for name, count in re.findall(r"([A-Z_]+): (\d+)", text)})


def _become_machine(name, home):
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWUTS | CLONE_NEWNET) == 0
    socket.sethostname(name)
    os.chdir(home)
    os.environ["HOME"] = str(home)
    Path(".machine-id").write_text(f"{uuid4().hex}\n")
    Path(".boot-id").write_text(f"{uuid4()}\n")
    shell("""
        umount -l /export
        mount --bind .machine-id /etc/machine-id
        mount --bind .boot-id /proc/sys/kernel/random/boot_id
        ip link set lo up
    """)


def _begin(function, *arguments):
    return ThreadPoolExecutor(1).submit(function, *arguments)


def _spawn(argv):
    return spawn(argv, env=os.environ, stdout=None)


def _command(arguments, stdin):
    done = subprocess.run(
        [*COMMAND, *arguments], input=stdin, text=True, capture_output=True, check=False
    )
    return done.returncode, done.stdout + done.stderr


def _status_of(page):
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:7400/{page}", timeout=20) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code
    except OSError:
        return None
