"""Has a shared subscription deliver the originals of its dead letters again.

An ordinary subscription on the dead-letter channel remembers which letters have been sent back. It
moves only past letters whose job is durably reopened, so an interrupted run loses none.
"""

import logging
from collections import defaultdict
from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import together
from woodpecker.base.text import counted
from woodpecker.errors import NotFound, OutOfRange
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.subscriptions.admin import Lag, SubscriptionAdmin
from woodpecker.streaming.core.queues import dead_letters
from woodpecker.streaming.core.queues.redrive_cursors import cursor_for
from woodpecker.streaming.core.values import Position, Start, StartForm, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import CursorState
from woodpecker.streaming.requests.queues import MOST_REDRIVEN, RedriveJobs

STEP_BYTES = 1 << 20  # progress is stored after this much
_NUMBER_MAX_CHARS = 18

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class Redrive:
    """The result of ``Channel.redrive``.

    Attributes:
        messages: The number of dead letters that were sent back.
        skipped: The number of dead letters that could not be sent back, because the channel no
            longer has their original messages, or because a first redrive did not find them.
    """

    messages: int
    skipped: int


def _letters_of(channel: str, subscription: str) -> Where:
    return Where(
        properties=(
            (dead_letters.CHANNEL, channel.encode()),
            (dead_letters.SUBSCRIPTION, subscription.encode()),
        )
    )


async def count_letters(
    part: SubscriptionAdmin, channel: str, subscription: str, count_for_s: float
) -> Lag:
    """Count what a redrive would find in one partition of the dead-letter channel."""
    try:
        return await part.lag(cursor_for(channel, subscription), count_for_s)
    except NotFound, OutOfRange:
        # No redrive has run yet, or the next one would start again at the earliest letter.
        start, where = Start(form=StartForm.EARLIEST), _letters_of(channel, subscription)
        return await part.count(start, await part.end(), where, count_for_s)


class Redriving:
    """One run that sends a subscription's dead letters back to the partitions ``sources``."""

    def __init__(self, env: Environment, sources: Sequence[ChannelInfo], subscription: str) -> None:
        self._env = env
        self._sources = sources
        self._subscription = subscription
        self._messages = self._skipped = 0

    async def run(self, holders: Sequence[SubscriptionAdmin], dead: int) -> Redrive:
        """Send back what these partitions of the dead-letter channel hold now.

        Args:
            dead: how many jobs the queue had given up before this call.

        Raises:
            Fenced: another run has begun. Also the errors of ``ask_owner`` and ``SubscriptionAdmin``.
            NotFound: none of those jobs has a letter here, and no earlier run has sent any back.
        """
        channel = self._sources[0].name
        cursor = cursor_for(channel, self._subscription)
        where = _letters_of(channel, self._subscription)
        # All ends are fixed first, so that messages which fail again are left for the next run.
        ends = await together(SubscriptionAdmin.end, holders)
        is_first = True
        for part, end in zip(holders, ends, strict=True):
            state = await part.take_over(cursor, where)
            is_first &= state.is_new
            try:
                await self._send_back(part, state, end)
            except OutOfRange:
                # Retention or a trim has removed letters before they were sent back.
                await part.reset(cursor, Start(form=StartForm.EARLIEST))
                await self._send_back(part, await part.take_over(cursor, where), end)
        if self._skipped:
            _log.warning(
                "channel %r no longer has the originals of %s of subscription %r, which cannot go "
                "back without them: process those from the dead-letter channel",
                channel, counted(self._skipped, "dead letter"), self._subscription,
            )  # fmt: skip
        # After the first run, missing letters may be those that were sent back.
        if is_first and self._messages + self._skipped < dead:
            await self._report_missing(holders, dead)
        return Redrive(messages=self._messages, skipped=self._skipped)

    async def _report_missing(self, holders: Sequence[SubscriptionAdmin], dead: int) -> None:
        """Count the letters that the first run lacks as skipped. Raises: NotFound: it found none."""
        channel, found = self._sources[0].name, self._messages + self._skipped
        text = (
            f"queue {self._subscription!r} of {channel!r} has given up {counted(dead, 'job')}, but "
            f"the dead-letter channel has {counted(found, 'letter')} of it. If {channel!r} was "
            "restored under another name, older letters name the original channel and cannot go "
            "back to this one: process them from the dead-letter channel, or reset the queue. "
            "Letters may also have expired, been dropped, or gone to another channel (--dead-letters)"
        )
        if not found:
            # With stored progress, a repeat would look like a success.
            cursor = cursor_for(channel, self._subscription)
            await together(lambda part: part.delete(cursor), holders)
            raise NotFound(text)
        _log.warning("%s", text)
        self._skipped += dead - found

    async def _send_back(self, part: SubscriptionAdmin, state: CursorState, end: Position) -> None:
        if state.done >= end:
            return
        letters: list[Message] = []
        size_bytes = 0
        async with part.unread(state, end) as batches:
            async for batch in batches:
                letters += batch
                size_bytes += sum(letter.size_bytes for letter in batch)
                if size_bytes >= STEP_BYTES:
                    await self._send(letters)
                    await part.commit(state, letters[-1].position.after())
                    letters, size_bytes = [], 0
        await self._send(letters)
        await part.commit(state, end)

    async def _send(self, letters: Sequence[Message]) -> None:
        ids = defaultdict[int, dict[int, str]](dict)  # by partition and offset
        for letter in letters:
            partition = _number_in(letter, dead_letters.PARTITION)
            offset = _number_in(letter, dead_letters.OFFSET)
            # The channel may have been created again with fewer partitions.
            if partition is None or offset is None or partition >= len(self._sources):
                self._skipped += 1
                continue
            identity = letter.properties.get(dead_letters.ID, b"").decode(errors="replace")
            identity = identity or dead_letters.content_id(letter.key or b"", letter.payload)
            if ids[partition].get(offset, identity) != identity:
                # A restored or recreated channel has used this offset for another message.
                await self._reopen(partition, ids.pop(partition))
            ids[partition][offset] = identity
        await together(lambda partition: self._reopen(partition, ids[partition]), list(ids))

    async def _reopen(self, partition: int, ids: dict[int, str]) -> None:
        info, offsets, at = self._sources[partition], sorted(ids), 0
        what = f"redrive subscription {self._subscription!r} of {info.name!r}"
        while asked := offsets[at : at + MOST_REDRIVEN]:
            request = RedriveJobs(
                pchannel=info.pchannel,
                vcid=info.vcid,
                name=self._subscription,
                offsets=asked,
                ids=[ids[offset] for offset in asked],
            )
            reply = await ask_owner(self._env, info.pchannel, request, what, changes=True)
            self._messages += reply.handled - reply.missing
            self._skipped += reply.missing
            at += reply.handled


def _number_in(letter: Message, name: bytes) -> int | None:
    value = letter.properties.get(name, b"")
    return int(value) if value.isdigit() and len(value) <= _NUMBER_MAX_CHARS else None
