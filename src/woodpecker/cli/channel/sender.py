"""Sends input lines through a producer, many at a time, and counts those that became durable."""

import asyncio
import sys
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import takewhile
from reprlib import repr as brief
from typing import Literal

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.cli.channel.records import key_in, message_from_json
from woodpecker.cli.common.cutting import Lines
from woodpecker.cli.common.documents import Document, Documents, documents_in
from woodpecker.cli.common.feed import Feed
from woodpecker.cli.common.formats import MessageFormat
from woodpecker.cli.common.output import bytes_text, counted, warn
from woodpecker.cli.common.sources import Source
from woodpecker.errors import (
    Fenced,
    InvalidRequest,
    OutcomeUnknown,
    Overloaded,
    ProducerExpired,
    WoodpeckerError,
)
from woodpecker.log.entry import Entry
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Item, Message, as_message, item_of
from woodpecker.streaming.client.write.delays import with_delay
from woodpecker.streaming.client.write.producer import Producer, Transaction
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.producer_names import name_of

CHUNK_BYTES = 256 << 10
LARGE_BYTES = 1 << 20  # above it a message is waited for by itself
BATCH_BYTES = 8 << 20  # of one call within a transaction
MAY_BE_STORED = (OutcomeUnknown, Fenced, ProducerExpired)


@dataclass(frozen=True, slots=True)
class Condition:
    """The arguments that make ``send_many`` conditional."""

    unchanged_since: str | Position
    reads: Sequence[bytes] | Literal["all"]


def condition_of(
    text: str | None, reads: Sequence[str], *, reads_all: bool, transaction: bool
) -> Condition | None:
    """Return the condition that the options ask for, if any. Raises: InvalidRequest."""
    if text is None:
        if reads or reads_all:
            raise InvalidRequest(f"--reads{'-all' * reads_all} needs --unchanged-since")
        return None
    if transaction:
        raise InvalidRequest("--unchanged-since sends all or nothing: leave out --transaction")
    if reads and reads_all:
        raise InvalidRequest("--reads-all covers every key: leave out --reads")
    keys = [key.encode(errors="surrogateescape") for key in reads]
    return Condition(_since_in(text), "all" if reads_all else keys)


