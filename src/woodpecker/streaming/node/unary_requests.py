"""A leader's unary requests: pauses, settings, states, offsets and control records."""

from functools import partial

from msgspec import structs

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming import requests
from woodpecker.streaming.codec.broadcast_origin import with_origin
from woodpecker.streaming.codec.policy import decode_policy
from woodpecker.streaming.core.access.quotas import CHECK_QUOTA
from woodpecker.streaming.core.access.shares import Writer
from woodpecker.streaming.core.backup.cut import LONG_PAUSE_MS
from woodpecker.streaming.core.batch_meta import (
    BatchMeta,
    Broadcast,
    Create,
    CreateMirror,
    Keep,
    Trim,
)
from woodpecker.streaming.core.groups.share import SetShareSettings, ShareGroup, room_problem
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import Removal
from woodpecker.streaming.core.tables.broadcasts import RecordPosition
from woodpecker.streaming.core.tables.producers import TxnOutcome
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.admission import Refuse
from woodpecker.streaming.core.write.orders import (
    Write,
    Written,
    describe,
    judge_broadcast,
    judge_create,
    judge_delete,
    judge_grow,
    judge_keep,
    judge_policy,
    judge_trim,
)
from woodpecker.streaming.core.write.ticks import ALIGN_TICKS
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.holders import check_holds
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.starting import invalid
from woodpecker.streaming.node.read.log_batch import size_of
from woodpecker.streaming.node.read.moving_starts import trim
from woodpecker.streaming.node.sequencer import refusal_of
from woodpecker.streaming.requests.backup import ConfirmedEnd, PauseLog
from woodpecker.streaming.requests.groups import ConfigureShareGroup, ShareGroupSettings

_BROADCASTS = Writer("broadcasts")  # together they get the share of one client


async def roll(leader: PchannelLeader, _request: requests.Roll) -> requests.Done:
    """Start a new segment of the log, so that changed log options take effect."""
    leader.writer.roll()
    return requests.Done()


async def pause_log(leader: PchannelLeader, request: PauseLog) -> ConfirmedEnd:
    """Pause or resume the confirmations for the cut of a backup, and return where they stand.

    ``core/backup/cut.py`` has the rules. Raises: Refused.
    """
    end = ConfirmedEnd(seq=leader.sequencer.acked)
    if request.pause_ms > 0:
        leader.sequencer.pause(min(request.pause_ms, LONG_PAUSE_MS))
        return end
    leader.sequencer.resume()
    leader.check_serving()
    await leader.prove()
    return end


async def configure_share_group(
    leader: PchannelLeader, request: ConfigureShareGroup
) -> ShareGroupSettings:
    """Apply changes that a Kafka server has validated, and return the durable settings.

    Raises: Refused (MOVED, LATER, UNAVAILABLE, INVALID).
    """
    if changes := dict.fromkeys(request.without) | dict(request.settings):
        leader.check_serving()
        groups = leader.sequencer.fold.share_groups
        if request.settings and (text := room_problem(groups, request.group, has_topics=False)):
            raise invalid(text)
        leader.write_record(SetShareSettings(group=request.group, changes=changes))
    group = leader.sequencer.fold.share_groups.get(request.group, ShareGroup())
    exists = leader.sequenced.has_group(request.group)
    owner = leader.sequenced.group_owners.get(request.group, "") if exists else ""
    await leader.settled()
    await leader.prove()
    return ShareGroupSettings(
        settings=tuple(group.settings.items()),
        vcids=[topic.vcid for topic in group.topics.values()],
        exists=exists,
        owner=owner,
    )


async def describe_transaction(
    leader: PchannelLeader, request: requests.DescribeTransaction
) -> requests.TransactionState:
    """Return a transaction's state, once that state is durable and ownership is proven.

    Raises: Refused (MOVED, UNAVAILABLE).
    """
    found = describe(leader.sequencer.fold, request.producer, request.epoch, request.txn_number)
    await leader.settled()
    await leader.prove()
    if not isinstance(found, TxnOutcome):
        return requests.TransactionState(state=found)
    if found.position is None:
        return requests.TransactionState(state="aborted", reason=found.reason)
    return requests.TransactionState(state="committed", position=found.position)


async def committed(
    leader: PchannelLeader, request: requests.GetCommitted
) -> requests.CommittedOffsets:
    """Return a Kafka consumer group's offsets, after pending writes and a proof of ownership.

    Raises: Refused (MOVED, UNAVAILABLE).
    """
    leader.counts.lookups += 1
    # Read first: commits that arrive during the two waits are in the fold, but not durable yet.
    group = leader.sequencer.fold.groups.get(request.group)
    pending = leader.sequencer.fold.pending_offsets.get(request.group, ())
    await leader.settled()
    await leader.prove()
    return requests.CommittedOffsets(
        offsets=[
            requests.CommittedOffset(
                vcid=vcid,
                offset=offset.offset,
                leader_epoch=offset.leader_epoch,
                metadata=offset.metadata,
            )
            for vcid, offset in (() if group is None else group.offsets)
        ],
        pending=[offset.vcid for offset in pending],
    )


def _aligned_tick(leader: PchannelLeader, request: requests.AppendControl) -> int:
    if request.force:
        return leader.sequencer.follow_clock(request.tick, leader.context.clock.usual_us)
    return leader.sequencer.align_clock(request.tick)


