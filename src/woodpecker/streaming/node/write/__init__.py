"""The write path of a streaming node: from a Produce stream to the sequencer."""
