"""A cluster whose members are machines in the guest, with default mounts of one share."""

import asyncio
import ctypes
from concurrent.futures import ThreadPoolExecutor

from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import scenario

from woodpecker.base.host.children import WOODPECKER
from woodpecker.testing.servers.process import Host

LIMIT_S, PATIENCE_S = 1800, 400
# The guest has one core, and its system calls are slow.
GENTLE = {"logs": 1, "rate": 0.5, "pace_s": 6.0, "reopen_s": 0.0, "open_s": 4.0}
PATIENT = {"ack_wait_s": 60.0, "kafka": {}}
# The guest's changes are discarded, so the run's directory, which is $0, is copied to the host.
KEEPING = (
    '"$@"; code=$?; mkdir /kept && mount -t hostfs -o "$0" kept /kept && '
    'cp -r "$0/." /kept && umount /kept && exit $code'
)


def _why_not():
    from tests.faults.nfs.guest import TOOLS

    return None if TOOLS.exists() else "no guest for the tests of NFS: run .ci/get-nfs-guest"


def _launch(argv):
    from tests.faults.nfs.guest import run_in_guest

    return run_in_guest(["sh", "-c", KEEPING, argv[-1], *argv], limit_s=LIMIT_S)


def _on(machine):
    """Return the options of a member that runs on this machine."""
    return {
        "program": ["nsenter", f"--target={machine.pid}", "-m", "-u", "-n", "-w", *WOODPECKER],
        "host": Host(address=machine.address),
        "journal": machine.home / "member",
        "env": {"HOME": str(machine.home)},
    }


@scenario(why_not=_why_not, launcher=_launch)
async def nfs(run):
    """Kill one of three members on NFS, cut the NFS server's power, and restore a backup."""
    from tests.faults.nfs.network import CLONE_NEWNET, STORE, Share, shell

    run.patience_s, share = PATIENCE_S, Share()
    *machines, user = (share.machine() for _ in range(4))
    # The clients must reach the members while the NFS server is down. So the run moves to the user's
    # network, and leaves one thread behind.
    nfs_server = run.stack.enter_context(ThreadPoolExecutor(1))
    nfs_server.submit(lambda: None).result()
    with open(f"/proc/{user.pid}/ns/net") as network:
        assert ctypes.CDLL(None).setns(network.fileno(), CLONE_NEWNET) == 0

    cluster = Cluster(run, STORE, settings=None if run.is_heavy else {})
    first, *_ = (cluster.add(**_on(machine)) for machine in machines)
    await cluster.start()
    run.say("the members are ready")
    load = await cluster.load(**GENTLE, **PATIENT)
    async with run.fault("member killed"):
        await first.kill()
    await first.start()
    async with run.fault("power cuts of the NFS server"):
        await asyncio.wrap_future(nfs_server.submit(share.cut_power))
        # The server lets nobody open a file until every client has reported back, even an idle one.
        user.call(shell, "touch /mnt/nfs/awake")
    await load.finish()

    run.say("backing up")
    user.succeed("backup", "backup")
    await cluster.kill()
    restored = Cluster(run, user.home / "restored", is_alone=True, settings={})
    await restored.command("restore", user.home / "backup")
    await restored.start(1)
    await load.fork(restored.brokers, restored.addresses).check()
