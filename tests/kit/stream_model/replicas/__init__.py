"""The replicas of channels: their snapshots, and the order in which they apply partitions."""
