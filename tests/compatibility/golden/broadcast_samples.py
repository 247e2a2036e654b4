"""What feature level 10 stores of broadcasts."""

from __future__ import annotations

from woodpecker.streaming.core.broadcast_origin import BroadcastOrigin
from woodpecker.streaming.core.records import BroadcastExpiry, BroadcastOptions, BroadcastRecord

BARRIER = BroadcastRecord(
    id=7,
    key="ann:schema-2",
    targets=(("rows", 4), ("rows:2", 6), ("other", 9)),
    payload=b"\x00\xff",
    options=BroadcastOptions(
        shown_key="schema-2",
        properties=((b"by", b"\xff"),),
        partitions=((0, 0), (0, 2), (1, 0)),
        remember_s=60,
    ),
)
EXPIRY = BroadcastExpiry(due_s=1_800_000_000, ids=(7, 9))
ORIGIN, OFFSET = BroadcastOrigin(id=7, key="schema-2", is_barrier=True, partitions=(0, 2)), 41
