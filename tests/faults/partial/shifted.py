"""Runs ``woodpecker`` with a wall clock that each ``JUMP`` signal moves ahead or back again."""

import signal
import time

JUMP = signal.SIGVTALRM
AHEAD_NS = 600 * 10**9

if __name__ == "__main__":
    from woodpecker.__main__ import main

    jumps, true_ns = [], time.time_ns
    signal.signal(JUMP, lambda number, _: jumps.append(number))
    time.time_ns = lambda: true_ns() + len(jumps) % 2 * AHEAD_NS
    time.time = lambda: time.time_ns() / 1e9
    main()
