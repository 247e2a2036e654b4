"""Inside the guest, gives a shell script four machines and the command ``on``."""

import subprocess
import sys
from pathlib import Path

from tests.faults.nfs.network import Share

ON = """#!/bin/sh -e
export HOME="/scratch/machine$1"
read -r pid <"$HOME/.pid"
shift
exec nsenter --target "$pid" --mount --net --uts --wd "$@"
"""

share = Share()
machines = [share.machine() for _ in range(4)]
for machine in machines:
    (machine.home / ".pid").write_text(f"{machine.pid}\n")
command = Path("/usr/bin/on")
command.write_text(ON)
command.chmod(0o755)
sys.exit(subprocess.call(["bash", *sys.argv[1:]]))
