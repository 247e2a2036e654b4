"""Names the queues that cannot send their dead letters, for a log's status."""

from collections import Counter

from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.frames import BlockedLetters
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.dead_letters import DeadLetters

NAMED = 16


def blocked_letters(sender: DeadLetters, leader: PchannelLeader) -> tuple[BlockedLetters, ...]:
    """Return the few queues of a leader that have the most such letters."""
    if leader.refusal is not None or not sender.blocked():
        return ()
    counts, channels = Counter[tuple[str, str]](), leader.sequencer.fold.vchannels
    for queue in leader.queues.with_rejected():
        if sender.trouble(queue) and (part := channels.get(queue.vcid)):
            counts[possible_topic(part.name) or part.name, queue.name] += queue.state.rejected.count
    return tuple(
        BlockedLetters(channel=channel, queue=name, letters=letters)
        for (channel, name), letters in counts.most_common(NAMED)
    )
