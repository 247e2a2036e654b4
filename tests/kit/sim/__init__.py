"""Runs the simulator of ``woodpecker.testing.sim`` with seeded faults, and judges each run."""
