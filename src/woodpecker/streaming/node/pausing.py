"""A leader's part in the cut of a backup. ``core/backup/cut.py`` has the rules."""

from __future__ import annotations

from woodpecker.streaming.core.backup.cut import LONG_PAUSE_MS
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.requests.backup import ConfirmedEnd, PauseLog


async def pause_log(leader: PchannelLeader, request: PauseLog) -> ConfirmedEnd:
    """Pause or resume the confirmations, and return where they stand. Raises: Refused."""
    end = ConfirmedEnd(seq=leader.sequencer.acked)
    if request.pause_ms > 0:
        leader.sequencer.pause(min(request.pause_ms, LONG_PAUSE_MS))
        return end
    leader.sequencer.resume()
    leader.check_serving()
    await leader.prove()
    return end
