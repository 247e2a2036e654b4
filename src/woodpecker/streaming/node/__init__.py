"""The streaming node, which serves the channels of the pchannels that are assigned to it."""
