"""Cuts the power under Woodpecker, and checks that nothing acknowledged is lost. It needs root.

The scenario runs in mount, process and network namespaces of its own, so nothing outlives it.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sys
import tempfile
from pathlib import Path

UNSHARE = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.faults.power", description=__doc__)
    parser.add_argument("scenario", help="a function of scenarios, controls or failing_disks.py")
    parser.add_argument("--file-system", choices=("ext4", "xfs", "btrfs"), default="ext4")
    parser.add_argument("--cuts", type=int, default=3)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--outer-namespace", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.outer_namespace is None:
        outer = os.open("/proc/self/ns/mnt", os.O_RDONLY)
        os.set_inheritable(outer, True)
        again = [
            sys.executable,
            "-m",
            "tests.faults.power",
            *sys.argv[1:],
            f"--outer-namespace={outer}",
        ]
        os.execvp(UNSHARE[0], [*UNSHARE, *again])
    # These imports take a second, which the first process can save.
    from tests.faults.power import controls, failing_disks, scenarios
    from tests.faults.power.machine import Machine

    modules = (scenarios, controls, failing_disks)
    known = {function.__name__: function for module in modules for function in module.SCENARIOS}
    if options.scenario not in known:
        parser.error(f"choose one of these scenarios: {', '.join(known)}")
    directory = Path(tempfile.mkdtemp(prefix="woodpecker-power-")).resolve()
    print(f"seed {options.seed}; a failure leaves its disks and logs in {directory}", flush=True)
    machine = Machine(directory, options.file_system, options.seed, options.outer_namespace)
    try:
        known[options.scenario](machine, options.cuts)
    finally:
        machine.kill()
    for disk in machine.disks:
        disk.unmount()
    shutil.rmtree(directory, ignore_errors=True)
    print(f"passed, with {machine.cuts} cuts")


if __name__ == "__main__":
    main()
