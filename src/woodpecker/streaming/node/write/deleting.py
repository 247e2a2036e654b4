"""A leader measures idle times, and deletes a channel by the rules of ``core/write/deleting.py``."""

from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.streaming.core.features import EXPIRY
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import Removal
from woodpecker.streaming.core.tables.idleness import Elapsed, is_interrupted
from woodpecker.streaming.core.write import deleting as rules
from woodpecker.streaming.core.write.admission import absent, ceded
from woodpecker.streaming.core.write.finishing import change_since
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.message_holds import limit_for, load_holds
from woodpecker.streaming.requests.deleting import (
    HELD,
    UNKNOWN_HERE,
    DeletePartition,
    Idleness,
    MeasureIdleness,
    PartitionFate,
)


async def measure_idleness(leader: PchannelLeader, request: MeasureIdleness) -> Idleness:
    """Record the time if that is due, and say when each channel may expire. Raises: Refused."""
    await leader.require_level(EXPIRY, "expire_after_s")
    fold, passed_ms = leader.sequencer.fold, _unrecorded_ms(leader)
    restarts = not fold.time_marks or is_interrupted(fold.time_marks, _fork_terms(leader))
    if restarts or passed_ms >= request.record_after_ms:
        leader.write_record(Elapsed(passed_ms=passed_ms, restarts=restarts))
        leader.recorded_ms = leader.runtime.monotonic_ms()
    left_ms = []
    for vcid, idle_s in zip(request.vcids, request.idle_s, strict=False):
        if _left_ms(leader, vcid, idle_s) == 0:
            await load_holds(leader, vcid)
        left_ms.append(_left_unless_held(leader, vcid, idle_s))
    return Idleness(left_ms=left_ms)


async def delete_partition(leader: PchannelLeader, order: DeletePartition) -> PartitionFate:
    """Carry out an order, or withdraw the earlier ones.

    Raises: Refused: CONDITION, INVALID, or as ``write_record``.
    """
    await leader.require_level(EXPIRY, "a conditional deletion")
    fold, vcid, number = leader.sequencer.fold, order.vcid, (order.epoch, order.number)
    if order.idle_s and vcid in fold.vchannels:
        await load_holds(leader, vcid)
    # Nothing is awaited from here to the record [C1811].
    leader.check_serving()
    refusal = ceded(fold, vcid)
    if refusal is None and not fold.vchannels.is_retired(vcid):
        if order.unchanged_since is None and not order.idle_s:
            leader.withdrawn = max(leader.withdrawn, number)
        elif rules.is_withdrawn(number, order.term, leader.withdrawn, leader.term):
            refusal = Refusal(kind=ErrorCode.LATER, message="the order has arrived too late")
        elif (refusal := _objection(leader, order)) is None:
            leader.write_record(Delete(), vcid=vcid)
            leader.timers.decided()
    is_deleted = refusal is None and fold.vchannels.is_retired(vcid)
    await leader.settled()
    if not is_deleted:
        # A newer leader may know better [C7].
        await leader.prove()
    if refusal is not None:
        raise Refused(refusal)
    return PartitionFate(is_deleted=is_deleted)


def _objection(leader: PchannelLeader, order: DeletePartition) -> Refusal | None:
    fold, vcid = leader.sequencer.fold, order.vcid
    if vcid not in fold.vchannels:
        return absent(fold, vcid)
    if refusal := rules.obstacle(fold, vcid):
        return refusal
    if order.unchanged_since is not None:
        return change_since(fold, vcid, leader.history, order.unchanged_since, order.origin)
    if _left_unless_held(leader, vcid, order.idle_s):
        return Refusal(kind=ErrorCode.CONDITION, message="the channel is in use again")
    return None


def _left_unless_held(leader: PchannelLeader, vcid: int, idle_s: int) -> int:
    if left_ms := _left_ms(leader, vcid, idle_s):
        return left_ms
    fold, limit = leader.sequencer.fold, limit_for(leader, vcid, Removal.EXPIRY)
    return HELD if rules.obstacle(fold, vcid) or rules.is_held(fold, vcid, limit) else 0


def _left_ms(leader: PchannelLeader, vcid: int, idle_s: int) -> int:
    fold = leader.sequencer.fold
    if vcid not in fold.vchannels:
        return UNKNOWN_HERE
    idle_ms = rules.idle_ms(fold, vcid, _unrecorded_ms(leader), _fork_terms(leader))
    return max(0, idle_s * 1000 - idle_ms)


def _unrecorded_ms(leader: PchannelLeader) -> int:
    return int(leader.runtime.monotonic_ms() - leader.recorded_ms)


def _fork_terms(leader: PchannelLeader) -> list[int]:
    return [fork.next_term for fork in leader.history.forks if fork.next_term <= leader.term]
