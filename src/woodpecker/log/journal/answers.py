"""Builds the replies with which a node refuses requests."""

from woodpecker.errors import Conflict, Fenced, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.formats.messages import RefusedReply
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.segment_copy import CopyVerdict, Target

_MEANING = {
    CopyVerdict.FENCED: (Fenced.code, "another writer has ended this segment"),
    CopyVerdict.GONE: (NotFound.code, "sealed or deleted: the manifest has its current state"),
    CopyVerdict.FOREIGN: (Conflict.code, "meant for another incarnation of this node"),
    CopyVerdict.RETIRED: (
        Unavailable.code,
        "this copy has lost records and takes no more blocks",
    ),
    CopyVerdict.GAP: (Conflict.code, "blocks before this one are missing here"),
    CopyVerdict.MISMATCH: (
        Conflict.code,
        "the request conflicts with what this node has stored",
    ),
    CopyVerdict.NOT_FENCED: (Conflict.code, "only a fenced copy is repaired"),
}


def by_verdict(
    node: str, target: Target, verdict: CopyVerdict, last: int = NO_BLOCK
) -> RefusedReply:
    """Build the refusal for a verdict of the rules for copies."""
    code, meaning = _MEANING[verdict]
    return RefusedReply(
        code=code,
        text=f"node {node}, segment {target.segment_id} of log {target.log_id}: {meaning}",
        verdict=verdict,
        last=last,
    )


def by_error(error: Exception) -> RefusedReply:
    """Build the refusal for an exception."""
    if isinstance(error, WoodpeckerError):
        return RefusedReply(code=error.code, text=str(error))
    if isinstance(error, OSError):
        return RefusedReply(code=Unavailable.code, text=f"the node's disk failed: {error}")
    return RefusedReply(code=WoodpeckerError.code, text=f"an internal error in the node: {error!r}")
