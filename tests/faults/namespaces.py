"""Runs a scenario in mount, process and network namespaces of its own, so nothing outlives it."""

import os
import subprocess

from tests.kit.rig.run import TIED

UNSHARE = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]


def launch(argv):
    with open("/proc/self/ns/mnt") as outer:
        env = os.environ | {"OUTER_MOUNTS": str(outer.fileno())}
        return subprocess.call(TIED.command([*UNSHARE, *argv]), env=env, pass_fds=[outer.fileno()])


def outer_mounts():
    """Return a descriptor of the mount namespace that the scenario was started from."""
    return int(os.environ["OUTER_MOUNTS"])
