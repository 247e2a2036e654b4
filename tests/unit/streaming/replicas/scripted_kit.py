"""A replica's reader with real consumers, whose leaders and coordinator follow a test's script.

A real service cannot be made to give two partitions the same tick, or to deliver in a chosen order.
"""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import patch

from woodpecker.streaming import frames, requests
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.client.replicas import ordered_reader
from woodpecker.streaming.codec.broadcast_origin import with_origin
from woodpecker.streaming.core.broadcast_origin import BroadcastOrigin
from woodpecker.streaming.core.values import NO_STOP, Position, StartForm
from woodpecker.testing.virtual import VirtualRuntime


class Leader:
    """One partition. It delivers its ``log`` at once, except while it ``is_slow``."""

    def __init__(self):
        self.log, self.consumers = [], {}
        self.next_seq, self.tick, self.questions = 1, 0, 0
        self.is_slow = self.is_trimmed = False

    def write(self, tick, *texts, key=b"", barrier=None, cost_bytes=1):
        """Write one batch, whose messages have consecutive ticks. Return its first position."""
        seq, count = self.next_seq, len(texts)
        messages = frames.Messages(
            payloads=[text.encode() for text in texts],
            keys=[key] * count,
            properties=[with_origin((), barrier, seq)] if barrier else (),
        )
        places = {
            "seqs": range(seq, seq + count),
            "ticks": range(tick, tick + count),
            "offset": seq,
        }
        self.log.append(frames.Data(consumer=0, messages=messages, cost_bytes=cost_bytes, **places))
        self.next_seq, self.tick = seq + count, tick + count - 1
        self.deliver()
        return Position(seq)

    def deliver(self):
        for consumer, asked in self.consumers.items() if not self.is_slow else ():
            if not consumer.has_started:
                seq = asked.start.value if asked.start.form is StartForm.POSITION else 0
                begin = Position(seq, asked.start.index)
                consumer.on_started(
                    frames.Started(
                        consumer=0, position=begin, tail=Position(self.next_seq), marks_ends=True,
                        may_have_gap=self.is_trimmed,
                    )
                )  # fmt: skip
            for batch in self.log:
                if Position(batch.seqs[0]) >= consumer.next:
                    consumer.on_data(batch)
            if asked.stop != NO_STOP:
                consumer.end(None)

    def report(self, tick=0):
        """Tell the consumers that they have everything up to a tick."""
        self.tick = max(self.tick, tick)
        self.deliver()
        progress = frames.Progress(position=Position(self.next_seq), tick=self.tick, proof_age_ms=0)
        for consumer in self.consumers if not self.is_slow else ():
            consumer.on_progress(progress)

    # --- what consumers need of their lane ---

    def open(self, asked, _):
        self.consumers[consumer := Consumer(0, asked, 1 << 30)] = asked
        asyncio.get_running_loop().call_soon(self.deliver)
        return consumer

    def leave(self, consumer):
        self.consumers.pop(consumer, None)

    def wake(self, _):
        pass

    def ask_progress(self, _):
        self.questions += 1
        asyncio.get_running_loop().call_later(0.001, self.report)


class Channel(Layout):
    """Its coordinator takes ``delay_s`` for an answer, and first raises the ``errors``."""

    def __init__(self, count, *, is_grown=False, is_whole=True, attributes=()):
        self.env, self.attributes = SimpleNamespace(runtime=VirtualRuntime()), attributes
        self.leaders = [Leader() for _ in range(count)]
        super().__init__(self.env, self._infos(), is_whole=is_whole)
        self.created_ticks = [1] * (count - 1) + [1 + is_grown]
        self.delay_s, self.errors, self.questions, self.unfinished = 0.001, [], 0, set()
        self.lists, self.places_after = [], []

    def _infos(self):
        return [
            requests.Channel(name="rows", vcid=at + 1, pchannel=str(at), attributes=self.attributes)
            for at in range(len(self.leaders))
        ]

    async def _ask(self, answer):
        self.questions += 1
        await asyncio.sleep(self.delay_s)
        if self.errors:
            raise self.errors.pop(0)
        return answer

    async def confirmed(self):
        self.extend(await self._ask(self._infos()))

    async def _locate(self, *, waits):
        return requests.Channels(channels=await self._ask(self._infos()[:1]))

    async def points(self):
        await self.confirmed()
        return [requests.ReadPoint(position=Position(one.next_seq)) for one in self.leaders]

    def consume(self, pchannel, **_):
        return self.leaders[int(pchannel)]

    def barrier(self, number, partitions, *, written=None, tick=0):
        """Write the copies of the barrier "X<number>" to all its partitions, or to some."""
        origin = BroadcastOrigin(id=number, is_barrier=True, partitions=tuple(partitions))
        for at in partitions if written is None else written:
            leader = self.leaders[at]
            leader.write(max(tick, leader.tick + 1), f"X{number}", barrier=origin)

    async def applied(self, after_s=0.1):
        """Return all that has been applied after some time, or raise what has ended the reader."""
        await asyncio.sleep(after_s)
        if self._following.done():
            self._following.result()
        return [text for one in self.lists for text in one]

    @property
    def has_ended(self):
        return self._following.done()

    async def _follow(self):
        while (step := await self.reader.next()) is not None:
            self.reader.finish(step)
            if step.messages:
                self.lists.append([one.payload.decode() for one in step.messages])
                self.places_after.append([*self.reader.positions])

    @asynccontextmanager
    async def followed(self, skipped=(), until=None):
        async def is_finished(_, number):
            return await self._ask(number not in self.unfinished)

        self.reader = ordered_reader.OrderedReader(
            self.env, self, self, [], self.created_ticks, [], self.points, skipped, until=until
        )
        self._following = asyncio.ensure_future(self._follow())
        try:
            with patch.object(ordered_reader, "is_finished", is_finished):
                yield self
        finally:
            self._following.cancel()
            await asyncio.gather(self._following, return_exceptions=True)
            await self.reader.close()
        assert not self.env.runtime.running() and not self.followers
        assert not any(one.consumers for one in self.leaders)
