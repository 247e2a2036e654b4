"""The rules for the replicas of a channel: their snapshots, leases and garbage."""
