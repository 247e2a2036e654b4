"""Runs a script in a guest with real NFS. It sees the host's files, but its changes are discarded.

A Python script builds its own machines with tests.faults.nfs.network. Any other script is run by bash on
the NFS server, 10.9.0.1, which exports /export. Four machines, 10.9.0.11 to 10.9.0.14, have mounted
that on /mnt/nfs, and `on 1 COMMAND` runs a command on the first one, in its home directory.
`ip route add blackhole 10.9.0.11` hangs that machine's mount, until the route is deleted.
"""

import argparse
import sys
from pathlib import Path

from tests.faults.nfs.guest import GuestFailed, run_in_guest

from woodpecker.base.host.programs import ProgramMissing

parser = argparse.ArgumentParser(
    "python -m tests.faults.nfs", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
)
parser.add_argument("--limit-s", type=int, default=900, help="the time limit (default: 900)")
parser.add_argument("script", type=Path)
parser.add_argument("arguments", nargs=argparse.REMAINDER)
options = parser.parse_args()
if not options.script.is_file():
    parser.error(f"there is no file {options.script}")

runner = [] if options.script.suffix == ".py" else ["-m", "tests.faults.nfs.shell_script"]
argv = [sys.executable, *runner, str(options.script), *options.arguments]
try:
    sys.exit(run_in_guest(argv, limit_s=options.limit_s, cwd=Path.cwd()))
except (GuestFailed, ProgramMissing) as error:
    sys.exit(str(error))
