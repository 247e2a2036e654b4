"""Runs a user's function on a replica's state, and writes its result if that state still holds."""

import asyncio
import itertools
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from reprlib import repr as brief
from typing import Literal, NamedTuple, cast
from weakref import WeakValueDictionary

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, InvalidRequest, OutcomeUnknown
from woodpecker.log.replicas.replica_base import StateFunctions
from woodpecker.streaming.client.layout import Layout, origin_of
from woodpecker.streaming.client.messages import Message, Payload, as_bytes, as_item, as_items
from woodpecker.streaming.client.replicas.progress import ReplicaProgress
from woodpecker.streaming.client.write.conditions import Reads, UrgentBookmark
from woodpecker.streaming.client.write.partitioned import PartitionedProducer
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.condition_columns import MOST_KEYS
from woodpecker.streaming.core.write.reservations import MOST_MS
from woodpecker.streaming.settings import StreamSettings

Writes = Payload | Message | Iterable[Payload | Message] | None
Decide = Callable[[], Writes | Awaitable[Writes]]
_Reads = Sequence[bytes] | Literal["all"]

# A delay is at most this many times as long as the refused write took, and at most this long.
MOST_DELAY_WRITES, MOST_DELAY_MS = 4, 1_000.0
LEAST_ATTEMPTS = 20  # before a call gives up, since a single failover can use up its time
URGENT_FROM = 3  # this attempt is the first that asks for a reservation
SPARE_MS = 25  # of a reservation, for each attempt so far


class State(NamedTuple):
    """What ``Transactor`` needs of a replica.

    Attributes:
        at_rest: keeps the state between two lists while it is entered.
    """

    functions: StateFunctions
    progress: ReplicaProgress
    at_rest: Callable[[], AbstractAsyncContextManager[None]]
    wait_for: Callable[[Position], Awaitable[None]]
    catch_up: Callable[[], Awaitable[None]]


def messages_in(result: object, settings: StreamSettings) -> list[Message | bytes]:
    """Return what a function wants to write. Raises: InvalidRequest: it returned something else."""
    if result is None:
        return []
    if isinstance(result, Message | bytes | bytearray | memoryview):
        return [as_item(result)]
    if isinstance(result, str | Mapping) or not isinstance(result, Iterable):
        raise InvalidRequest(
            f"the function of transact returned {brief(result)}: return a Message, a list of "
            "them, or None to write nothing"
        )
    return cast("list[Message | bytes]", as_items(result, settings))


def check_producer(method: str, producer: Producer, layout: Layout) -> None:
    """Raise InvalidRequest unless a replica with this layout reads all that the producer writes."""
    if not isinstance(producer, Producer):
        raise InvalidRequest(f"{method} needs an open producer, not {brief(producer)}")
    own, other = layout.first, producer._info  # noqa: SLF001  a class of this package
    if layout.is_whole:
        fits = (other.topic or other.name) == own.name
    else:
        fits = other.vcid == own.vcid and not isinstance(producer, PartitionedProducer)
    if not fits:
        raise InvalidRequest(
            f"{producer!r} may write where the replica of {own.name!r} does not read: open the "
            "producer and the replica on the same channel, or on the same partition"
        )


def delay_ms(conflicts: int, write_ms: float, chance: float) -> float:
    """Return the pause after so many conflicts in a row. ``chance`` lies between 0 and 1.

    Every other attempt follows at once. It starts when the winner starts its next one, whereas one
    at a random time nearly always meets a write in flight. A slower caller needs a reservation.
    """
    if conflicts % 2:
        return 0.0
    return chance * min(max(write_ms, 1.0) * min(conflicts, MOST_DELAY_WRITES), MOST_DELAY_MS)


def reserve_ms(attempt: int, decide_ms: float, waiting_ms: float) -> int:
    """Return for how long an attempt asks to reserve its keys if it loses, or 0 [C1264].

    It asks only if the next one follows at once, and its function could finish in time.

    Args:
        waiting_ms: what the last attempt took beside its function and its pause.
    """
    if attempt % 2 == 0 or decide_ms >= MOST_MS:
        return 0
    return min(round(2 * (decide_ms + waiting_ms)) + SPARE_MS * attempt, MOST_MS)


class _Call:
    """Knows whether a call that ends now may have written."""

    def __init__(self, producer: Producer, reads: _Reads, function: Decide) -> None:
        self.producer, self.reads, self.function = producer, reads, function
        self.is_writing = False
        self.is_fresh = False  # the state has all that was acknowledged before the call
        self.written: list[Position] = []


