"""The leader's work on the archive: copying, expiring, merging, compacting and deleting."""