def _since_in(text: str) -> str | Position:
    from woodpecker.streaming.core.bookmarks import read_bookmark

    with suppress(InvalidRequest):
        read_bookmark(text)
        return text
    with suppress(InvalidRequest):
        return Position.from_string(text)
    raise InvalidRequest(
        f"--unchanged-since {brief(text)} is no bookmark or position, or is damaged: give what "
        '`woodpecker channel bookmark` printed, or the "position" of `produce --output json`'
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ProduceOptions:
    """Specifies what to send and how to turn it into messages."""

    name: str
    source: Source
    form: MessageFormat
    key_from: str | None
    key: bytes | None
    type: str | None
    transaction: bool
    producer: str | None
    delete: bool = False  # each line is a key that gets a tombstone
    condition: Condition | None = None
    deliver_after_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class InputPosition:
    """The position at which a message was written."""

    seq: int
    index: int
    tick: int
    position: str  # as ``Position.to_string`` returns it


@dataclass(frozen=True, slots=True, kw_only=True)
class Produced:
    """Reports what was sent durably, and by which producer.

    For a transaction, ``first`` and ``last`` are the position of the transaction.
    """

    count: int
    first: InputPosition | None
    last: InputPosition | None
    producer: str
    epoch: int
    transaction: int | None = None  # its number
    partitions: int = 1  # with several, ``first`` and ``last`` may be in different ones


async def send_input(client: StreamingClient, request: ProduceOptions) -> Produced:
    """Send the whole input. Raises: what makes it fail, with what was durable before in the text."""
    channel = await client.open_channel(request.name)
    async with AsyncExitStack() as stack:
        feed = None
        if isinstance(request.source, str):
            feed = Feed(request.source, CHUNK_BYTES)
            stack.callback(feed.close)
        producer = await stack.enter_async_context(channel.producer(request.producer))
        if request.transaction:
            return await in_transaction(producer, feed, request)
        sender = _Sender(producer, channel.partitions)
        if request.condition is not None:
            await sender.put_if(request.condition, await _batch(client, feed, request))
            return sender.durable()
        try:
            chunks = _messages(feed, request)
            async for messages in chunks if channel.compaction is None else _with_keys(chunks):
                await sender.put(messages)
            return await sender.finish()
        except WoodpeckerError as error:
            await sender.wait_for_outcomes()
            error.args = (f"{error} ({sender.account()})",)
            raise
        except asyncio.CancelledError:
            print(f"woodpecker: stopped; {sender.account()}", file=sys.stderr)
            raise


async def _with_keys(chunks: AsyncIterator[list[Item]]) -> AsyncIterator[list[Item]]:
    """End at a message without a key. The leader would refuse it, but store those behind it."""
    count = 0
    async for messages in chunks:
        keyed = list(takewhile(lambda one: not isinstance(one, bytes) and one.key, messages))
        yield keyed
        count += len(keyed)
        if len(keyed) < len(messages):
            raise InvalidRequest(
                f"message {count + 1} of the input has no key, and this channel is compacted, so "
                "every message needs a key"
            )


class _Sender:
    """Submits messages in order. The producer's queue limits how many are in flight."""

    def __init__(self, producer: Producer, partitions: int) -> None:
        self._producer = producer
        self._partitions = partitions
        self._session = producer.session
        self._in_flight: deque[asyncio.Future[Position]] = deque()
        self._first: Position | None = None
        self._last: Position | None = None
        self._count = 0

    async def put(self, messages: Sequence[Item]) -> None:
        """Pass them on; waits for room. Raises: what makes an earlier one fail."""
        # Unlike the public method, this takes an item as it is.
        submit = self._producer._submit  # noqa: SLF001  not for users
        new_future, keep = self._session.new_future, self._in_flight.append
        for message in messages:
            payload = message if isinstance(message, bytes) else message.payload
            if len(payload) > LARGE_BYTES:
                await self._settle()
                self._note([await self._producer.send(as_message(message))])
                continue
            future = new_future()
            while True:
                try:
                    submit(future, message)
                    break
                except Overloaded:
                    await self._producer.ready()
            keep(future)
        self._note_done()

    async def put_if(self, condition: Condition, messages: Sequence[Message]) -> None:
        """Send them as one batch, and wait for it. Raises: Conflict."""
        try:
            positions = await self._producer.send_many(
                messages, unchanged_since=condition.unchanged_since, reads=condition.reads
            )
        except asyncio.CancelledError:
            print("woodpecker: stopped; all messages are written, or none", file=sys.stderr)
            raise
        self._note(positions)

    async def finish(self) -> Produced:
        """Wait for all."""
        await self._settle()
        return self.durable()

    def durable(self) -> Produced:
        """What is known to be durable."""
        with suppress(WoodpeckerError, asyncio.CancelledError):
            self._note_done()
        return Produced(
            count=self._count,
            first=_input_position(self._first),
            last=_input_position(self._last),
            producer=name_of(self._session.producer),
            epoch=self._session.epoch,
            partitions=self._partitions,
        )

    async def wait_for_outcomes(self) -> None:
        """Wait for all, also behind one that has failed."""
        await asyncio.gather(*self._in_flight, return_exceptions=True)

    def account(self) -> str:
        """Say which messages are stored, for a user who has to send the others."""
        count, rest = self.durable().count, self._in_flight
        ended = [future.exception() for future in rest if future.done() and not future.cancelled()]
        stored = ended.count(None)
        unknown = len(rest) - len(ended) + sum(isinstance(error, MAY_BE_STORED) for error in ended)
        text = f"sent so far: {counted(count, 'message')}"
        if stored:
            text += f"; {stored:,} of the next {len(rest):,} are stored too"
        return f"{text}; {unknown:,} more may be stored" if unknown else text

    async def _settle(self) -> None:
        while self._in_flight:
            await self._in_flight[0]
            self._note_done()

    def _note_done(self) -> None:
        """Count the oldest messages that are durable. Raises: the error of the first that failed."""
        in_flight, positions = self._in_flight, []
        try:
            while in_flight and in_flight[0].done():
                positions.append(in_flight[0].result())
                in_flight.popleft()
        finally:
            self._note(positions)

    def _note(self, positions: Sequence[Position | None]) -> None:
        if positions:
            self._count += len(positions)
            self._first = self._first or positions[0]
            self._last = positions[-1]


async def _batch(
    client: StreamingClient, feed: Feed | None, request: ProduceOptions
) -> list[Message]:
    """Read the whole input, but stop as soon as it cannot fit into one batch."""
    settings, batch, size_bytes = client.environment.settings, list[Message](), 0
    async for messages in _messages(feed, request):
        batch += (added := list(map(as_message, messages)))
        size_bytes += sum(len(message.payload) for message in added)
        if size_bytes > settings.batch_max_bytes or len(batch) > settings.batch_max_messages:
            raise InvalidRequest(
                "--unchanged-since sends one batch of at most "
                f"{counted(settings.batch_max_messages, 'message')} and "
                f"{bytes_text(settings.batch_max_bytes)}, and the input is larger. Nothing was "
                "sent: divide it by key"
            )
    if not batch:
        raise InvalidRequest("the input is empty, so --unchanged-since has nothing to check")
    return batch


async def in_transaction(
    producer: Producer, feed: Feed | None, request: ProduceOptions
) -> Produced:
    """Send the whole input as one transaction. Cancellation: what becomes of it is told on stderr."""
    count = 0
    transaction, session = producer.transaction(), producer.session
    fate = "no message of the transaction will be delivered"
    try:
        async with transaction:
            async for messages in _messages(feed, request):
                await _send_parts(transaction, messages)
                count += len(messages)
            txn = f"{request.name} {name_of(session.producer)} {session.epoch} 0"
            fate = f"`woodpecker txn describe {txn}` tells whether it was committed"
    except asyncio.CancelledError:
        print(f"woodpecker: stopped; {fate}", file=sys.stderr)
        raise
    position = _input_position(transaction.position)
    return Produced(
        count=count,
        first=position,
        last=position,
        producer=name_of(session.producer),
        epoch=session.epoch,
        transaction=0,  # the first one of this producer
    )


async def _send_parts(transaction: Transaction, messages: Sequence[Item]) -> None:
    part: list[Message] = []
    size_bytes = 0
    for message in map(as_message, messages):
        if part and size_bytes + message.size_bytes > BATCH_BYTES:
            await transaction.send_many(part)
            part, size_bytes = [], 0
        part.append(message)
        size_bytes += message.size_bytes
    await transaction.send_many(part)


async def _messages(feed: Feed | None, request: ProduceOptions) -> AsyncIterator[list[Item]]:
    delay_s = request.deliver_after_s
    async for messages in _read(feed, request):
        yield messages if delay_s is None else with_delay(messages, delay_s)


async def _read(feed: Feed | None, request: ProduceOptions) -> AsyncIterator[list[Item]]:
    is_plain = request.form is MessageFormat.LINES and request.key_from is None
    warned: set[str] = set()
    if feed is None:
        texts = [text for text in request.source if isinstance(text, bytes)]
        if is_plain:
            yield [_plain(text, request) for text in texts]
        else:
            yield _parsed(documents_in(texts), request, warned)
    elif is_plain:
        lines = Lines()
        while chunk := await feed.read():
            # An empty line is a message, but it is not a key.
            yield [_plain(line, request) for line in lines.cut(chunk) if line or not request.delete]
        rest = [entry.payload for entry in lines.rest() if isinstance(entry, Entry)]
        yield [_plain(line, request) for line in rest]
    else:
        documents = Documents()
        while chunk := await feed.read():
            yield _parsed(documents.cut(chunk), request, warned)
        yield _parsed(documents.rest(), request, warned)


def _plain(payload: bytes, request: ProduceOptions) -> Item:
    if request.delete:
        return Message.tombstone(payload)
    return item_of(payload, request.key, None, request.type)


def _parsed(found: list[Document], request: ProduceOptions, warned: set[str]) -> list[Item]:
    if request.form is MessageFormat.JSONL:
        return [_from_jsonl(document, request, warned) for document in found]
    field, type_ = request.key_from, request.type
    assert field is not None
    return [item_of(one.data, key_in(one.data, field, one.line), None, type_) for one in found]


def _from_jsonl(found: Document, request: ProduceOptions, warned: set[str]) -> Message:
    message = message_from_json(found.data, found.line)
    key = request.key or message.key
    type_ = request.type or message.type
    for field, own, used in (("key", message.key, key), ("type", message.type, type_)):
        if own not in (None, used) and field not in warned:
            warned.add(field)
            warn(
                f"--{field} replaces the {field} that line {found.line} has, and that of every "
                f"later line: leave out --{field} to keep them"
            )
    return Message(message.payload, key=key, properties=message.pairs, type=type_)


def _input_position(position: Position | None) -> InputPosition | None:
    if position is None:
        return None
    return InputPosition(
        seq=position.seq, index=position.index, tick=position.tick, position=position.to_string()
    )
