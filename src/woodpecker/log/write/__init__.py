"""Makes an append durable: the writer, its queue, group commit, and the takeover of a log."""
