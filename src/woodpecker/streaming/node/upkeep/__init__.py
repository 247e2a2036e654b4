"""The background work of a pchannel leader: checkpoints, indexes, retention and metrics."""
