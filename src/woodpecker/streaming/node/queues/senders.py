"""Tells which queues of a log send their dead letters to a channel."""

from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.requests.queues import LetterSenders, ListLetterSenders


async def list_letter_senders(leader: PchannelLeader, request: ListLetterSenders) -> LetterSenders:
    """Answer from the table of queues, so that channels without any cost nothing."""
    fold = leader.sequencer.fold
    found = sorted(
        (fold.vchannels[vcid].name, name)
        for (vcid, name), row in fold.queues.items()
        if row.settings.dead_letters == request.dead_letters and vcid in fold.vchannels
    )
    # A replaced leader would miss the newer queues [C30].
    await leader.prove()
    return LetterSenders(partitions=[one for one, _ in found], queues=[one for _, one in found])
