"""Forwards requests and streams for the partitions that a split has moved to another log."""