async def append_control(
    leader: PchannelLeader, request: requests.AppendControl
) -> requests.ControlWritten:
    """Write a control record, unless it was already written, and return its position.

    Raises: Refused; InvalidRequest, in which case nothing was changed.
    """
    if leader.refusal is not None:
        raise Refused(leader.refusal)
    size = max(
        [len(request.payload), *(len(broadcast.payload) for broadcast in request.broadcasts)]
    )
    most = leader.settings.message_max_bytes
    # Check the size here: the log would reject the record only after the fold had applied it.
    if size > most:
        raise InvalidRequest(f"a payload of {size} bytes; the limit is {most}")
    if request.kind == CHECK_QUOTA:
        if refusal := leader.pressure_on(request.vcid, _BROADCASTS, 0).refusal:
            raise Refused(refusal)
        return requests.ControlWritten(position=leader.position)
    if request.kind == ALIGN_TICKS:
        return requests.ControlWritten(position=Position(-1, tick=_aligned_tick(leader, request)))
    leader.check_serving()
    if request.kind == "broadcasts":
        return await _append_broadcasts(leader, request)
    judged = _judged(leader, request)
    if isinstance(judged, Refuse):
        raise await _confirmed(leader, judged)
    if request.kind == "vc-keep":
        leader.topic_settings.announce(request.vcid)
    if isinstance(judged, Written):
        position = judged.position
        await leader.settled()
    elif isinstance(judged.body, Trim):
        removal = Removal.FORCED_TRIM if request.force else Removal.TRIM
        check = partial(check_holds, leader, request.vcid, removal)
        await trim(leader, request.vcid, judged.body.before, check)
        return requests.ControlWritten(position=leader.position)
    else:
        payload = b"" if request.kind == "vc-policy" else request.payload
        meta = await _written(leader, judged, payload)
        position = RecordPosition(seq=meta.seq, tick=meta.tick, low=meta.column.low)
    return requests.ControlWritten(
        position=Position(position.seq, 0, position.tick, position.low, leader.term),
        is_guarded=request.vcid in leader.sequencer.fold.key_guards,
    )


async def _confirmed(leader: PchannelLeader, judged: Refuse) -> Refused:
    """Return the refusal once what it rests on is certain. Raises: Refused."""
    await leader.settled()
    # What is missing from this fold may exist on a newer leader [C7].
    if judged.needs_proof:
        await leader.prove()
    return Refused(judged.refusal)


async def _append_broadcasts(
    leader: PchannelLeader, request: requests.AppendControl
) -> requests.ControlWritten:
    """Sequence the copies in their order, and none behind one that fails [C825]. Raises: Refused."""
    fold, vcid, positions = leader.sequencer.fold, request.vcid, []
    for copy in request.broadcasts:
        body = Broadcast(id=copy.id, floor=request.broadcast_floor, type=copy.type)
        judged = judge_broadcast(fold, vcid, body)
        if isinstance(judged, Refuse):
            raise await _confirmed(leader, judged)
        if isinstance(judged, Written):
            position = judged.position
            positions.append(Position(position.seq, 0, position.tick, position.low, leader.term))
            continue
        offset = fold.first_offset(body, vcid, 1)
        properties = with_origin(copy.properties, copy.origin, offset, copy.remember_s)
        size_bytes = size_of(Messages(payloads=(copy.payload,), properties=(properties,)))
        body = structs.replace(body, size_bytes=size_bytes)
        meta = leader.write_record(body, vcid=vcid, payload=copy.payload, properties=properties)
        leader.timers.decided()
        leader.context.quotas.wrote(leader.name, fold, vcid, size_bytes, _BROADCASTS)
        positions.append(Position(meta.seq, 0, meta.tick, meta.column.low, leader.term))
    await leader.settled()
    return requests.ControlWritten(position=leader.position, positions=positions)


async def _written(leader: PchannelLeader, write: Write, payload: bytes) -> BatchMeta:
    """Write a control record and wait until it is acknowledged. Raises: Refused."""
    meta = leader.write_record(write.body, vcid=write.vcid, payload=payload)
    leader.timers.decided()
    if isinstance(write.body, Broadcast):
        leader.context.quotas.wrote(
            leader.name, leader.sequencer.fold, write.vcid, len(payload), _BROADCASTS
        )
    try:
        await leader.written(meta)
    except WoodpeckerError as error:
        raise Refused(refusal_of(error)) from error
    return meta


def _judged(leader: PchannelLeader, request: requests.AppendControl) -> Write | Written | Refuse:
    fold = leader.sequencer.fold
    match request.kind:
        case "vc-create" | "vc-mirror":
            create = (Create if request.kind == "vc-create" else CreateMirror)(
                name=request.name,
                retention_age_s=request.retention_age_s,
                retention_bytes=request.retention_bytes,
            )
            return judge_create(fold, request.vcid, create, settings=leader.settings)
        case "vc-delete":
            return judge_delete(fold, request.vcid)
        case "vc-trim":
            return judge_trim(fold, request.vcid, request.trim_before)
        case "vc-keep":
            keep = Keep(retention_age_s=request.retention_age_s)
            return judge_keep(fold, request.vcid, keep, request.version)
        case "vc-grow":
            return judge_grow(fold, request.vcid, request.partitions)
        case "vc-policy":
            return judge_policy(fold, request.vcid, decode_policy(request.payload))
        case "broadcast":
            broadcast = Broadcast(
                id=request.broadcast_id,
                floor=request.broadcast_floor,
                type=request.type,
                size_bytes=len(request.payload) if fold.counted_from >= 0 else 0,
            )
            return judge_broadcast(fold, request.vcid, broadcast)
    text = f"control records of kind {request.kind!r} are not known here"
    raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
