"""Finds the subscriptions and queues that keep messages from being removed.

[C1031] Their holds never end by themselves, so the leader reports who holds back the most.
"""

from __future__ import annotations

from collections import Counter

from woodpecker.streaming.core.archive.expiry import held_bytes
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.frames import RetentionHolder
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.letters import source_of

HOLDERS_A_TURN = 100


async def find_holders(leader: PchannelLeader) -> list[RetentionHolder]:
    """Return who keeps messages that retention would remove, those with the most first [C1031].

    The subscriptions must be loaded. Raises: Refused.
    """
    fold, held = leader.sequencer.fold, Counter[tuple[str, str]]()
    firsts: dict[tuple[int, str], Position | int] = {**leader.subscriptions.all_positions()}
    firsts |= {key: row.first for key, row in fold.queues.items() if row.settings.holds}
    for number, ((vcid, name), first) in enumerate(firsts.items(), 1):
        if number % HOLDERS_A_TURN == 0:
            await leader.runtime.sleep_ms(0)
        now_us = leader.sequencer.age_clock_us
        if size_bytes := held_bytes(fold, vcid, first, earliest=leader.earliest, now_us=now_us):
            held[(await source_of(leader, vcid, name)).channel, name] += size_bytes
    return [
        RetentionHolder(channel=channel, subscription=name, size_bytes=size_bytes)
        for (channel, name), size_bytes in held.most_common()
    ]
