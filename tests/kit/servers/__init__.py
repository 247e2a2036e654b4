"""Real servers for tests, and a proxy that plants faults."""
