"""Forwards the producers of a Produce stream, by the rules of ``core/splits/forwarded_sessions.py``."""

import asyncio
from collections import deque
from collections.abc import Mapping
from dataclasses import field, replace

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming import frames
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.forwarded_sessions import (
    Alias,
    aliases_of,
    attach_refusal,
    with_aliases,
)
from woodpecker.streaming.core.splits.layout import splits_of
from woodpecker.streaming.core.write.producer_names import channel_of
from woodpecker.streaming.frames import Attach, Attached, BatchRefused, ProduceDown, ProduceUp
from woodpecker.streaming.node.forwarding.children import Children, Hello, unreachable
from woodpecker.streaming.node.forwarding.stream import ForwardingStream
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.write.conditional import level_refusal
from woodpecker.streaming.ports import Stream


def first_seqs(leader: PchannelLeader) -> dict[str, int]:
    """Return the seq at which each of a leader's children began."""
    return {split.cession.child: split.seq for split in splits_of(leader.layout, leader.name)}


@dataclass(slots=True, kw_only=True)
class _Session:
    """One of the client's producers.

    Attributes:
        aliases: by the logs that it may write to. Its first batch leaves only one.
        attaching: the client's frame, until all those logs have answered it.
        unanswered: the number of answers that the logs still owe.
        forwarded: the sizes of its batches that a child has not answered, oldest first.
    """

    aliases: dict[str, Alias]
    attaching: Attach | None
    unanswered: int
    attached: dict[str, Attached] = field(default_factory=dict)
    forwarded: deque[int] = field(default_factory=deque)
    refusals: list[Refusal] = field(default_factory=list)


