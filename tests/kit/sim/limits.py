"""Limits that only long logs reach, made small for one run, so that a short log reaches them too."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from woodpecker.log.metadata import history
from woodpecker.log.rules import (
    fence_walk,
    hedging,
    indexing,
    lone_append,
    retention,
    silent_writers,
)
from woodpecker.log.segments.object.writer import ObjectSegmentWriter
from woodpecker.log.segments.quorum.writer import QuorumSegmentWriter

TINY = (
    (retention, "INLINE_SEALED_MAX", 4),
    (retention, "PAGE_SEGMENTS", 3),
    (retention, "LEVEL_PAGES_MAX", 2),
    (history, "REGISTER_INLINE_BYTES", 64),
    (indexing, "LARGE_SEGMENT_BYTES", 0),
    (indexing, "LARGE_BLOCK_BYTES", 400),
    (fence_walk, "AHEAD", 3),
    (hedging, "SHARE", 1.0),
    (hedging, "LATE_FACTOR", 1.0),
    (hedging, "LEAST_DELAY_MS", 1.0),
)
# Only full blocks are sent while another is in flight, and no simulated load fills a real one.
SMALL_BLOCKS = (
    (ObjectSegmentWriter, "cut_bytes", 4_000),
    (QuorumSegmentWriter, "cut_bytes", 4_000),
)
# Appends then skip the queue after any lone block, however slow the simulated store is.
LONE = ((lone_append, "STREAK_BLOCKS", 1), (lone_append, "QUICK_MS", 1e9))
# Nodes then stand in for writers that are merely slow, and so race with them.
IMPATIENT_NODES = (
    (silent_writers, "QUIET_MS", 200.0),
    (silent_writers, "LONG_QUIET_MS", 500.0),
    (silent_writers, "OVERDUE_MS", 50.0),
    (silent_writers, "TURN_MS", 20.0),
)


@contextmanager
def changed(limits: Sequence[tuple[object, str, float]], *, when: bool) -> Iterator[None]:
    """Apply ``limits`` inside the block."""
    before = [getattr(module, name) for module, name, _ in limits]
    try:
        if when:
            for module, name, value in limits:
                setattr(module, name, value)
        yield
    finally:
        for (module, name, _), value in zip(limits, before, strict=True):
            setattr(module, name, value)
