"""Has a shared subscription deliver the jobs of its dead letters again.

An ordinary subscription on the dead-letter channel remembers which letters have been sent back. It
moves only past letters whose job is durably reopened, so an interrupted run loses none.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import together
from woodpecker.base.text import counted
from woodpecker.errors import NotFound, OutOfRange
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.subscriptions.admin import Lag, SubscriptionAdmin
from woodpecker.streaming.core.queues import dead_letters
from woodpecker.streaming.core.queues.copies import COPY_MAX_BYTES, encoded
from woodpecker.streaming.core.queues.records import Content
from woodpecker.streaming.core.queues.redrive_cursors import cursor_for
from woodpecker.streaming.core.values import Position, Start, StartForm, Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import CursorState, QueueReport
from woodpecker.streaming.requests.queues import MOST_REDRIVEN, JobsRedriven, RedriveJobs

STEP_BYTES = 1 << 20  # progress is stored after this much
_NUMBER_MAX_CHARS = 18

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class Redrive:
    """The result of ``Channel.redrive``.

    Attributes:
        messages: The number of dead letters that were sent back.
        skipped: The number of dead letters that are missing or could not be sent back, also in
            earlier calls. They count until a call has ``accept_missing``.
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


@dataclass(frozen=True, slots=True)
class _Job:
    """One letter, in the terms of ``RedriveJobs``."""

    identity: str
    letter: int
    tick: int
    content: bytes