class ForwardingProduce(ForwardingStream[ProduceDown, ProduceUp]):
    """A Produce stream whose producers may write to children.

    A batch is never sent again from here. If its answer is lost, the client's stream is cut, so
    that the client treats the outcome as unknown and the holder recognizes its retry [C211].
    """

    def __init__(
        self,
        leader: PchannelLeader,
        children: Children,
        hello: Hello,
        client: Stream[ProduceDown, ProduceUp],
    ) -> None:
        super().__init__(leader, children, hello, client)
        self._sessions: dict[int, _Session] = {}
        self._answered = asyncio.Event()

    # --- from the client ---

    async def _route(self, frame: ProduceUp) -> ProduceUp | None:
        match frame:
            case Attach():
                return await self._attach(frame)
            case frames.Batch() | frames.ConditionalBatch():
                return await self._batch(frame)
            case frames.KeepAlive() if frame.session in self._sessions:
                return await self._send(dict.fromkeys(self._sessions[frame.session].aliases, frame))
        return None

    async def _attach(self, frame: Attach) -> ProduceUp | None:
        # The answers to earlier batches need the aliases with which those were sent.
        await self._wait_for_answers(frame.session)
        self._sessions.pop(frame.session, None)
        aliases = self._aliases_for(frame)
        refusals = await asyncio.gather(*map(self._connect, aliases))
        for log, refusal in zip(aliases, refusals, strict=True):
            if not self._is_connected(log):
                lost = unreachable(log, "the stream to its leader has ended")
                await self._refuse(frame.session, -1, refusal or lost)
                return None
        session = _Session(aliases=aliases, attaching=frame, unanswered=len(aliases))
        self._sessions[frame.session] = session
        return await self._send(
            {log: replace(frame, producer=a.producer, epoch=a.epoch) for log, a in aliases.items()}
        )

    def _aliases_for(self, frame: Attach) -> dict[str, Alias]:
        leader, unchanged = self._leader, Alias(frame.producer, frame.epoch)
        if _is_new(frame):
            aliases = dict.fromkeys((leader.name, *first_seqs(leader)), unchanged)
        else:
            aliases = aliases_of(frame.producer, frame.epoch, leader.name, first_seqs(leader))
        if vcid := frame.vcid or channel_of(frame.producer):
            log = self._log_of(vcid)
            return {log: aliases.get(log, unchanged)}
        return aliases

    async def _batch(self, batch: frames.Batch | frames.ConditionalBatch) -> ProduceUp | None:
        too_early = None
        if isinstance(batch, frames.ConditionalBatch):
            # Below that level, a child's leader may be too old to guard its keys.
            too_early = await level_refusal(self._leader, batch)
        if batch.session in self._sessions and self._sessions[batch.session].attaching:
            await self._wait_for_answers(batch.session)
        session, log = self._sessions.get(batch.session), self._log_of(batch.vcid)
        if session is None:
            text = f"session {batch.session} was not attached"
            refusal = Refusal(kind=ErrorCode.INVALID, message=text)
        elif too_early is not None:
            refusal = too_early
        elif (alias := session.aliases.get(log)) is None or 0 <= batch.sequence < -alias.shift:
            text = (
                f"since a split, channel {batch.vcid} is in a log that does not know this producer "
                "or has forgotten it; open a new producer, and use it for only one channel"
            )
            refusal = Refusal(kind=ErrorCode.EXPIRED, message=text)
        else:
            session.aliases = {log: alias}
            session.unanswered += 1
            tick = batch.grant_tick if alias.grant_tick is None else alias.grant_tick
            sequence = _shifted(batch.sequence, alias.shift)
            sent = structs.replace(batch, sequence=sequence, grant_tick=tick)
            if log != self._leader.name and not self._has_ended:
                session.forwarded.append(_size_of(batch.messages))
                self._count(session.forwarded[-1])
            return await self._send({log: sent})
        # A session's answers must come in the order of its batches.
        await self._wait_for_answers(batch.session)
        await self._refuse(batch.session, batch.sequence, refusal)
        return None

    def _count(self, by_bytes: int) -> None:
        """Count batches on their way to a child, so that further large frames wait unread."""
        memory = self._leader.context.budget.memory
        memory.add(memory.requests, by_bytes)

    async def _send(self, by_log: Mapping[str, ProduceUp]) -> ProduceUp | None:
        """Send the children their frames, and return the leader's."""
        for log, frame in by_log.items():
            if log != self._leader.name:
                await self._forward(log, frame)
        return by_log.get(self._leader.name)

    async def _refuse(self, number: int, sequence: int, refusal: Refusal) -> None:
        await self._client.send(BatchRefused(session=number, sequence=sequence, refusal=refusal))

    async def _wait_for_answers(self, number: int) -> None:
        """Wait until a session has all its answers. Raises: Refused: the stream has ended."""
        while number in self._sessions and self._sessions[number].unanswered:
            if self._has_ended:
                raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message="the stream has ended"))
            self._answered.clear()
            await self._answered.wait()

    # --- to the client ---

    def _translate(self, log: str, frame: ProduceDown) -> ProduceDown | None:
        if not isinstance(frame, Attached | frames.Ack | BatchRefused):
            # A child's rate would slow the producers of all logs. It can still answer LATER.
            return frame if log == self._leader.name else None
        session = self._sessions[frame.session]
        session.unanswered -= 1
        if session.forwarded:
            self._count(-session.forwarded.popleft())
        self._answered.set()
        if isinstance(frame, Attached):
            session.attached[log] = frame
        elif isinstance(frame, BatchRefused) and session.attaching:
            session.refusals.append(frame.refusal)
        else:
            return _for_client(frame, session.aliases[log])
        return None if session.unanswered else self._answer_attach(session)

    def _answer_attach(self, session: _Session) -> ProduceDown:
        asked, session.attaching = session.attaching, None
        assert asked is not None
        attached, is_new = session.attached, _is_new(asked)
        if refusal := attach_refusal(session.refusals, len(session.aliases), is_new=is_new):
            del self._sessions[asked.session]
            return BatchRefused(session=asked.session, sequence=-1, refusal=refusal)
        if not is_new:
            aliases = session.aliases = {log: session.aliases[log] for log in attached}
            # The logs that the session does not write to can only lag behind.
            ahead = max(0, *(attached[log].next_sequence - aliases[log].shift for log in aliases))
            return Attached(
                session=asked.session,
                producer=asked.producer,
                epoch=asked.epoch,
                next_sequence=ahead,
            )
        if len(attached) == 1:
            return next(iter(attached.values()))
        own = attached.pop(self._leader.name)
        granted = {
            log: Alias(a.producer, a.epoch, a.next_sequence - own.next_sequence, a.grant_tick)
            for log, a in attached.items()
        }
        session.aliases.update(granted)
        return replace(own, producer=with_aliases(own.producer, granted))

    async def _on_lost(self, child: str) -> None:
        if any(child in session.aliases for session in self._sessions.values()):
            self.cut()

    def _end(self) -> None:
        # An orderly end would tell the client that its unanswered batches were not written.
        if not self._has_ended and any(other.unanswered for other in self._sessions.values()):
            self._client.cut()
        super()._end()
        for session in self._sessions.values():
            while session.forwarded:
                self._count(-session.forwarded.pop())
        self._answered.set()


def _size_of(messages: frames.Messages) -> int:
    return sum(map(len, messages.payloads)) + sum(map(len, messages.keys))


def _is_new(frame: Attach) -> bool:
    return not frame.producer or frame.epoch < 0


def _shifted(sequence: int, shift: int) -> int:
    """Translate a sequence number. A negative one means that there is none."""
    return sequence if sequence < 0 else max(0, sequence + shift)


def _for_client(frame: frames.Ack | BatchRefused, alias: Alias) -> ProduceDown:
    sequence = _shifted(frame.sequence, -alias.shift)
    if isinstance(frame, frames.Ack):
        return structs.replace(frame, sequence=sequence)
    refusal = replace(frame.refusal, expected=_shifted(frame.refusal.expected, -alias.shift))
    return replace(frame, sequence=sequence, refusal=refusal)
