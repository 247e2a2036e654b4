"""Splitting a log: the handover, the storage that a family shares, and its backups."""
