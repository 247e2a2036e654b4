"""Writes a channel's messages to a byte stream in the requested format."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from copy import copy
from dataclasses import asdict
from datetime import datetime
from typing import Any, BinaryIO

from woodpecker.app.positions import ParsedPosition, end_of, start_of
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.cli.channel.records import line_of
from woodpecker.cli.common.formats import Shape
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.table_flags import TableFlags
from woodpecker.cli.common.table_output import arguments_of, write_table
from woodpecker.cli.common.templates import templated, time_bytes
from woodpecker.cli.common.times import warn_of_early_end, warn_of_reversed_range
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming.client.channel import Channel, consume_parts, consume_until
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Message, Tick
from woodpecker.streaming.client.queues.opening import SharedOptions
from woodpecker.streaming.client.read.bounds import parse_stop
from woodpecker.streaming.core.values import ANYTHING, Position, Where
from woodpecker.tables.schemas.avro_types import RECORD_NAME
from woodpecker.tables.schemas.decoder import Decoder, Undecodable
from woodpecker.tables.schemas.registry import SchemaRegistry

PATIENCE_MS = 2_000.0
ADVICE = "see `woodpecker transaction list`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumeOptions:
    """Specifies which messages to print and in which format."""

    name: str
    start: str | None
    end: str | None
    follow: bool
    type: str | None
    key: str | None
    properties: list[str]
    shape: Shape | TableFlags
    limit: int | None
    last: int | None = None
    template: str | None = None
    registry: SchemaRegistry | None = None
    names_records: bool = False

    def __post_init__(self) -> None:
        others = {
            "--from": self.start not in (None, "earliest"),
            "--to": self.end not in (None, "tail"),
            "--follow": self.follow,
            "--limit": self.limit is not None,
            "a table as --format": isinstance(self.shape, TableFlags),
        }
        if self.last is not None and (given := [name for name in others if others[name]]):
            raise InvalidRequest(f"--last does not work with {given[0]}: leave out one of them")
        if self.names_records and self.registry is None:
            raise InvalidRequest("--record-names needs --decode or --schema-registry")
        if self.names_records and isinstance(self.shape, TableFlags):
            raise InvalidRequest(
                "leave out --record-names: a table names its records if there are several, "
                f"or if --schema has {RECORD_NAME}:string"
            )

    @property
    def begin(self) -> str | ParsedPosition:
        """The position given by ``--from``. Raises: InvalidRequest."""
        return "earliest" if self.start is None else start_of(self.start)

    def writer(self, channel: Channel) -> Callable[[Message], bytes]:
        """Return what formats one message of the channel. Raises: InvalidRequest: a bad template."""
        number = channel.partition_number
        if self.template is not None:
            fields = {"p": lambda message: b"%d" % (number or message.partition), **FIELDS}
            return templated(self.template, fields)
        if self.shape is Shape.JSONL:
            return lambda message: line_of(message, number)
        assert isinstance(self.shape, Shape)
        return SHAPES[self.shape]

    @property
    def where(self) -> Where | None:
        """The filter; None: none was given. Raises: InvalidRequest."""
        if self.type is None and self.key is None and not self.properties:
            return None
        pairs = [text.partition("=") for text in self.properties]
        for name, equals, _ in pairs:
            if not name or not equals:
                raise InvalidRequest("--property: use NAME=VALUE")
        return Where(
            type=self.type,
            key=None if self.key is None else _as_typed(self.key),
            properties=tuple((_as_typed(name), _as_typed(value)) for name, _, value in pairs),
        )


class _Printer:
    """Writes messages in the requested format, decoded if the request has a schema registry."""

    def __init__(self, request: ConsumeOptions, channel: Channel, out: BinaryIO) -> None:
        self._format = request.writer(channel)
        self._decoder = None
        if (registry := request.registry) is not None:
            self._decoder = Decoder(registry, channel.name, names_records=request.names_records)
        self._channel = channel
        self._out = out

    async def write(self, batch: list[Message]) -> None:
        if (decoder := self._decoder) is None:
            self._out.writelines(map(self._format, batch))
            return
        await decoder.load(
            [message.payload for message in batch], [message.key for message in batch]
        )
        self._out.writelines(self._format(self._decoded(message, decoder)) for message in batch)

    def _decoded(self, message: Message, decoder: Decoder) -> Message:
        decoded = copy(message)
        try:
            decoded.payload = decoder.payload(message.payload)
        except Undecodable as error:
            partition = self._channel.partition_number or message.partition
            position = (
                "the tail"
                if message.is_ephemeral
                else f"position {message.position.seq}.{message.position.index}"
            )
            raise InvalidRequest(
                f"the payload at {position} of channel {self._channel.name!r} (partition {partition}) "
                f"cannot be decoded: {error}"
            ) from None
        if (key := decoder.key(message.key)) is not None:
            decoded.key = key.encode()
        return decoded


def _as_typed(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def _is_reversed(start: str | ParsedPosition, stop: str | ParsedPosition | None) -> bool:
    """Whether both are times or both are positions, and the start is the later one."""
    if isinstance(start, str) or stop is None or isinstance(stop, str):
        return False
    first, last = parse_stop(start), parse_stop(stop)
    return first.form == last.form and (first.value, first.index) > (last.value, last.index)


async def _reachable(
    client: StreamingClient,
    channel: Channel,
    request: ConsumeOptions,
    stop: str | ParsedPosition | None,
) -> tuple[str | ParsedPosition | None, int | None]:
    """Return an end that needs no waiting, and a tick below which all printed messages must be."""
    if request.follow or stop is None or isinstance(stop, str):
        return stop, None
    if isinstance(stop, datetime | Tick):
        tick = parse_stop(stop).value
        if tick <= client.environment.runtime.now_us():
            return stop, tick
        warn_of_early_end(request.end)
        # The server's clock may be ahead of this one, so the tail may lie beyond that time.
        return "tail", tick
    if channel.partitions == 1:
        point = await channel.read_point()
        if (stop if isinstance(stop, Position) else Position(stop)) > point:
            warn_of_early_end(request.end, point.seq)
            return point, None
    return stop, None


async def _end_in(part: Channel, stop: str | ParsedPosition | None) -> str | ParsedPosition | None:
    """Return ``stop``, or the start of an open Kafka transaction that comes before it."""
    # In this order, the second is lower only if a transaction is open.
    point = await part.read_point()
    stable = await part.read_point(stable=True)
    if stop is None or isinstance(stop, str):
        # The server's own "tail" could include a transaction that opens after this check.
        stop = point
    wanted = parse_stop(stop)
    if isinstance(stop, datetime | Tick):
        is_beyond = wanted.value > stable.tick + 1
    else:
        is_beyond = Position(wanted.value, wanted.index) > stable
    if stable < point and is_beyond:
        warn(f"an open Kafka transaction holds back later messages of {part.name}: {ADVICE}")
        return stable
    return stop


@asynccontextmanager
async def _reading(
    runtime: Runtime, channel: Channel, request: ConsumeOptions, stop: str | ParsedPosition | None
) -> AsyncIterator[AsyncIterator[list[Message]]]:
    """Read up to ``stop``. Without ``--follow``, end before any open Kafka transaction."""
    start, where = request.begin, request.where or ANYTHING
    # This refuses positions in a channel with several partitions, and reads nothing yet.
    async with consume_parts(channel, start, end=stop, where=where) as batches:
        if request.follow:
            async with _explaining_a_wait(runtime, channel):
                yield batches
            return
    parts = [channel.partition(number) for number in range(channel.partitions)]
    ends = await asyncio.gather(*(_end_in(part, stop) for part in parts))
    async with consume_until(channel, start, ends, where) as batches:
        yield batches


@asynccontextmanager
async def _explaining_a_wait(runtime: Runtime, channel: Channel) -> AsyncIterator[None]:
    """Say so on stderr if the command takes a while and an open transaction holds it back."""

    async def explain() -> None:
        parts = [channel.partition(number) for number in range(channel.partitions)]
        await runtime.sleep_ms(PATIENCE_MS)
        # The consumer itself reports whatever is wrong with the channel.
        with suppress(WoodpeckerError):
            ends = [await part.read_point() for part in parts]
            await runtime.sleep_ms(PATIENCE_MS)
            for part, end in zip(parts, ends, strict=True):
                if await part.read_point(stable=True) < end:
                    warn(f"messages of {part.name} wait for an open Kafka transaction: {ADVICE}")
                    return

    async with Scope(runtime) as scope:
        scope.background(explain(), "look for open transactions")
        yield


async def copy_out(client: StreamingClient, request: ConsumeOptions, out: BinaryIO) -> None:
    """Write what ``request`` names to ``out``. Raises: as ``Channel.consume``; BrokenPipeError."""
    channel = await client.open_channel(request.name)
    if request.last is not None:
        await _copy_last(channel, request, request.last, out)
        return
    start, left = request.begin, request.limit
    end = end_of(request.end)
    if _is_reversed(start, end):
        warn_of_reversed_range(request.start, request.end)
    stop, below_tick = await _reachable(client, channel, request, end)
    if isinstance(request.shape, TableFlags):
        if request.registry is not None and request.shape.payload not in (None, "json"):
            raise InvalidRequest("decoding makes a column for each field: leave out --payload")
        where, arguments = request.where or ANYTHING, arguments_of(request.shape)
        stream = channel.to_arrow(
            start, end=end, where=where, schema_registry=request.registry, **arguments
        )
        # The table finds its own ends. This warns of open transactions.
        await asyncio.gather(
            *(_end_in(channel.partition(n), stop) for n in range(channel.partitions))
        )
        await write_table(
            stream, request.shape.output, left, out, skip_blank=request.shape.skip_blank
        )
        return
    printer = _Printer(request, channel, out)
    if left == 0:
        return
    async with _reading(client.environment.runtime, channel, request, stop) as batches:
        async for found in batches:
            batch = (
                found
                if below_tick is None
                else [message for message in found if message.tick < below_tick]
            )
            batch = batch if left is None else batch[:left]
            await printer.write(batch)
            if request.follow:
                out.flush()
            if left is not None:
                left -= len(batch)
                if left == 0:
                    break
    out.flush()


async def _copy_last(channel: Channel, request: ConsumeOptions, count: int, out: BinaryIO) -> None:
    printer = _Printer(request, channel, out)
    await printer.write(await channel.last(count, where=request.where or ANYTHING))
    out.flush()
    # This warns of open transactions.
    await asyncio.gather(*(_end_in(channel.partition(n), None) for n in range(channel.partitions)))


async def copy_subscribed(
    client: StreamingClient,
    request: ConsumeOptions,
    cursor: str,
    out: BinaryIO,
    *,
    acknowledge: bool,
    shared: SharedOptions | None = None,
) -> None:
    """Write messages to ``out`` under a cursor; each is acknowledged when it is written."""
    channel = await client.open_channel(request.name)
    start, printer = request.begin, _Printer(request, channel, out)
    if request.start and any(state.name == cursor for state in await channel.subscriptions()):
        warn(
            f"--from has no effect: subscription {cursor} exists and continues from its position; "
            "`woodpecker subscription reset` moves it"
        )
    options = {} if shared is None else asdict(shared)
    # The type of its messages depends on ``shared``, and each kind acknowledges its own.
    subscription: Any = channel.subscribe(
        cursor, shared=shared is not None, start=start, where=request.where, **options
    )
    count = 0
    async with _explaining_a_wait(client.environment.runtime, channel), subscription as messages:
        async for message in messages:
            await printer.write([message])
            out.flush()
            if acknowledge:
                await messages.ack(message)
            count += 1
            if count == request.limit:
                return


FIELDS: dict[str, Callable[[Message], bytes]] = {
    "o": lambda message: b"" if message.is_ephemeral else b"%d" % message.position.seq,
    "t": lambda message: time_bytes(message.tick),
    "k": lambda message: message.key or b"",
    "y": lambda message: (message.type or "").encode(),
    "v": lambda message: message.payload,
}

SHAPES: dict[Shape, Callable[[Message], bytes]] = {
    Shape.LINES: lambda message: message.payload + b"\n",
    Shape.RAW: lambda message: message.payload,
    Shape.HEX: lambda message: message.payload.hex().encode() + b"\n",
}
