"""Commands for developers: benchmarks, the simulator and a local cluster."""