class Redriving:
    """One run that sends a subscription's dead letters back to the partitions ``sources``.

    Args:
        reports: by partition, the queue before the ends of the dead-letter channel are fixed.
    """

    def __init__(
        self, env: Environment, sources: Sequence[ChannelInfo], subscription: str,
        reports: Mapping[int, QueueReport],
    ) -> None:  # fmt: skip
        self._env = env
        self._sources = sources
        self._subscription = subscription
        self._cursor = cursor_for(sources[0].name, subscription)
        self._dead = {number: report.dead for number, report in reports.items()}
        self._sent_back = {n: r.sent_back for n, r in reports.items() if r.sent_back is not None}
        self._messages = 0
        self._skipped = Counter[int | None]()  # by partition

    async def run(self, holders: Sequence[SubscriptionAdmin], *, accept_missing: bool) -> Redrive:
        """Send back what these partitions of the dead-letter channel hold now.

        Raises:
            Fenced: another run has begun. Also the errors of ``ask_owner`` and ``SubscriptionAdmin``.
            NotFound: the queue has given up jobs, and no letter of them has ever been found.
        """
        where = _letters_of(self._sources[0].name, self._subscription)
        # Runs below feature level 12 have not counted, so missing letters may be those they sent.
        is_uncounted = not self._sent_back and any(await together(self._has_progress, holders))
        if holders and not is_uncounted:
            await self._count_from({n: 0 for n in self._dead if n not in self._sent_back})
        # All ends are fixed first, so that messages which fail again are left for the next run.
        ends = await together(SubscriptionAdmin.end, holders)
        is_first = True
        for part, end in zip(holders, ends, strict=True):
            state = await part.take_over(self._cursor, where)
            is_first &= state.is_new
            try:
                await self._send_back(part, state, end)
            except OutOfRange:
                # Retention or a trim has removed letters before they were sent back.
                await part.reset(self._cursor, Start(form=StartForm.EARLIEST))
                await self._send_back(part, await part.take_over(self._cursor, where), end)
        if is_uncounted:
            counts = {n: max(0, dead - self._skipped[n]) for n, dead in self._dead.items()}
            await self._count_from(counts)
        missing = sum(max(0, dead - self._sent_back.get(n, 0)) for n, dead in self._dead.items())
        skipped = max(missing, self._skipped.total())
        if accept_missing:
            await self._count_from(self._dead)
        elif missing and not (
            self._messages or self._skipped.total() or any(self._sent_back.values())
        ):
            if is_first:
                # The subscription would hold back the retention of a channel that may be the wrong one.
                await together(lambda part: part.delete(self._cursor), holders)
            raise NotFound(self._describe(skipped))
        elif skipped:
            _log.warning("%s", self._describe(skipped))
        return Redrive(messages=self._messages, skipped=skipped)

    def _describe(self, skipped: int) -> str:
        channel = self._sources[0].name
        return (
            f"queue {self._subscription!r} of {channel!r} has given up "
            f"{counted(sum(self._dead.values()), 'job')}, and {counted(skipped, 'dead letter')} "
            "could not go back. Letters may have expired, been dropped, or gone to another channel "
            f"(--dead-letters). If {channel!r} was created again or restored under another name, "
            "older letters belong to the original channel. Without its original, a job may take "
            f"{COPY_MAX_BYTES >> 20} MiB. Process such letters from the dead-letter channel, and "
            "then redrive with --accept-missing. If the channel was restored from a backup that "
            f"is older than a redrive, reset the subscription {self._cursor!r} of the dead-letter "
            "channel to earliest instead, and the next redrive sends all its letters again"
        )

    async def _has_progress(self, part: SubscriptionAdmin) -> bool:
        try:
            await part.progress(self._cursor)
        except NotFound:
            return False
        return True

    async def _count_from(self, counts: Mapping[int, int]) -> None:
        """Have these partitions count at least so many letters as sent back."""
        await together(lambda number: self._ask(number, sent_back=counts[number]), list(counts))

    async def _send_back(self, part: SubscriptionAdmin, state: CursorState, end: Position) -> None:
        if state.done >= end:
            return
        letters: list[Message] = []
        size_bytes = 0
        async with part.unread(state, end) as batches:
            async for batch in batches:
                for letter in batch:
                    letters.append(letter)
                    size_bytes += letter.size_bytes
                    if size_bytes >= STEP_BYTES or len(letters) >= MOST_REDRIVEN:
                        await self._step(part, state, letters, letter.position.after())
                        letters, size_bytes = [], 0
        await self._step(part, state, letters, end)

    async def _step(
        self, part: SubscriptionAdmin, state: CursorState, letters: Sequence[Message], end: Position
    ) -> None:
        """Send letters back, and store that. In between, the queue remembers them [C1604]."""
        jobs = defaultdict[int, dict[int, _Job]](dict)  # by partition and offset
        digests = defaultdict[int, list[int]](list)
        for letter in letters:
            partition = _number_in(letter, dead_letters.PARTITION)
            offset = _number_in(letter, dead_letters.OFFSET)
            # The channel may have been created again with fewer partitions.
            if partition is None or offset is None or partition >= len(self._sources):
                self._skipped[None] += 1
                continue
            job = _job_of(letter)
            if jobs[partition].get(offset, job).identity != job.identity:
                # A restored or recreated channel has used this offset for another message.
                await self._reopen(partition, jobs.pop(partition))
            # Of two letters of one job, the earlier may have come back in an interrupted run.
            jobs[partition][offset] = job
            digests[partition].append(job.letter)
        await together(lambda partition: self._reopen(partition, jobs[partition]), list(jobs))
        await part.commit(state, end)
        await together(lambda number: self._ask(number, stored=digests[number]), list(digests))

    async def _reopen(self, partition: int, jobs: Mapping[int, _Job]) -> None:
        offsets = sorted(jobs)
        while offsets:
            asked = [jobs[offset] for offset in offsets]
            reply = await self._ask(
                partition,
                offsets=offsets,
                ids=[job.identity for job in asked],
                letters=[job.letter for job in asked],
                ticks=[job.tick for job in asked],
                contents=[job.content for job in asked],
            )
            self._messages += reply.handled - reply.missing
            self._skipped[partition] += reply.missing
            offsets = offsets[reply.handled :]

    async def _ask(self, partition: int, **fields: Any) -> JobsRedriven:  # noqa: ANN401  of the request
        info, name = self._sources[partition], self._subscription
        request = RedriveJobs(pchannel=info.pchannel, vcid=info.vcid, name=name, **fields)
        what = f"redrive subscription {name!r} of {info.name!r}"
        reply: JobsRedriven = await ask_owner(self._env, info.pchannel, request, what, changes=True)
        self._sent_back[partition] = max(0, reply.sent_back)
        return reply


def _job_of(letter: Message) -> _Job:
    properties, key = letter.properties, letter.key or b""
    if dead_letters.ENCODING in properties:
        content = letter.payload
    else:
        pairs = dead_letters.original(letter.pairs)
        whole = Content(payload=letter.payload, key=key, type=letter.type or "", properties=pairs)
        content = encoded(whole)
    identity = properties.get(dead_letters.ID, b"").decode(errors="replace")
    identity, at = identity or dead_letters.content_id(key, letter.payload), letter.position
    name = f"{identity} {letter.tick} {at.seq} {at.index}"
    return _Job(
        identity,
        int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), signed=True),
        letter.tick,
        content if len(content) <= COPY_MAX_BYTES else b"",
    )


def _number_in(letter: Message, name: bytes) -> int | None:
    value = letter.properties.get(name, b"")
    return int(value) if value.isdigit() and len(value) <= _NUMBER_MAX_CHARS else None
