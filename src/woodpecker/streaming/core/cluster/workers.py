"""How the workers of ``up --workers`` relate to their member.

Every worker is a streaming node. The first one has the member's name, and the others add their
number to it.
"""

from collections.abc import Mapping
from dataclasses import replace

from woodpecker.streaming.core.records import NodeRecord

INFIX = ".worker-"


def worker_name(member: str, number: int) -> str:
    """Return the name of a member's worker, for numbers from 2."""
    return f"{member}{INFIX}{number}"


def split_name(node: str) -> tuple[str, int]:
    """Return the member that a node belongs to, and the node's number among its workers."""
    member, _, number = node.rpartition(INFIX)
    return (member, int(number)) if member and number.isdecimal() else (node, 1)


def member_of(node: str) -> str:
    """Return the member that a node belongs to, which is itself unless it is an added worker."""
    return split_name(node)[0]


def following_member(record: NodeRecord, records: Mapping[str, NodeRecord]) -> NodeRecord:
    """Return a node's record as it applies: a worker is drained and frozen with its member."""
    member = records.get(member_of(record.node), record)
    return replace(
        record, draining=record.draining or member.draining, frozen=record.frozen or member.frozen
    )
