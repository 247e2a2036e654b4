"""Times the same small requests on this tree's server and on a release's, in turn. It needs Linux."""

import argparse
import statistics
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.connections.__main__ import cpu_us
from benchmarks.counts import loads
from benchmarks.counts.__main__ import LOADS
from benchmarks.counts.server import counted_server
from tests.integration.released_kit import released_env

ROUNDS, ROUND_S = 20, 0.3


def timed(server, work):
    """Return the server's CPU time and the elapsed time of a request, in microseconds."""
    count, before_us, began_s = 0, cpu_us(server.process.pid)[1], time.monotonic()
    while (seconds := time.monotonic() - began_s) < ROUND_S:
        count += work()
    return (cpu_us(server.process.pid)[1] - before_us) / count, seconds * 1e6 / count


def compare(servers, producers, load):
    with ExitStack() as stack:
        works = [stack.enter_context(load(*one)) for one in zip(servers, producers, strict=True)]
        rounds = [list(map(timed, servers, works)) for _ in range(ROUNDS)]
    return [statistics.median(new[at] / old[at] for new, old in rounds) for at in (0, 1)]


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.counts.timed", description=__doc__)
    parser.add_argument("release", metavar="COMMIT")
    release = parser.parse_args().release
    with ExitStack() as stack:
        servers, producers = [], []
        for env in (None, released_env(release)):
            folder = Path(stack.enter_context(TemporaryDirectory()))
            servers.append(stack.enter_context(counted_server(folder, has_users=False, env=env)))
            producers.append(stack.enter_context(loads.producer_of_new_topic(servers[-1])))
        for title, load, _ in LOADS.values():
            cpu, elapsed = compare(servers, producers, load)
            print(f"{title:<30} {cpu:.2f} of the CPU time, {elapsed:.2f} of the elapsed time")


if __name__ == "__main__":
    main()
