"""Keeps the rig's own cluster running until it is interrupted, so that many runs can share it."""

import argparse
import shlex
import signal
import sys
from contextlib import suppress

from tests.faults.kubernetes.own import cluster
from tests.kit.rig.report import say

if __name__ == "__main__":
    parser = argparse.ArgumentParser("python -m tests.faults.kubernetes", description=__doc__)
    text = "how long the names of pods are cached (default: %(default)s, while kubeadm sets 30)"
    parser.add_argument("--dns-ttl-s", type=int, default=cluster.DNS_TTL_S, help=text)
    options = parser.parse_args()
    if reason := cluster.why_not():
        sys.exit(reason)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), cluster.started(options.dns_ttl_s) as file:
        kubectl = f"{cluster.CACHE}/programs/bin/kubectl --kubeconfig {cluster.STATE}/kubeconfig"
        say(f"Run scenarios with: --cluster {file}")
        say(f"Look at it with: {shlex.join(cluster.SCRIPT)} enter {kubectl} get pods -A")
        signal.pause()
