"""The read path of a streaming node: from the tail buffer or the log to consumers."""
