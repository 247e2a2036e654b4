"""Answers the requests for replicas' holds, and judges the positions of their states.

``core/tables/holds.py`` has the rules. Every function may raise Refused or WoodpeckerError.
"""

from woodpecker.log.rules.channel_snapshots import logs_in
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core.read.start import channel_in, lacks_tombstone
from woodpecker.streaming.core.refusals import CUT_OFF, FOREIGN, ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import Removal, UnfinishedRemoval
from woodpecker.streaming.core.tables.holds import ChangeHold
from woodpecker.streaming.core.values import Position, Start, StartForm
from woodpecker.streaming.core.write.admission import trim_refusal
from woodpecker.streaming.node.holders import remove_unheld
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.starting import invalid
from woodpecker.streaming.node.read.starts import begin_of, channel_of, may_have_gap
from woodpecker.streaming.node.subscriptions.requests import holds_in
from woodpecker.streaming.requests import Done
from woodpecker.streaming.requests.holds import (
    MOST_POSITIONS,
    CheckPositions,
    Fit,
    HoldList,
    ListHolds,
    PositionVerdict,
    PositionVerdicts,
    SetHold,
    StatePosition,
)

_FITS = {FOREIGN: Fit.FOREIGN, CUT_OFF: Fit.CUT_OFF}


async def list_holds(leader: PchannelLeader, request: ListHolds) -> HoldList:
    """Return a partition's durable holds."""
    await channel_of(leader, request.vcid)
    fold = leader.sequencer.fold
    found = HoldList(holds=holds_in(fold, request.vcid), seen=fold.next_seq)
    await leader.settled()
    await leader.prove()
    return found


async def set_hold(leader: PchannelLeader, request: SetHold) -> Done:
    """Create, move or delete a hold, unless it has changed since the caller looked [C1141]."""
    check_name(request.replica, "replica")
    await channel_of(leader, request.vcid)
    fold, vcid, position = leader.sequencer.fold, request.vcid, request.position
    if request.trim and (refusal := trim_refusal(fold, vcid)):
        raise Refused(refusal)
    hold = fold.holds.get((vcid, (request.replica, request.is_whole)))
    if position is not None and (
        leader.history.refusal(position) or position > Position(leader.sequencer.acked)
    ):
        # The state behind such a position says nothing about the messages that the log has now.
        position = Position(0) if hold is None else hold.position
    at = None if position is None else (position.seq, position.index)
    record = ChangeHold(channel=vcid, replica=request.replica, is_whole=request.is_whole, at=at)
    if fold.holds.is_overtaken(record, request.seen, fold.releases):
        text = f"the hold of replica {request.replica!r} has changed meanwhile: try again"
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text))
    most = leader.settings.consumers_per_pchannel
    if hold is None and at is not None and len(fold.holds) >= most:
        raise invalid(
            f"the partitions of log {leader.name} may have {most:,} replicas together: "
            "delete unused ones with `woodpecker replica delete`"
        )
    # Even a hold that stays where it is gets a record, which refuses the requests that are late.
    leader.write_record(record)
    unfinished = leader.starts.unfinished.get(vcid)
    if unfinished and unfinished.replica == request.replica and (at is None or not request.trim):
        del leader.starts.unfinished[vcid]
    await leader.settled()
    if request.trim and at is not None:
        wanted = UnfinishedRemoval(Removal.REPLICA_TRIM, Position(*at), request.replica)
        await remove_unheld(leader, vcid, wanted)
    return Done()


async def check_positions(leader: PchannelLeader, request: CheckPositions) -> PositionVerdicts:
    """Say of each state whether a reader could continue it, or why not [C1143]."""
    if len(request.positions) > MOST_POSITIONS:
        raise invalid(f"{len(request.positions):,} positions; the limit is {MOST_POSITIONS:,}")
    await channel_of(leader, request.vcid)
    verdicts = []
    for state in request.positions:
        verdicts.append(await _verdict(leader, request.vcid, state))
        await leader.runtime.sleep_ms(0)
    # A replaced leader does not know what its successor has removed.
    await leader.prove()
    return PositionVerdicts(verdicts=verdicts)


async def _verdict(leader: PchannelLeader, vcid: int, state: StatePosition) -> PositionVerdict:
    at = state.position
    if at.seq < 0 or at.index < 0:
        raise invalid(f"{at} is not a position")
    start = Start(
        form=StartForm.POSITION,
        value=at.seq,
        index=at.index,
        term=at.term,
        low=at.low,
        origin=state.origin,
    )
    if at == Position(0):
        # An empty state needs the channel's first message, wherever that is [C261].
        start = Start(form=StartForm.TICK, value=1, origin=state.origin)
    try:
        begin = await begin_of(leader, vcid, start)
        if await may_have_gap(leader, vcid, start):
            name = channel_in(leader.sequencer.fold, vcid).name
            text = f"the first messages of {name!r} have expired or were trimmed"
            return PositionVerdict(fit=Fit.TRIMMED, message=text, earliest=begin.position.seq)
    except Refused as error:
        refusal = error.refusal
        if refusal.kind is not ErrorCode.OUT_OF_RANGE and refusal.reason != FOREIGN:
            raise
        fit = _FITS.get(refusal.reason, Fit.TRIMMED)
        return PositionVerdict(fit=fit, message=refusal.message, earliest=refusal.earliest)
    removed_end = leader.sequencer.fold.archives.of(vcid).tombstones_end
    if state.tombstones_end is not None and lacks_tombstone(at, state.tombstones_end, removed_end):
        name = channel_in(leader.sequencer.fold, vcid).name
        text = f"compaction has removed tombstones of {name!r} that it lacks"
        return PositionVerdict(fit=Fit.LACKS_TOMBSTONE, message=text)
    return PositionVerdict(fit=Fit.CONTINUES)


def count_unadopted(leader: PchannelLeader) -> int:
    """Return how many subscriptions of 0.6.0's replicas still wait for their adoption [C1151]."""
    return sum(bool(logs_in(name)) for _, name in leader.sequencer.fold.subscriptions)