class Transactor:
    """Runs the calls of ``transact`` of one replica."""

    def __init__(self, runtime: Runtime, state: State) -> None:
        self._runtime = runtime
        self._layout = state.progress.layout
        self._state = state
        # A lock lives only as long as a call holds it or waits for it.
        self._turns: WeakValueDictionary[bytes | None, asyncio.Lock] = WeakValueDictionary()

    async def run(
        self, producer: Producer, keys: Reads, function: Decide, timeout_s: float | None
    ) -> list[Position]:
        """See ``ChannelReplica.transact``."""
        if not callable(function):
            raise InvalidRequest(f"transact needs a function, not {brief(function)}")
        # A function that writes nothing would otherwise answer from a state that lacks its keys.
        check_producer("transact", producer, self._layout)
        call, limit = _Call(producer, _reads_of(keys), function), asyncio.timeout(timeout_s)
        try:
            async with limit, self._turn(call.reads):
                await self._repeat(call)
                if call.written:
                    await self._state.wait_for(call.written[-1])
        except Exception as error:
            # [C1263] Any other error would invite the caller to repeat the write.
            if call.written:
                raise OutcomeUnknown(
                    f"transact has written at position {call.written[0].to_string()}, but the "
                    f"replica has not applied that ({error!r}). Do not write it again"
                ) from error
            if call.is_writing and limit.expired():
                raise OutcomeUnknown(
                    f"transact got no answer to its write within timeout_s={timeout_s:g}, so it "
                    "may have been written. Look for it in the state before you write it again"
                ) from None
            if limit.expired():
                raise TimeoutError(
                    f"transact has written nothing within timeout_s={timeout_s:g}: call it again"
                ) from None
            raise
        return call.written

    @asynccontextmanager
    async def _turn(self, reads: _Reads) -> AsyncIterator[None]:
        """[C1262] Wait for the earlier callers with one of these keys, who would only conflict."""
        # All take their locks in the same order, so no two wait for each other.
        keys: Iterable[bytes | None] = [None] if isinstance(reads, str) else reads
        async with AsyncExitStack() as held:
            for key in keys:
                await held.enter_async_context(self._turns.setdefault(key, asyncio.Lock()))
            yield

    async def _repeat(self, call: _Call) -> None:
        clock = self._runtime.monotonic_ms
        first_ms, waiting_ms = clock(), 0.0
        give_up_ms = first_ms + self._layout.timeout_s * 1000
        for conflicts in itertools.count(1):
            asked_ms = clock()
            bookmark, messages = await self._decide(call)
            if not messages:
                return
            began_ms, call.is_writing = clock(), True
            if conflicts >= URGENT_FROM:
                bookmark = urgent = UrgentBookmark(bookmark)
                urgent.waited_ms = 1 + int(began_ms - first_ms)
                urgent.reserve_ms = reserve_ms(conflicts, began_ms - asked_ms, waiting_ms)
            try:
                call.written = await call.producer.send_many(
                    messages, unchanged_since=bookmark, reads=call.reads
                )
            except Conflict as conflict:
                call.is_writing, write_ms, position = False, clock() - began_ms, conflict.position
                if conflicts >= LEAST_ATTEMPTS and clock() >= give_up_ms:
                    raise Conflict(
                        f"transact has written nothing, because {conflicts} attempts in a row "
                        f"conflicted. Its function took {began_ms - asked_ms:,.0f} ms, and keys are "
                        f"reserved for at most {MOST_MS:,} ms. The last attempt: {conflict}",
                        position=position,
                    ) from None
            else:
                return
            await (self._catch_up(call) if position is None else self._state.wait_for(position))
            waiting_ms = clock() - began_ms
            if pause_ms := delay_ms(conflicts, write_ms, self._runtime.random()):
                await self._runtime.sleep_ms(pause_ms)

    async def _decide(self, call: _Call) -> tuple[str, list[Message | bytes]]:
        """Return a bookmark and what the function wants to write there, or raise its error."""
        state, progress = self._state, self._state.progress
        settings = call.producer._env.settings  # noqa: SLF001  a class of this package
        run = partial(_run, settings)
        while True:
            messages: list[Message | bytes] = []
            error: Exception | None = None
            # [C1260] The bookmark is that of the very state which the function sees.
            async with state.at_rest():
                version = progress.reader, progress.count
                try:
                    result = await state.functions.use_file(run, call.function)
                    messages = messages_in(result, settings)
                except Exception as raised:  # noqa: BLE001  raised below, once it is proven
                    error = raised
                if messages:
                    return progress.bookmark_in(self._home(call, messages[0])), messages
            # [C1261] No leader will check the reads of a function that writes nothing.
            if not call.is_fresh:
                await self._catch_up(call)
                if (progress.reader, progress.count) != version:
                    continue
            if error is not None:
                raise error
            return "", []

    def _home(self, call: _Call, first: Message | bytes) -> int | None:
        """Return where a call writes, since a bookmark of many partitions costs more than a write."""
        producer = call.producer
        if not isinstance(producer, PartitionedProducer):
            return origin_of(producer._info).number - self._layout.first_number  # noqa: SLF001  as above
        if call.reads == "all" and (count := len(self._state.progress.positions)) > 1:
            raise InvalidRequest(
                f'"all" would protect only one of the {count} partitions that the function can '
                "read. Nothing was written: list its keys, or pass the producer of the partition "
                "that has them all, from channel.partition(number).producer()"
            )
        key = None if isinstance(first, bytes) else first.key
        return partition_of(key, len(producer._parts)) if key else None  # noqa: SLF001  as above

    async def _catch_up(self, call: _Call) -> None:
        await self._state.catch_up()
        call.is_fresh = True


def _run(settings: StreamSettings, function: Decide) -> object:
    result = function()
    # A generator reads the state only when it is iterated.
    return as_items(result, settings) if isinstance(result, Iterator) else result


def _reads_of(keys: Reads) -> _Reads:
    if isinstance(keys, str) and keys == "all":
        return "all"
    if isinstance(keys, str | bytes | bytearray) or not isinstance(keys, Iterable):
        raise InvalidRequest(
            f'keys={brief(keys)}: give a list of the keys that the function reads, or "all"'
        )
    given = [as_bytes(key, "a key") for key in itertools.islice(keys, MOST_KEYS + 1)]
    if len(given) > MOST_KEYS:
        raise InvalidRequest(f'transact takes at most {MOST_KEYS} keys: use "all" instead')
    return sorted(set(given))
