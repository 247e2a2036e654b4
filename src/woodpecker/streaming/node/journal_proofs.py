"""Lets the journals prove a read point, by the rules of ``log/rules/journal_proofs.py``."""

import logging

from woodpecker.log.rules import journal_proofs as rules
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.log.write.writer import LogWriter
from woodpecker.observability.names import Counter
from woodpecker.streaming.node.leader import NodeContext, PchannelLeader

_log = logging.getLogger("woodpecker.streaming")


async def prove_read_point(leader: PchannelLeader) -> None:
    """Confirm that no later leader had acknowledged anything when the call began [C820].

    Raises: as ``PchannelLeader.prove``, which decides unless the journals do.
    """
    sequencer = leader.sequencer
    begun_us = sequencer.monotonic_us
    is_proven = await LogSpace(leader.writer).has_no_successor() and sequencer.ended is None
    if not is_proven:
        await leader.prove()
        return
    leader.counts.add(Counter.STREAM_OWNERSHIP_CHECKS, result="owner")
    sequencer.proven_us = max(sequencer.proven_us, begun_us)


async def wait_for_old_lease(
    context: NodeContext, writer: LogWriter, *, is_other_log: bool
) -> None:
    """Wait until a previous leader that may not be fenced has stopped giving read points [C822].

    Args:
        is_other_log: the pchannel was created with another log of this name.
    Raises: Unavailable.
    """
    space = LogSpace(writer)
    is_recreated = is_other_log and space.has_graves
    if not rules.must_wait(ends_at_loss=space.ends_at_loss, is_recreated=is_recreated):
        return
    if await space.may_have_used_journals():
        _log.warning(
            "%s: its last leader may not be fenced, so it is served in %d s",
            writer.name,
            rules.WAIT_MS // 1000,
        )
        await context.runtime.sleep_ms(rules.WAIT_MS)
