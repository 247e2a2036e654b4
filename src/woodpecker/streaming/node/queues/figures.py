"""Reports the metrics of a leader's queues, summed over its log."""

from collections import Counter

from woodpecker.streaming.core.queues.copies import size_of
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep.metrics import QUEUE_STATES

EVERY_MS = 5_000.0
QUEUES_A_TURN = 200


async def keep_measuring_queues(leader: PchannelLeader) -> None:
    """Set the gauges of the pchannel's queues until the task is cancelled."""
    while True:
        messages, at_limit, copies_bytes = Counter[str](), 0, 0
        for number, (vcid, name) in enumerate(leader.queues.names(), 1):
            if (queue := leader.queues.find(vcid, name)) is not None:
                found = queue.describe()
                messages.update({state: getattr(found, state) for state in QUEUE_STATES})
                at_limit += found.is_at_limit
            if (row := leader.sequencer.fold.queues.get((vcid, name))) is not None:
                copies_bytes += size_of(row.redrives.copies)
            if number % QUEUES_A_TURN == 0:
                await leader.runtime.sleep_ms(0)
        leader.counts.show_queues(messages, at_limit, copies_bytes)
        await leader.runtime.sleep_ms(EVERY_MS)
