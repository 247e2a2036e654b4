"""Finds the outcome of a native transaction, which a split may have moved to a child."""

from dataclasses import replace

from woodpecker.streaming.auth.authorizer import PRINCIPAL
from woodpecker.streaming.auth.requests import own_name
from woodpecker.streaming.core.splits.forwarded_sessions import alias_along, aliases_of
from woodpecker.streaming.core.splits.layout import ancestry
from woodpecker.streaming.core.write.orders import FORGOTTEN, NEVER_BEGUN
from woodpecker.streaming.core.write.producer_names import channel_of
from woodpecker.streaming.node.forwarding.children import Children
from woodpecker.streaming.node.forwarding.producers import first_seqs
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.unary_requests import describe_transaction
from woodpecker.streaming.requests import DescribeTransaction, TransactionState


async def find_outcome(
    leader: PchannelLeader, children: Children, request: DescribeTransaction
) -> TransactionState:
    """Ask each log that the producer may have written to, until one knows the transaction.

    It was never begun only if all of them say so.

    Raises: Refused: a log that may know it cannot be asked.
    """
    path = [split.cession.child for split in reversed(ancestry(leader.layout, leader.name))]
    session, seqs = alias_along(request.producer, request.epoch, path), first_seqs(leader)
    aliases = aliases_of(session.producer, session.epoch, leader.name, seqs)
    is_complete = len(aliases) > len(seqs)
    if vcid := request.vcid or channel_of(session.producer):
        log = leader.sequencer.fold.child_for(vcid) or leader.name
        aliases, is_complete = {log: aliases.get(log, session)}, True
    found = forgotten = TransactionState(state=FORGOTTEN)
    for log, alias in aliases.items():
        asked = replace(request, producer=alias.producer, epoch=alias.epoch)
        if log == leader.name:
            producer = own_name(PRINCIPAL.get(), alias.producer)
            found = await describe_transaction(leader, replace(asked, producer=producer))
        else:
            found = await children.call(log, asked)
        if found.state == FORGOTTEN:
            is_complete = False
        elif found.reason != NEVER_BEGUN:
            return found
    return found if is_complete else forgotten
