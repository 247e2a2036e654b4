"""More calls at once than a producer can have in flight, so that they share batches [C901]."""

import asyncio
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from unittest.mock import patch

from tests.combinations.stateful.administration import MoveLog, Restart
from tests.combinations.stateful.sending import messages_of, writes
from tests.combinations.stateful.step import Step, one_of

CALLS = 32
# A leader measures its rate over half a second, and widens no credit before that.
PAUSE_S = 0.55
SMALL_CREDIT_BYTES = 8_000


class Flood(Step):
    """One producer makes two waves of calls. Its leader may change during the second one.

    ``after_ms`` counts from that wave's first merged batch, or from its end if it has none.
    """

    weight = 0

    how: str = one_of("mixed", "send_many")
    partition: int = one_of(0, -1)
    keys: str = one_of("abc", "")
    during: str = one_of("", "crash", "shutdown", "move")
    after_ms: int = one_of(0, 1, 2, 4, 8)

    @writes
    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        async with (await trial.handle_of(partition)).producer() as producer:
            is_due = asyncio.Event()
            _count_paths(producer.session, trial, on_merge=is_due.set)
            await self._wave(trial, producer, partition)
            await asyncio.sleep(PAUSE_S)
            is_due.clear()
            wave = asyncio.create_task(self._wave(trial, producer, partition))
            wave.add_done_callback(lambda _: is_due.set())
            await is_due.wait()
            await asyncio.gather(wave, self._disturb(trial))

    async def _wave(self, trial, producer, partition):
        async def call(number, entries):
            if self.how == "mixed" and number % 3 == 2:
                positions = await asyncio.gather(*map(producer.submit, messages_of(entries)))
            else:
                positions = await producer.send_many(messages_of(entries))
            for entry, position in zip(entries, positions, strict=True):
                entry.position = position

        calls = [trial.new_entries(1 + number % 2, self.keys) for number in range(CALLS)]
        for error in await asyncio.gather(
            *map(call, range(CALLS), calls, strict=False), return_exceptions=True
        ):
            if error is not None:
                raise error
        trial.reference.append(partition, [one for some in calls for one in some], trial.now_s)

    async def _disturb(self, trial):
        await asyncio.sleep(self.after_ms / 1000)
        if self.during == "move":
            await MoveLog(partition=self.partition).run(trial)
        elif self.during:
            trial.was_interrupted = True
            await Restart(kill=self.during == "crash").run(trial)


def _count_paths(session, trial, on_merge):
    window, merged = session.window, []
    merge, sent, follow_credit = window.merge, window.sent, session.follow_credit

    def counted_merge(head, limits):
        if added := merge(head, limits):
            merged.append(head)
            on_merge()
            trial.coverage["merged calls"] += len(added)
        return added

    def counted_sent(draft):
        if draft.sequence >= 0 and any(draft is one for one in merged):
            trial.coverage["merged batches sent again"] += 1
        sent(draft)

    def counted_credit(credit_bytes):
        if 0 < trial.setup.credit_bytes < credit_bytes:
            trial.coverage["wide credits"] += 1
        follow_credit(credit_bytes)

    window.merge, window.sent, session.follow_credit = counted_merge, counted_sent, counted_credit


@contextmanager
def usual_credit_of(setup):
    """Scale the credit down, so that a few kilobytes make a stream busy."""
    with ExitStack() as stack:
        if size_bytes := setup.credit_bytes:
            for name, value in (
                ("node.write.produce_stream.CREDIT_BYTES", size_bytes),
                ("core.write.credit.STEP_BYTES", size_bytes // 8),
            ):
                stack.enter_context(patch(f"woodpecker.streaming.{name}", value))
        yield


def with_flood(steps, rng):
    """Return the steps with a flood in their first half. Half of the runs get a small credit."""
    setup, *rest = steps
    flood = Flood(**{name: rng.choice(values) for name, values in Flood.choices().items()})
    rest.insert(rng.randrange(len(rest) // 2), flood)
    return [replace(setup, credit_bytes=rng.choice((0, SMALL_CREDIT_BYTES))), *rest]
