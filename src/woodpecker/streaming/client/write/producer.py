"""The producer through which users send messages to one channel."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from reprlib import repr as brief
from types import EllipsisType, TracebackType
from typing import Any, Self

from woodpecker.base.invalid_option import InvalidOption
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.senders import closing_after
from woodpecker.errors import (
    Aborted,
    Closed,
    InvalidRequest,
    Overloaded,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.streaming.client.environment import HOW_TO_OPEN, Environment
from woodpecker.streaming.client.layout import origin_of
from woodpecker.streaming.client.messages import (
    MESSAGE_OVERHEAD_BYTES,
    Item,
    Message,
    Payload,
    PropertyInput,
    Text,
    as_bytes,
    as_items,
    as_message,
    checked_size,
    item_of,
    oversized_batch,
    size_of,
)
from woodpecker.streaming.client.write.byte_semaphore import Readiness
from woodpecker.streaming.client.write.conditions import Condition, Reads, Since, condition_of
from woodpecker.streaming.client.write.delays import with_delay
from woodpecker.streaming.client.write.failed_keys import FailedKeys
from woodpecker.streaming.client.write.in_flight import NO_TXN
from woodpecker.streaming.client.write.large import send_large
from woodpecker.streaming.client.write.produce_stream import ProduceLane
from woodpecker.streaming.client.write.session import ProducerSession, Result
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.producer_names import PRODUCER_MAX_CHARS, name_of
from woodpecker.streaming.requests import Channel as ChannelInfo

LEAST_KEEP_ALIVE_S, MOST_KEEP_ALIVE_S = 1.0, 60.0
TURN_MS = 5.0  # how long loops of ``ready`` and ``submit`` keep other tasks waiting


class Producer:
    """Sends messages to one channel, as returned by ``Channel.producer``.

    Use it in ``async with``. The producer retries after failures and changes of leader, and never
    writes a message twice. If it cannot find out in time whether a message was written, the call
    raises ``OutcomeUnknown``. That message is stored at most once, and never after a later message
    of this producer in its partition.

    The producer stays usable after such a timeout, with three exceptions: it has a name, messages
    from ``submit`` were pending, or the message was above 4 MiB or part of a transaction. It then
    ends, and you need a new one.

    Any number of tasks of one event loop may share a producer. Within a partition, messages keep
    the order of the calls, and those of a transaction take their place at its commit. It is not
    thread-safe.

    Attributes:
        name: The name that was given to ``Channel.producer``, or None.
    """

    def __init__(
        self, env: Environment, lane: ProduceLane, info: ChannelInfo, name: str | None,
        queue_max_bytes: int | None = None,
    ) -> None:  # fmt: skip
        if queue_max_bytes is not None and (
            type(queue_max_bytes) is not int or queue_max_bytes < 1
        ):
            raise InvalidRequest(
                f"queue_max_bytes is a positive int, not {brief(queue_max_bytes)}; None lets the "
                "queue follow what the server allows"
            )
        if name is not None and not (isinstance(name, str) and name):
            raise InvalidRequest(
                f"a producer's name is a non-empty str, not {name!r}; None is for one without a name"
            )
        if name is not None:
            as_bytes(name, "a producer's name")
        self.name = self._session_name = name
        self._env = env
        self._lane = lane
        self._info = info
        self._queue_max_bytes = queue_max_bytes
        self._session: ProducerSession | None = None
        self._is_closed = False
        self._submissions = env.senders.new_submissions()  # shared by all its partitions
        self._readiness, self._failed_keys = Readiness(), FailedKeys(self._submissions)  # likewise
        self._turn_ends_ms = 0.0
        self._now_ms = env.runtime.monotonic_ms
        self._settings = settings = env.settings
        # A message up to this size is not sent in pieces, and fits into a batch.
        self._small_bytes = min(settings.chunk_from_bytes, settings.batch_max_bytes)
        self._parts: list[Producer] = [self]
        # If there is anything to choose or to check, this returns the producer for a message.
        self._route: Callable[[Item], Producer] | None = None

    def __repr__(self) -> str:
        name = "" if self.name is None else f" {self.name!r}"
        state = ", closed" if self._is_closed else "" if self._session else ", not open"
        return f"<Producer{name} of channel {self._info.name!r}{state}>"

    @property
    def session(self) -> ProducerSession:
        """Internal: the state that transactions use. Raises ``Closed`` unless it is open."""
        if self._is_closed:
            raise Closed("this producer is closed: open a new one")
        if self._session is None:
            raise Closed(f"this producer is not open: {HOW_TO_OPEN}")
        return self._session

    # --- opening and closing ---

    async def open(self) -> Self:
        """Register the producer with the channel's leader.

        ``async with`` calls this method. A second call has no effect. If the call is cancelled, an
        earlier producer with the same name may already be fenced.

        Raises:
            NotFound: The channel was deleted.
            InvalidRequest: The service refused the producer.
            Unavailable: No leader answered in time.
        """
        if self._session is not None:
            self.session.check()
            return self
        if (length := len(name_of(self._session_name or ""))) > PRODUCER_MAX_CHARS:
            text = f"a producer's name of {length} characters; the limit is {PRODUCER_MAX_CHARS}"
            raise InvalidRequest(f"channel {self._info.name!r}: {text}")
        session = self._lane.open(self._info.name, self._info.vcid, self._session_name)
        self._session, session.origin = session, origin_of(self._info)
        session.submissions, session.room.readiness = self._submissions, self._readiness
        session.failed_keys = self._failed_keys
        if self._queue_max_bytes is not None:
            session.limit_queue(self._queue_max_bytes)
        self._env.senders.add(session)
        try:
            async with asyncio.timeout(self._env.timeout_ms / 1000):
                await session.opened
        except TimeoutError:
            await self._leave()
            seconds = self._env.timeout_ms / 1000
            text = f"no leader served channel {self._info.name!r} within {seconds:g} s"
            raise Unavailable(f"{text}: {self._lane.reason(self._info.vcid)}") from None
        except BaseException:
            await self._leave()
            raise
        return self

    async def close(self) -> None:
        """Wait for all queued messages, and close the producer. A second call has no effect.

        It raises the errors of ``flush``, and closes the producer anyway. If the call is cancelled,
        the messages that are not yet acknowledged may or may not be written.
        """
        if self._session is None or self._is_closed:
            return
        try:
            await self.flush()
        finally:
            self._submissions.dismiss()
            await self._leave()

    async def _leave(self) -> None:
        self._is_closed = self._readiness.is_doubtful = True
        if self._session is not None:
            self._env.senders.discard(self._session)
            await self._lane.leave(self._session)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None or isinstance(error, Exception | SystemExit | GeneratorExit):
            with closing_after(error):
                await self.close()
        else:  # cancelled: whoever did it does not want to wait
            self._submissions.dismiss()
            await self._leave()

    # --- sending ---

    async def send(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        ephemeral: bool = False,
        unchanged_since: Since | EllipsisType = ...,
        reads: Reads = (),
        deliver_after_s: float | None = None,
    ) -> Position | Any:  # noqa: ANN401 -- None if ephemeral; other callers need no check for it
        """Send one message, and return its position once it is durable.

        If the producer's queue of pending messages is full, the call waits for room. If the call is
        cancelled, the message may still be written, and the producer stays usable.

        Args:
            payload: Up to 64 MiB of bytes, or a ``Message``. A payload above 4 MiB is sent in
                pieces.
            key, properties, type: The same as in ``Message``. They cannot be combined with a
                ``Message`` as the payload.
            ephemeral: Deliver the message only to consumers that are connected now, and do not
                store it. The call then returns None.
            unchanged_since: Write the message only if its key has not been written beyond this
                bookmark, or after the message at this position. The message must be stored, and
                have at most 4 MiB. You need the permission to read too.
            reads: Further keys of the same partition that must be unchanged, or ``"all"``.
            deliver_after_s: Shared subscriptions deliver the message no earlier than this long
                after it was stored, up to 366 days. Other readers get it at once. It needs feature
                level 12.
        Raises:
            Conflict: A key has changed, or that cannot be ruled out. Nothing was written.
            InvalidRequest: The message or its condition is invalid.
            NotFound: The channel was deleted.
            NotWritten, Overloaded: The message was not written, although it was retried until the
                client's ``timeout_s`` ran out.
            Aborted: The pieces of a large message were discarded after later calls had been
                queued. It was not sent again, because it would have lost its order.
            OutcomeUnknown: The message may have been written, or may still be written.
            ProducerExpired: The message may have been written, and the producer has ended.
            Fenced: This producer has ended, because a newer one has the same name. The error's
                attribute ``outcome`` tells what is known about the message.
            Closed: The producer is not open, or has ended.
        """
        message = item_of(payload, key, properties, type)
        if deliver_after_s is not None:
            (message,) = with_delay([message], deliver_after_s)
        if unchanged_since is not ... or reads != ():
            return await self._send_if([message], None, unchanged_since, reads, ephemeral=ephemeral)
        part = self if self._route is None else self._route(message)
        session = part.session
        if self._is_large(message) and not ephemeral:
            message = as_message(message)
            message.check(self._env.settings)
            return await send_large(self._env, session, message)
        size_bytes, divided_by = self.check_batch([message]), session.divided_by
        await session.room.enter(size_bytes)
        result = await part._put(  # noqa: SLF001  its own class
            [message], size_bytes, divided_by, is_open=True, ephemeral=ephemeral
        )
        assert not isinstance(result, list)
        return result

    async def delete(
        self, key: Text, *, unchanged_since: Since | EllipsisType = ..., reads: Reads = ()
    ) -> Position:
        """Send a tombstone, which deletes a key in a compacted channel. It works like ``send``."""
        return await self.send(Message.tombstone(key), unchanged_since=unchanged_since, reads=reads)

    async def send_many(
        self,
        messages: Iterable[Payload | Message],
        *,
        ephemeral: bool = False,
        unchanged_since: Since | EllipsisType = ...,
        reads: Reads = (),
        deliver_after_s: float | None = None,
    ) -> list[Position]:
        """Send messages atomically, and return their consecutive positions once they are durable.

        The batch may hold up to 16 MiB and 100,000 messages. In a channel with several partitions,
        all messages of the batch must have the same key. An ephemeral batch returns an empty list.
        Conditions, delays, errors and cancellation work as in ``send``. With ``unchanged_since``, the
        batch may have several keys of one partition, and 10,000 messages and reads together.
        """
        batch = as_items(messages, self._env.settings)
        if deliver_after_s is not None:
            batch = with_delay(batch, deliver_after_s)
        if unchanged_since is not ... or reads != ():
            written: list[Position] = await self._send_if(
                batch, len(batch), unchanged_since, reads, ephemeral=ephemeral
            )
            return written
        return await self._send_batch(batch, ephemeral=ephemeral)

    async def _send_batch(self, batch: list[Item], *, ephemeral: bool) -> list[Position]:
        session = self.session
        if not batch:
            return []
        size_bytes, divided_by = self.check_batch(batch), session.divided_by
        await session.room.enter(size_bytes)
        result = await self._put(
            batch, size_bytes, divided_by, count=len(batch), is_open=False, ephemeral=ephemeral
        )
        return result if isinstance(result, list) else []

    def submit(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        unchanged_since: Since | EllipsisType = ...,
        reads: Reads = (),
        deliver_after_s: float | None = None,
    ) -> asyncio.Future[Position]:
        """Queue one message, and return a future that gives its position once it is durable.

        The arguments and errors are those of ``send``, except that there is no ``ephemeral``. An
        error that occurs after the message was queued is set on the future. Unless you retrieve it
        there, the next ``flush`` or ``close`` raises it. If you cancel the future, the message may
        still be written. If the producer has ended, the call raises the error that ended it.

        If a message fails, other than for being invalid or for a conflict, the queued ones with its
        key fail too. Sending them all again therefore keeps their order.

        Raises:
            Overloaded: The queue is full, or earlier calls are waiting for it. Await ``ready()``
                and submit the message again.
            NotWritten: A submitted message with this key has failed, and nobody has seen that yet,
                in its future or in ``flush``. The other calls that send raise this too.
            InvalidRequest: The message is invalid or larger than 4 MiB. Use ``send`` for a larger
                message.
        """
        message = item_of(payload, key, properties, type)
        if deliver_after_s is not None:
            (message,) = with_delay([message], deliver_after_s)
        future = self.session.new_future()
        if unchanged_since is ... and reads == ():
            self._submit(future, message)
        else:
            self._submit(future, message, condition_of(unchanged_since, reads, 1, self._settings))
        return future

    def _submit(
        self, future: asyncio.Future[Any], message: Item, condition: Condition | None = None
    ) -> None:
        """Queue a message whose outcome is set on ``future``. The blocking API brings its own."""
        part = self
        if condition is not None:
            part = self._conditional([message], condition)
        elif self._route is not None:
            part = self._route(message)
        session = part._session  # noqa: SLF001  its own class
        if session is None or session.ended_by is not None:
            session = part.session
            session.check()
        size_bytes = size_of(message, self._settings)
        if size_bytes > self._small_bytes:
            if self._is_large(message):
                text = f"{as_message(message)!r} is too large to be submitted: use send()"
                raise InvalidRequest(text)
            self.check_batch([message])
        if condition is not None:
            size_bytes += condition.size_bytes
        room = session.room
        if not (room.take(size_bytes) or room.take_promised(size_bytes)):
            if not self._submissions.is_blocking:
                text = f"{room.taken_bytes} of {room.limit_bytes} bytes are queued"
                raise Overloaded(f"{session.what}: {text}; await ready(), then submit again")
            self._submissions.must_wait = True
            room.overdraw(size_bytes)
        session.submit(future, message, size_bytes, condition)

    async def flush(self) -> None:
        """Wait until all queued messages are durable.

        It raises an error if one of them fails, or if a submitted message has failed since the last
        ``flush`` and nobody has retrieved that from its future. If several have failed, the error
        counts them, and an unknown outcome takes precedence. They are not sent again.
        """
        try:
            await self._submissions.report_after(self._wait_for_queued())
        finally:
            self._failed_keys.forget_seen()

    async def _wait_for_queued(self) -> None:
        await self.session.flush()

    async def ready(self) -> None:
        """Wait until the queue has room. If the producer has ended, raise the reason.

        A ``submit`` directly after it never raises ``Overloaded``, whatever the message's size.
        While there is room, it lets other tasks run only every 5 ms, so that batches fill up.
        """
        if self._now_ms() >= (ends_ms := self._turn_ends_ms):
            await self._env.runtime.sleep_ms(0)
            # Tasks that have paused together share the next turn.
            if self._turn_ends_ms == ends_ms:
                self._turn_ends_ms = self._now_ms() + TURN_MS
        if self._readiness.is_doubtful:
            await self._wait_for_room()
        self._readiness.is_promised = True

    async def _wait_for_room(self) -> None:
        """Wait until all partitions have had room, and no call waits in any."""
        busy = [part for part in self._parts if not part.session.room.is_ready]
        while busy:
            for part in busy:
                await part.session.room.ready()
            # Other tasks have run since the first partitions were ready.
            busy = [part for part in self._parts if part.session.room.is_contended]
        sessions = [part.session for part in self._parts]
        for session in sessions:
            session.check()
        self._readiness.is_doubtful = not all(session.room.is_ready for session in sessions)

    def transaction(self, *, keep_alive_s: float = 10.0) -> Transaction:
        """Return a transaction, to use in ``async with``.

        Args:
            keep_alive_s: The leader aborts the transaction if it gets no heartbeat for this long.
                The range is 1 to 60.
        Raises:
            InvalidRequest: ``keep_alive_s`` is out of range, or this producer writes to several
                partitions. To get a producer for one partition, call
                ``channel.partition(number).producer()``.
        """
        return Transaction(self, keep_alive_s)

    # --- for transactions ---

    def check_batch(self, messages: list[Item]) -> int:
        """Internal: return the size of a batch, or raise InvalidRequest if it exceeds a limit."""
        settings = self._env.settings
        if len(messages) > settings.batch_max_messages:
            raise oversized_batch(f"{len(messages)} messages", settings.batch_max_messages)
        size_bytes = checked_size(messages, settings)
        # The overhead of each message counts in the queue, but not against the limit.
        own_bytes = size_bytes - MESSAGE_OVERHEAD_BYTES * len(messages)
        if own_bytes > settings.batch_max_bytes:
            raise oversized_batch(f"{own_bytes} bytes", settings.batch_max_bytes)
        return size_bytes

    def check_atomic(self, messages: list[Item]) -> None:
        """Internal: raise InvalidRequest if the key of a message belongs to another partition."""

    def keep_alive(self, txn: int) -> None:
        """Internal: send a heartbeat for a transaction."""
        self._lane.keep_alive(self.session, txn)

    async def sleep_ms(self, delay_ms: float) -> None:
        """Internal: sleep on the client's clock."""
        await self._env.runtime.sleep_ms(delay_ms)

    # --- conditions ---

    async def _send_if(
        self, messages: list[Item], count: int | None, since: Since | EllipsisType, reads: Reads,
        *,
        ephemeral: bool,
    ) -> Any:  # noqa: ANN401  as ``_put``  # fmt: skip
        if ephemeral:
            raise InvalidRequest("an ephemeral message is not stored, so it has no unchanged_since")
        condition = condition_of(since, reads, len(messages), self._settings)
        part = self._conditional(messages, condition)
        session = part.session
        size_bytes = part.check_batch(messages) + condition.size_bytes
        divided_by = session.divided_by
        await session.room.enter(size_bytes)
        return await part._put(  # noqa: SLF001  its own class
            messages, size_bytes, divided_by, count=count, is_open=True, condition=condition
        )

    def _conditional(self, messages: list[Item], condition: Condition) -> Producer:
        """Return the producer for a call with a condition. Raises: InvalidRequest, Conflict."""
        settings = self._settings
        if not messages:
            raise InvalidRequest("a call with unchanged_since needs a message to write")
        if len(messages) == 1 and self._is_large(messages[0]):
            raise InvalidRequest(
                f"a message with unchanged_since can have {settings.chunk_from_bytes} bytes: send "
                "the large one first, and then a small one with the condition that refers to it"
            )
        if condition.size_bytes > settings.chunk_from_bytes:
            raise InvalidRequest(
                f'the keys in reads exceed {settings.chunk_from_bytes} bytes: use reads="all"'
            )
        return self._part_with(messages, condition)

    def _part_with(self, messages: list[Item], condition: Condition) -> Producer:
        """Return the producer of the partition to which a call with a condition belongs."""
        return self

    # --- inside ---

    def _is_large(self, item: Item) -> bool:
        payload = item if isinstance(item, bytes) else item.payload
        return len(payload) > self._env.settings.chunk_from_bytes

    def _put(
        self,
        messages: list[Item],
        size_bytes: int,
        divided_by: int,
        *,
        count: int | None = None,
        is_open: bool,
        ephemeral: bool = False,
        condition: Condition | None = None,
    ) -> asyncio.Future[Result]:
        """Send a draft for which room was taken."""
        session = self._session
        assert session is not None
        draft = session.draft(messages, size_bytes)
        draft.is_open, draft.ephemeral, draft.divided_by = is_open, ephemeral, divided_by
        if condition is not None:
            draft.conditions = [(0, len(messages), condition)]
        return session.put(draft, count)


