"""Members talk only to members that have the same store: those of the original of a copy are left alone.

A copy of a store holds the records of the original's processes, with addresses where they may live. A coordinator
started on it would give out pchannels to them, and so fence every channel of the original. Hence the first word to
each process is a question that only one with our store can answer (``log/rules/proofs.py``); it is asked again once a
stream or call has failed, for another process may be there since.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import TaskStopped, result_of
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.proofs import is_same_store
from woodpecker.log.rules.proofs import Proof
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.codec.records import COORDINATOR
from woodpecker.streaming.core.refusals import NOBODY, ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import Dialer, Endpoint, Stream
from woodpecker.streaming.requests import Prove, Release, Request

PROOF_TIMEOUT_MS, LONGEST_PROOF_MS = 5_000, 30_000
# A proof reads and writes the store, and may wait for an earlier one that does the same.
REQUESTS_PER_PROOF = 4
REMEMBERED_TIMEOUTS = 100
COMMAND_TIMEOUT_MS = 2_000  # a person waits


async def refuse_copy(
    dialer: Dialer,
    store: MetadataStore,
    addresses: Sequence[str],
    timeout_ms: int = COMMAND_TIMEOUT_MS,
) -> bool:
    """For a command that found ``addresses`` in ``store``: the first process that is there is asked for a proof.

    One that can give none is believed: it is old or its disk is full, and the command may be what helps.
    Returns whether there was a proof.
    Raises: InvalidRequest: it has another store. Unavailable.
    """
    for address in addresses:
        try:
            proven = await dialer.endpoint(address).call(Prove(), timeout_ms=timeout_ms)
        except Refused as error:
            if error.refusal.reason == NOBODY:
                continue
            return False
        if await is_same_store(store, Proof(process=proven.process, token=proven.token)):
            return True
        raise InvalidRequest(
            f"the service at {address} has another store, of which this one may be a copy; nothing was done: "
            "name that store, or start `woodpecker up` on this one"
        )
    return False


async def of_other_stores(
    dialer: Dialer, store: MetadataStore, addresses: Iterable[str]
) -> set[str]:
    """Those of ``addresses`` where a process has another store; see ``refuse_copy``. Raises: Unavailable."""

    async def is_other(address: str) -> bool:
        try:
            proven = await dialer.endpoint(address).call(Prove(), timeout_ms=COMMAND_TIMEOUT_MS)
        except Refused:
            return False
        return not await is_same_store(store, Proof(process=proven.process, token=proven.token))

    asked = list(addresses)
    answers = await asyncio.gather(*map(is_other, asked))
    return {address for address, answer in zip(asked, answers, strict=True) if answer}


class ProvenDialer:
    """``Dialer`` whose endpoints answer only if they have the store of this process.

    Args:
        dialer: reaches them; closed with this one.
        store: of the metadata.
        here: the address of this process itself: nobody is asked there.

    Attributes:
        unanswered: for each address, when the first call since its last reply began.
    """

    def __init__(self, dialer: Dialer, store: MetadataStore, runtime: Runtime, here: str) -> None:
        self._dialer = dialer
        self._here = here
        self._store = store
        self._runtime = runtime
        self._proven: set[str] = set()
        self._scope = Scope(runtime)
        self._asking: dict[str, asyncio.Task[Refused | None]] = {}
        self._timed_out: deque[str] = deque(maxlen=REMEMBERED_TIMEOUTS)
        self.unanswered: dict[str, float] = {}

    def endpoint(self, address: str) -> Endpoint:
        """See the port."""
        return _Endpoint(self, self._dialer.endpoint(address))

    async def close(self) -> None:
        """See the port."""
        await self.end()
        await self._dialer.close()

    async def end(self) -> None:
        """Ask nothing more; whoever would need an answer is refused."""
        await self._scope.close()

    async def check(self, endpoint: Endpoint) -> None:
        """Raises: Refused: UNAVAILABLE: it has another store, or does not answer.

        Cancellation: the question goes on; who comes next gets its answer.
        """
        address = endpoint.address
        if address == self._here or address in self._proven:
            return
        if self._scope.is_closed:
            raise _ended(address)
        task = self._asking.get(address)
        if task is None:
            task = self._scope.task(self._ask(endpoint), f"which store has {address}")
            self._asking[address] = task
            task.add_done_callback(lambda _: self._asking.pop(address))
        try:
            refused = await result_of(task)
        except TaskStopped:
            raise _ended(address) from None
        if refused is not None:
            raise refused

    def note_call(self, address: str) -> None:
        """Expect a reply from that address."""
        if address != self._here:
            self.unanswered.setdefault(address, self._runtime.monotonic_ms())

    def forget(self, address: str) -> None:
        """Something failed there: who answers next is asked again."""
        self._proven.discard(address)

    async def _ask(self, endpoint: Endpoint) -> Refused | None:
        address = endpoint.address
        try:
            if await self.has_our_store(endpoint):
                self._proven.add(address)
                return None
        except Refused as error:
            return error
        except WoodpeckerError as error:
            text = f"cannot check whether {address} uses the same store: {error}"
            return Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))
        text = (
            f"the process at {address} has another store, of which this one may be a copy: "
            "it is not used"
        )
        return Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))

    async def has_our_store(self, endpoint: Endpoint) -> bool:
        """Ask whoever is there now; an endpoint of the dialer below. Raises: Refused, Unavailable."""
        timeout_ms = await self._patience_ms(endpoint.address)
        try:
            proven = await endpoint.call(Prove(), timeout_ms=timeout_ms)
        except Refused as error:
            if error.refusal.kind is ErrorCode.UNKNOWN:
                self._timed_out.append(endpoint.address)
            if error.refusal.kind is ErrorCode.INVALID:  # another kind of server is there
                return False
            raise
        proof = Proof(process=proven.process, token=proven.token)
        return await is_same_store(self._store, proof)

    async def _patience_ms(self, address: str) -> int:
        """Return a proof's time limit. After a timeout, it allows for the store's latency.

        A long limit for every proof would delay the search for a dead coordinator's successor.
        """
        if address not in self._timed_out:
            return PROOF_TIMEOUT_MS
        self._timed_out.remove(address)
        began_ms = self._runtime.monotonic_ms()
        await self._store.get(COORDINATOR.path)
        store_ms = REQUESTS_PER_PROOF * (self._runtime.monotonic_ms() - began_ms)
        return min(PROOF_TIMEOUT_MS + int(store_ms), LONGEST_PROOF_MS)


class _Endpoint:
    """``Endpoint`` that is checked before its first word."""

    def __init__(self, dialer: ProvenDialer, endpoint: Endpoint) -> None:
        self.address = endpoint.address
        self._dialer = dialer
        self._endpoint = endpoint

    def produce(self) -> Stream[frames.ProduceUp, frames.ProduceDown]:
        return self._stream(self._endpoint.produce)

    def consume(self) -> Stream[frames.ConsumeUp, frames.ConsumeDown]:
        return self._stream(self._endpoint.consume)

    def work(self) -> Stream[work_frames.WorkUp, work_frames.WorkDown]:
        return self._stream(self._endpoint.work)

    def discover(self) -> Stream[frames.DiscoverUp, frames.DiscoverDown]:
        return self._stream(self._endpoint.discover)

    def status(self) -> Stream[frames.WatchStatus, frames.NodeStatus]:
        return self._stream(self._endpoint.status)

    async def call[Reply](self, request: Request[Reply], *, timeout_ms: int = 10_000) -> Reply:
        self._dialer.note_call(self.address)
        # A member that has lost the store can prove nothing, but must still release its logs. That
        # is asked only of an incarnation whose Status stream, which was proven, is delivering.
        if not isinstance(request, Release):
            await self._dialer.check(self._endpoint)
        reply = await self._watched(self._endpoint.call(request, timeout_ms=timeout_ms))
        self._dialer.unanswered.pop(self.address, None)
        return reply

    def _stream[Out, In](self, make: Callable[[], Stream[Out, In]]) -> Stream[Out, In]:
        check = self._dialer.check
        return _Stream(make(), lambda: check(self._endpoint), self._watched)

    async def _watched[Reply](self, word: Awaitable[Reply]) -> Reply:
        try:
            return await word
        except Refused as error:
            if error.refusal.kind in (ErrorCode.UNKNOWN, ErrorCode.UNAVAILABLE):
                self._dialer.forget(self.address)
            raise


class _Stream[Out, In]:
    """``Stream`` that says and hears nothing before its other end was checked."""

    def __init__(
        self,
        stream: Stream[Out, In],
        check: Callable[[], Awaitable[None]],
        watched: Callable[[Awaitable[Any]], Awaitable[Any]],
    ) -> None:
        self._stream = stream
        self._check = check
        self._watched = watched
        self._is_checked = False

    async def send(self, frame: Out) -> None:
        await self._begin()
        await self._watched(self._stream.send(frame))

    async def receive(self) -> In | None:
        await self._begin()
        received: In | None = await self._watched(self._stream.receive())
        return received

    async def close(self) -> None:
        await self._stream.close()

    def cut(self) -> None:
        self._stream.cut()

    async def _begin(self) -> None:
        if not self._is_checked:
            await self._check()
            self._is_checked = True


def _ended(address: str) -> Refused:
    text = f"{address} was not contacted: this process is stopping"
    return Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))
