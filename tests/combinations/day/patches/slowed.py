"""Gives every log of a server a low limit, as if its archive had fallen behind for minutes."""

from woodpecker.streaming.core.archive import slowing

slowing.QUIET_BYTES_S = 1
slowing.step = lambda *_: slowing.Slowing(limit_bytes_s=10_000)
