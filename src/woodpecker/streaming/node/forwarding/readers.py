"""Forwards the consumers of a Consume stream, and the workers of a Work stream."""

from abc import abstractmethod
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.frames import ConsumeDown, ConsumeUp
from woodpecker.streaming.node.forwarding.children import Children, Hello, unreachable
from woodpecker.streaming.node.forwarding.stream import ForwardingStream
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.work_frames import WorkDown, WorkUp


@dataclass(slots=True)
class _Reader:
    """A consumer or a worker, and the log that serves it."""

    log: str
    has_started: bool = False


class _ForwardingReaders[Down, Up](ForwardingStream[Down, Up]):
    """Routes frames by the number of their reader.

    If a child is lost, only its readers are refused and have to start again. Cutting the stream
    would also redeliver the messages that the workers of other partitions hold.
    """

    def __init__(
        self, leader: PchannelLeader, children: Children, hello: Hello, client: Stream[Down, Up]
    ) -> None:
        super().__init__(leader, children, hello, client)
        self._readers: dict[int, _Reader] = {}

    @abstractmethod
    def _refused(self, number: int, refusal: Refusal) -> Down:
        """Return the frame that ends one reader."""

    async def _add(self, number: int, vcid: int, frame: Up) -> Up | None:
        log = self._log_of(vcid)
        refusal = await self._connect(log)
        if refusal is None and self._readers.setdefault(number, _Reader(log)).log != log:
            text = f"the number {number} is already used on this stream: use another one"
            refusal = Refusal(kind=ErrorCode.INVALID, message=text)
        if refusal is None:
            return await self._pass_on(number, frame)
        await self._client.send(self._refused(number, refusal))
        return None

    async def _pass_on(self, number: int, frame: Up) -> Up | None:
        reader = self._readers.get(number)
        if reader is None or reader.log == self._leader.name:
            return frame
        await self._forward(reader.log, frame)
        return None

    async def _on_lost(self, child: str) -> None:
        lost = [number for number, reader in self._readers.items() if reader.log == child]
        for number in lost:
            del self._readers[number]
        refusal = unreachable(child, "the stream to its leader has ended")
        for number in lost:
            await self._client.send(self._refused(number, refusal))


class ForwardingConsume(_ForwardingReaders[ConsumeDown, ConsumeUp]):
    """A Consume stream whose consumers may be served by children."""

    def _refused(self, number: int, refusal: Refusal) -> ConsumeDown:
        return frames.ConsumerRefused(consumer=number, refusal=refusal)

    async def _route(self, frame: ConsumeUp) -> ConsumeUp | None:
        match frame:
            case frames.Subscribe():
                return await self._add(frame.consumer, frame.vcid, frame)
            case frames.Credit() | frames.Unsubscribe():
                return await self._pass_on(frame.consumer, frame)
            case frames.AskProgress():
                for child in list(self._streams):
                    await self._forward(child, frame)
        return frame

    def _translate(self, log: str, frame: ConsumeDown) -> ConsumeDown | None:
        match frame:
            case frames.Started() if frame.consumer in self._readers:
                self._readers[frame.consumer].has_started = True
            case frames.ConsumerEnded() | frames.ConsumerRefused():
                self._readers.pop(frame.consumer, None)
            case frames.Progress() if not frame.consumers:
                # The client would apply it to all consumers, and those of other logs would resume
                # at a position that is not theirs.
                own = [
                    n
                    for n, reader in self._readers.items()
                    if reader.log == log and reader.has_started
                ]
                return replace(frame, consumers=tuple(own)) if own else None
        return frame


class ForwardingWork(_ForwardingReaders[WorkDown, WorkUp]):
    """A Work stream whose workers may be served by children."""

    def _refused(self, number: int, refusal: Refusal) -> WorkDown:
        return work_frames.WorkerEnded(worker=number, refusal=refusal)

    async def _route(self, frame: WorkUp) -> WorkUp | None:
        if isinstance(frame, work_frames.WorkHello | frames.Close):
            return frame
        if isinstance(frame, work_frames.Join):
            return await self._add(frame.worker, frame.vcid, frame)
        return await self._pass_on(frame.worker, frame)

    def _translate(self, log: str, frame: WorkDown) -> WorkDown | None:
        if isinstance(frame, work_frames.WorkerEnded):
            self._readers.pop(frame.worker, None)
        return frame
