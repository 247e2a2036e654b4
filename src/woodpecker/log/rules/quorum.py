"""The arithmetic of ensembles with N replicas and A required acknowledgements.

A block is confirmed once A replicas have it on disk. Ending a segment requires fencing N - A + 1
replicas, which is called a fence cover. Every set of A replicas then includes a fenced one. So
nothing more can be confirmed, and every confirmed block is on at least one fenced replica.
"""

from collections.abc import Sequence

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import NO_BLOCK


def ack_quorum(members: int) -> int:
    """Return A for N replicas: 2 of 3, 3 of 5, and 2 of 2 while only two nodes are alive.

    Raises: InvalidRequest: fewer than two replicas cannot guarantee durability.
    """
    if members < 2:
        raise InvalidRequest(f"an ensemble of {members}: at least two nodes must hold each block")
    return members // 2 + 1


def fence_cover(members: int, acks: int) -> int:
    """Return how many replicas must be fenced so that nothing more is confirmed: N - A + 1."""
    return members - acks + 1


def confirmed(acked: Sequence[int], acks: int) -> int:
    """Return the LAC: the highest block that, with all earlier ones, is on at least ``acks`` disks.

    Args:
        acked: each replica's last synced block, or NO_BLOCK. Replicas accept blocks in order, so
            one that has a block also has all earlier ones.
    """
    return sorted(acked, reverse=True)[acks - 1] if len(acked) >= acks else NO_BLOCK
