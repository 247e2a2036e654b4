"""Writes the records of transactions into a leader's log. Every error is a ``Refused``."""

from __future__ import annotations

from woodpecker.errors import InvalidRequest, NotWritten, WoodpeckerError
from woodpecker.streaming.core.batch_meta import Body
from woodpecker.streaming.core.features import KAFKA_TRANSACTIONS
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.txn_coordinator import NEEDS_UPGRADE
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.sequencer import refusal_of


async def check_level(leader: PchannelLeader) -> None:
    """Raise Refused unless the log may hold the records of transactions [C49]."""
    try:
        if not await leader.has_level(KAFKA_TRANSACTIONS):
            raise Refused(Refusal(kind=ErrorCode.LATER, message=NEEDS_UPGRADE))
    except WoodpeckerError as error:
        raise Refused(refusal_from(error)) from error


def write(leader: PchannelLeader, body: Body, vcid: int = 0) -> None:
    """Sequence a record in the queue's control share. Quotas do not apply. Raises: Refused."""
    if leader.refusal is not None:
        raise Refused(leader.refusal)
    if leader.pressure.control_room_bytes <= 0:
        text = f"the log of {leader.name} is not accepting writes at the moment"
        raise Refused(Refusal(kind=ErrorCode.LATER, message=text))
    try:
        leader.sequencer.write_control(body, vcid=vcid)
    except InvalidRequest as error:
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=str(error))) from error
    except WoodpeckerError as error:
        # A log that has no space refuses the record and stays open.
        if isinstance(error, NotWritten) and leader.sequencer.ended is None:
            raise Refused(Refusal(kind=ErrorCode.LATER, message=str(error))) from error
        raise Refused(refusal_of(error)) from error


async def prove(leader: PchannelLeader) -> None:
    """Wait until what the fold says now is durable, and prove ownership [C7]. Raises: Refused."""
    await leader.settled()
    await leader.prove()
