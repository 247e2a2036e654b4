"""Finds the subscriptions, queues and replicas that keep messages from being removed.

[C1031] Their holds never end by themselves, so the leader reports who holds back the most.

[C1032] Only a forced trim passes them. Kafka's DeleteRecords cannot say that it is forced, and its
callers take success to mean that the records are gone, so it is refused instead of being limited.
"""

import asyncio
from collections import Counter
from contextlib import suppress

from woodpecker.streaming.core.archive.expiry import held_bytes, removed_end_of
from woodpecker.streaming.core.batch_meta import Cut, Trim
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.holds import PREFIX
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.frames import RetentionHolder
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.letters import source_of
from woodpecker.streaming.node.queues.queue import Queue
from woodpecker.streaming.node.read.moving_starts import removes_messages

HOLDERS_A_TURN = 100
SKIPPING_S = 5.0  # a trim must also work while reads or the queues' records are held up


async def find_holders(leader: PchannelLeader) -> list[RetentionHolder]:
    """Return who keeps messages that retention would remove, those with the most first [C1031].

    The subscriptions must be loaded. Raises: Refused.
    """
    fold, held = leader.sequencer.fold, Counter[tuple[str, str, str]]()
    firsts: list[tuple[tuple[int, str], str, Position | int]] = [
        *((key, "", done) for key, done in leader.subscriptions.all_positions().items()),
        *((key, "", row.first) for key, row in fold.queues.items() if row.settings.holds),
        *(
            ((vcid, PREFIX + who), who, row.position)
            for (vcid, (who, _)), row in fold.holds.items()
        ),
    ]
    for number, ((vcid, name), replica, first) in enumerate(firsts, 1):
        if number % HOLDERS_A_TURN == 0:
            await leader.runtime.sleep_ms(0)
        now_us = leader.sequencer.age_clock_us
        if size_bytes := held_bytes(fold, vcid, first, earliest=leader.earliest, now_us=now_us):
            held[(await source_of(leader, vcid, name)).channel, name, replica] += size_bytes
    return [
        RetentionHolder(channel=channel, subscription=name, size_bytes=size_bytes, replica=replica)
        for (channel, name, replica), size_bytes in held.most_common()
    ]


async def check_holds(
    leader: PchannelLeader, vcid: int, record: Trim | Cut, *, force: bool = False
) -> None:
    """Raise Refused (CONDITION) if a record would remove a held message, unless it is forced.

    The verdict is valid until the caller next waits. Raises: the errors of the store too.
    """
    fold = leader.sequencer.fold
    if not removes_messages(leader, vcid, record):
        return
    # A record without an offset may remove any message.
    end = record.offset if isinstance(record, Cut) else leader.sequencer.acked_offset(vcid)

    def queues_behind() -> list[str]:
        rows = [(name, fold.queues[vcid, name]) for _, name in leader.queues.names(vcid)]
        return [name for name, row in rows if row.settings.holds and row.first < end]

    # Offsets without a job must neither refuse the record nor stop a queue afterwards [C1033].
    with suppress(TimeoutError):
        async with asyncio.timeout(SKIPPING_S):
            for name in queues_behind():
                if (queue := leader.queues.find(vcid, name)) is not None:
                    with suppress(Refused):
                        await _skip_empty(leader, queue, end)
    if force:
        return
    await leader.subscriptions.load()
    names, removed_end = queues_behind(), Position(*removed_end_of(record))
    replicas = [name for (name, _), at in fold.holds.of(vcid).items() if at < removed_end]
    if replicas and removes_messages(leader, vcid, record):
        text = (
            f"replica {min(replicas)!r} still needs some of these messages, so none was removed: "
            "let it save newer snapshots, delete it with `woodpecker replica delete`, or use "
            "`woodpecker channel trim --force`"
        )
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text))
    lowest = leader.subscriptions.lowest(vcid)
    if lowest is not None and lowest < removed_end:
        positions = leader.subscriptions.positions.of(vcid).items()
        names += [name for name, done in positions if done < removed_end] or ["(being created)"]
    if names and removes_messages(leader, vcid, record):
        text = (
            f"subscription {names[0]!r} still needs some of these messages, so none was removed: "
            "let it catch up, delete it, or use `woodpecker channel trim --force`"
        )
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text))


async def _skip_empty(leader: PchannelLeader, queue: Queue, end: int) -> None:
    """Durably finish the unread offsets below ``end`` that precede a queue's next message."""
    state, oldest = queue.state, leader.isolation.oldest_open(queue.vcid)
    end = end if oldest is None else min(end, oldest.offset)
    while (unread := state.unread.rows[0])[0] < end and not queue.is_overtaken:
        first = unread[0]
        handouts, reached = await queue.read(first, min(unread[1], end))
        # A reset or another trim may have come during the read.
        if state is not queue.state or queue.is_overtaken or reached <= first:
            break
        if (empty_end := handouts[0].first if handouts else reached) > first:
            state.skip(first, empty_end)
        if handouts:
            break
    await queue.durable()
