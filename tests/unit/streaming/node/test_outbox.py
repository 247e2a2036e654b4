"""Frames that skip a stream's outbox never overtake those that wait in it."""

import asyncio
import random

from woodpecker.streaming.node.outbox import Outbox


class Moody:
    """A stream that takes only some frames at once, and lets others wait for a while."""

    def __init__(self, chance):
        self.chance, self.sent, self.taken_at_once = chance, [], 0

    def offer(self, frame):
        if takes := self.chance.random() < 0.7:
            self.sent.append(frame)
            self.taken_at_once += 1
        return takes

    async def send(self, frame):
        for _ in range(self.chance.randrange(3)):
            await asyncio.sleep(0)
        self.sent.append(frame)

    async def receive_or_pass(self, handle):
        raise NotImplementedError


async def test_frames_keep_their_order_and_none_follows_the_last():
    chance = random.Random(1)
    outbox = Outbox(stream := Moody(chance))
    running = asyncio.create_task(outbox.run())
    for number in range(500):
        outbox.put(number)
        for _ in range(chance.choice((0, 0, 1, 8))):
            await asyncio.sleep(0)
    outbox.end(500)
    outbox.put(501)
    await running
    assert stream.sent == list(range(501))
    assert 0 < stream.taken_at_once < 500
    assert outbox.size_bytes == 0
