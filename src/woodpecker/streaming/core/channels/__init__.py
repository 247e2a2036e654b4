"""The coordinator's rules for channels: their catalog, partitions, settings and broadcasts."""