class Transaction:
    """Messages of one partition that are delivered together or not at all.

    Use the result of ``Producer.transaction`` in ``async with``. The transaction commits at the end
    of the block, and aborts if an exception leaves the block. While the block runs, a heartbeat is
    sent every ``keep_alive_s / 3`` seconds. Any number of tasks of one event loop may share the
    transaction.

    A producer can have eight open transactions. If you start a ninth, ``async with`` waits for one
    of the eight to end. It raises ``Overloaded`` if none ends within the client's ``timeout_s``.

    Attributes:
        position: The position of the transaction's first message. It is None before the commit,
            and for an empty transaction.
    """

    def __init__(self, producer: Producer, keep_alive_s: float) -> None:
        try:
            if not LEAST_KEEP_ALIVE_S <= keep_alive_s <= MOST_KEEP_ALIVE_S:
                raise InvalidRequest(
                    f"keep_alive_s {keep_alive_s:g} is not between 1 and 60 seconds"
                )
        except TypeError:
            raise InvalidOption(f"keep_alive_s={keep_alive_s!r}: give 1 to 60 seconds") from None
        self.position: Position | None = None
        self._producer = producer
        self._number = NO_TXN  # until its first batch
        self._divided_by = 0  # as its first key was, so that a cut before its commit refuses it
        self._keep_alive_ms = int(keep_alive_s * 1000)
        self._error: WoodpeckerError | None = None  # the first failure: nothing can be committed
        self._is_over = True  # not begun
        self._scope = Scope(producer._env.runtime)  # noqa: SLF001  a class of this module
        self._beats: asyncio.Task[None] | None = None

    def __repr__(self) -> str:
        state = f"committed at seq {self.position.seq}" if self.position else "not committed"
        return f"<Transaction of {self._producer!r}, {state}>"

    @property
    def _has_begun(self) -> bool:
        return self._number != NO_TXN

    async def send(
        self,
        payload: Payload | Message,
        *,
        key: Text | None = None,
        properties: PropertyInput | None = None,
        type: str | None = None,
        deliver_after_s: float | None = None,
    ) -> None:
        """Add one message, and wait until it is stored. It gets its position at the commit.

        If the call is cancelled, the message may still be part of the transaction. Let the
        cancellation propagate out of the ``async with`` block, which aborts the transaction. The
        arguments are those of ``Producer.send``, except that there is no ``ephemeral``. The call
        can raise the errors of ``Producer.send``, and also ``Aborted``.

        Raises:
            Aborted: The transaction was aborted. Run all of it again.
        """
        message = item_of(payload, key, properties, type)
        if deliver_after_s is not None:
            (message,) = with_delay([message], deliver_after_s)
        await self._send([message])

    async def send_many(
        self, messages: Iterable[Payload | Message], *, deliver_after_s: float | None = None
    ) -> None:
        """Add several messages, and wait until they are stored. It works like ``send``."""
        batch = as_items(messages, self._producer._env.settings)  # noqa: SLF001  a class of this module
        await self._send(batch if deliver_after_s is None else with_delay(batch, deliver_after_s))

    async def _send(self, messages: list[Item]) -> None:
        if not messages:
            return
        self._producer.check_atomic(messages)
        size_bytes = self._producer.check_batch(messages)
        if not self._divided_by and any(as_message(item).key for item in messages):
            self._divided_by = self._producer.session.divided_by
        await self._producer.session.room.enter(size_bytes, is_in_transaction=True)
        try:
            await self._put(messages, size_bytes)
        except WoodpeckerError as error:
            self._error = self._error or error
            raise

    def _put(
        self, messages: list[Item], size_bytes: int, *, commit: bool = False, abort: bool = False
    ) -> asyncio.Future[object]:
        session = self._producer.session
        if self._is_over and not (commit or abort):
            session.room.leave(size_bytes)
            raise Closed(
                "this transaction is not open: begin one using `with` (`async with` for asyncio)"
            )
        draft = session.draft(messages, size_bytes)
        if not self._has_begun:
            self._number = session.number_transaction()
            draft.begin, draft.keep_alive_ms = True, self._keep_alive_ms
        draft.txn, draft.commit, draft.abort = self._number, commit, abort
        draft.is_open, draft.divided_by = not (commit or abort), self._divided_by
        return session.put(draft)  # type: ignore[return-value]  # whatever its result is

    async def __aenter__(self) -> Self:
        """Begin; waits while the producer has as many open transactions as it may have.

        Raises: Overloaded: none of those ended within the client's ``timeout_s``.
        """
        if self._beats is not None:
            raise InvalidRequest("a transaction is used once: begin a new one")
        session = self._producer.session
        await session.room.follow_holders()
        await session.begin_transaction()
        self._is_over = False
        self._beats = self._scope.loop(self._beat, "keep a transaction alive")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._is_over = True
        try:
            if not self._has_begun:
                return
            if error is not None or self._error is not None:
                self._abort()
            if error is None:
                await self._commit()
        finally:
            await self._end()

    async def _commit(self) -> None:
        if self._error is not None:
            raise self._error
        try:
            position = await self._put([], 0, commit=True)
        except Aborted:
            raise
        except BaseException:
            self._abort()
            raise
        assert isinstance(position, Position)
        self.position = position

    def _abort(self) -> None:
        """Say so and do not wait: without it the transaction ends when its keep-alive has passed."""
        with suppress(WoodpeckerError):
            self._put([], 0, abort=True)

    async def _end(self) -> None:
        self._producer.session.end_transaction(self._number)
        await self._scope.close()

    async def _beat(self) -> None:
        while True:
            await self._producer.sleep_ms(self._keep_alive_ms / 3)
            if self._has_begun:
                self._producer.keep_alive(self._number)
