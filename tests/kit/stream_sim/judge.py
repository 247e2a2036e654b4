"""When all is quiet: one more reader of each channel and log, and what everybody was told is held against it.

The rules are in ``rules.py``; here is what they are applied to.
"""

import asyncio
import random
from collections.abc import Iterable, Sequence
from contextlib import suppress

from tests.kit.sim.world import Machine
from tests.kit.stream_sim import rules
from tests.kit.stream_sim.books import Book, History, Shown, Trims, Written, shown
from tests.kit.stream_sim.kafka import Line, read_all
from tests.kit.stream_sim.splitting import layout_of, pchannels_of
from tests.kit.stream_sim.town import AGAIN_S, Town, opened

from woodpecker import Client, Log
from woodpecker.errors import Corrupt, NotFound, OutcomeUnknown, OutOfRange, Unavailable
from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.codec.checkpoint import decode_checkpoint
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.batch_meta import Broadcast, Records
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.splits.cutting import child_fold
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.core.values import ANYTHING, Position, Where
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read.lineage import Lineage, open_lineage
from woodpecker.streaming.node.read.log_batch import LogBatch, pieces_of
from woodpecker.streaming.node.upkeep.checkpoints import ReplayProgress, fold_rest
from woodpecker.streaming.unpacking import unpacked
from woodpecker.testing.sim.weather import Weather

SETTLE_S = 300.0  # virtual: how long readers may take to have everything
RESUMES, LAST_RESUMES = 6, 12


class Judge:
    """Judges the books of a town."""

    def __init__(self, town: Town) -> None:
        self._town = town
        self._machine: Machine = town.machine("judge.0", Weather(), Weather())
        self._machine.is_client = False
        self._rng = random.Random(f"{town.seed} judge")

    @property
    def _books(self) -> list[Book]:
        """Of channels that can be read."""
        return [book for book in self._town.books.values() if not book.is_deleted]

    def _fail(self, faults: Iterable[rules.Fault]) -> None:
        for rule, text in faults:
            self._town.fail(rule, text)

    async def settle(self) -> bool:
        """S1, S11: every consumer that lives gets everything; every cursor's holders were handed everything.

        False: a channel cannot be read, so there is nothing to judge by.
        """
        for book in self._books:
            async with opened(self._town, self._machine, book.name) as channel:
                until_s = self._town.loop.time() + SETTLE_S
                while True:
                    history = await self._history(channel, book)
                    if history is None:
                        return False
                    missing = _missing(book, history)
                    if not missing or self._town.loop.time() > until_s:
                        break
                    await asyncio.sleep(5)  # virtual time is free
                self._fail(missing)
        return True

    async def judge(self) -> None:
        """Everything else."""
        histories = {}
        for book in self._books:
            async with opened(self._town, self._machine, book.name) as channel:
                history = await self._history(channel, book)
                if history is None:
                    return
                book.vcid = channel.vcid
                histories[book.name] = history
                for view in book.views:
                    self._fail(rules.course(view))
                    self._fail(rules.agreement(view, history))
                self._fail(rules.told(book, history))
                self._fail(rules.order(book, history))
                await self._check_resumes(channel, history)
                await self._check_offsets(channel, book, history)
                for cursor in book.cursors:
                    await self._check_cursor(channel, book, cursor)
        announced = [one for each in self._town.announced.values() for one in each]
        for one in announced:
            self._fail(rules.broadcast(one, histories))
        self._fail(rules.broadcast_order(announced, histories))
        async with self._machine.client(background=False) as client:
            await self._check_logs(client)

    async def _history(self, channel: Channel, book: Book) -> History | None:
        """All up to a read point: what was acknowledged before now; None: nobody serves it."""
        until_s = self._town.loop.time() + SETTLE_S
        start = 0  # not "earliest": that passes over what is old, whether it is trimmed or not
        while True:
            try:
                end = await channel.read_point()
                found = await _read(channel, start, end)
            except OutOfRange as error:  # the channel began there, or what was before is trimmed
                assert error.earliest is not None and error.earliest > start, error
                start = error.earliest
            except (Unavailable, OutcomeUnknown) as error:
                if self._town.loop.time() > until_s:
                    self._town.fail("S14", f"{channel.name} cannot be read: {error}")
                    return None
                await asyncio.sleep(AGAIN_S)
            else:
                kept_from = 0 if self._town.plan.retention_age_s is None else start
                return rules.merged(found, kept_from, book.views)

    async def _check_resumes(self, channel: Channel, history: History) -> None:
        """S6: from any message, exactly the rest, whatever the filter."""
        kept = [one for one in history.all if one.position.seq >= history.kept_from]
        # The last ones are cheap to read, and a small tail buffer begins among them.
        for one in [*self._rng.sample(kept, min(RESUMES, len(kept))), *kept[-LAST_RESUMES:]]:
            where = self._rng.choice((ANYTHING, Where(type="a")))
            with suppress(OutOfRange):  # trimmed meanwhile
                rest = await _read(channel, one.position, kept[-1].position.after(), where)
                wanted = [
                    other
                    for other in kept
                    if other.position >= one.position and where.type in {None, other.type}
                ]
                if rest != wanted:
                    text = f"from {one.position}, {where}: {len(rest)} messages, not {len(wanted)}"
                    self._town.fail("S6", text)

    async def _check_offsets(self, channel: Channel, book: Book, history: History) -> None:
        """S17: programs that speak Kafka see the same."""
        until_s = self._town.loop.time() + SETTLE_S
        async with self._town.client(self._machine) as client:
            line = Line(self._town, self._machine, client)
            while self._town.loop.time() < until_s:
                try:
                    begin, payloads = await read_all(line, book.name)
                except (KafkaRefusal, TimeoutError) as error:
                    self._town.say("judge", f"{book.name} cannot be read by offset: {error!r}")
                    await asyncio.sleep(AGAIN_S)
                else:
                    faults = list(rules.counted(book, history, begin, payloads))
                    # A write of unknown outcome may have arrived since the history was read.
                    later = await self._history(channel, book) if faults else None
                    if later is not None and later.all[-1:] != history.all[-1:]:
                        history = later
                        continue
                    self._fail(faults)
                    self._town.coverage["messages read by offset"] += len(payloads)
                    return
        self._town.fail("S14", f"{book.name} cannot be read by offset")

    async def _check_cursor(self, channel: Channel, book: Book, cursor: str) -> None:
        """S11: whoever attaches now is handed again what nobody has acknowledged."""
        missing = rules.unacknowledged(book, cursor)
        with suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_S), channel.subscribe(cursor) as sub:
                while missing:
                    missing.discard((await anext(sub)).payload)
        if missing:
            text = f"{cursor} of {book.name}: {sorted(missing)[:5]} were not acknowledged, and do not come again"
            self._town.fail("S11", text)
        self._town.coverage["cursor taken over at the end"] += 1

    # ---------------------------------------------------------------------------------- the logs

    async def _check_logs(self, client: Client) -> None:
        everything: list[Written] = []
        earliest = 0
        layout = await layout_of(self._town)
        for name in pchannels_of(self._town, layout):
            log = await client.open_log(log_of(name))
            lineage = await open_lineage(client, layout, name, log)
            records = StreamRecords(client.environment.catalog.store, self._machine.runtime)
            await self._check_tables(records, lineage, name)
            begin, batches = await _whole(log)
            self._fail(rules.log(name, batches))
            everything += batches
            self._fail(rules.splits(name, batches, layout.splits))
            if begin > lineage.first_seq:
                await self._check_trims(records, log, name)
                earliest = max(earliest, begin)
                self._town.coverage["log trimmed"] += 1
        for book in self._town.books.values():
            self._fail(rules.told_by_log(book, everything, earliest))

    async def _check_trims(self, records: StreamRecords, log: Log, name: str) -> None:
        earliest = await log.earliest()  # before what holds it: that only moves up
        kept = (await records.load(CHECKPOINTS.key(log.log_id))).record or CheckpointsRecord()
        seqs = tuple(ref.seq for ref in kept.checkpoints)
        self._fail(rules.trims(name, Trims(earliest, seqs)))

    async def _check_tables(self, records: StreamRecords, lineage: Lineage, name: str) -> None:
        """S8, S9: each checkpoint reaches the log, and the rest on it is the same; the same as all if all is there."""
        folds: list[Fold] = []
        until_s = self._town.loop.time() + SETTLE_S
        while not folds or (folds[0].open and self._town.loop.time() < until_s):
            try:
                folds = await _folds(records, lineage)
            except (Corrupt, NotFound) as error:  # what was read was replaced meanwhile, or ...
                if self._town.loop.time() > until_s:
                    self._town.fail("S9", f"{name}: {error}")
                    return
            await asyncio.sleep(5 if folds and folds[0].open else AGAIN_S)
        if folds[0].open:
            self._town.fail("S5", f"{name}: {folds[0].open} is never decided")
        if any(fold != folds[0] for fold in folds):
            self._town.fail("S8", f"{name}: its checkpoints and the rest are not the same")
        if ignored := folds[0].open.ignored:
            self._town.fail("S5", f"{name}: {ignored} verdicts came after others")


async def _first_fold(lineage: Lineage) -> Fold:
    """Compute the fold with which a log began from its ancestors' logs, without any checkpoint."""
    fold = Fold()
    for split, parent in reversed(lineage.ancestors):
        await fold_rest(parent, fold, split.seq, ReplayProgress())
        fold = child_fold(fold, split.cession)
    return fold


async def _folds(records: StreamRecords, lineage: Lineage) -> list[Fold]:
    """The whole log, if it is there, and what each checkpoint makes of it. Raises: Corrupt, NotFound."""
    log = lineage.log
    kept = (await records.load(CHECKPOINTS.key(log.log_id))).record or CheckpointsRecord()
    folds = [] if kept.checkpoints and await lineage.earliest() else [await _first_fold(lineage)]
    for ref in kept.checkpoints:
        data = await log.objects.get(ref.object)
        folds.append(decode_checkpoint(memoryview(data), where=ref.object))
    end = await log.tail()
    for fold in folds:
        await fold_rest(log, fold, end, ReplayProgress())
    return folds


def _missing(book: Book, history: History) -> list[rules.Fault]:
    """Who still waits for what."""
    found = []
    for view in book.views:
        lacks = rules.lagging(view, history) if view.is_alive else []
        if lacks:
            found.append(
                ("S1", f"{view.who} does not get {len(lacks)} of {book.name}: {lacks[:3]}")
            )
    for cursor in book.cursors:
        lost = rules.handed(book, cursor, history)
        if lost:
            found.append(("S11", f"{cursor} of {book.name} was never handed {lost[:5]}"))
    return found


async def _read(
    channel: Channel, start: Position | int, end: Position, where: Where = ANYTHING
) -> list[Shown]:
    found: list[Shown] = []
    async for messages in channel.consume_batches(start, end=end, where=where):
        stored = [shown(message) for message in messages if not message.is_ephemeral]
        # The messages of a transaction or a Kafka batch share their seq.
        if found and stored and found[-1].position.seq == stored[0].position.seq:
            raise AssertionError(
                f"C801: {channel.name} has a list that ends at {found[-1].position}"
            )
        found += stored
    return found


def _payloads(piece: LogBatch) -> Sequence[bytes]:
    messages = piece.messages
    if isinstance(piece.meta.column.body, Records):
        return [one for part in unpacked(messages.payloads[0]) for one in part.payloads]
    return messages.payloads


async def _whole(log: Log) -> tuple[int, list[Written]]:
    """Its first seq, and all from there on; an owner may trim it meanwhile."""
    while True:
        begin = await log.earliest()
        with suppress(OutOfRange):
            return begin, await _batches(log, begin)


async def _batches(log: Log, begin: int) -> list[Written]:
    """All of a log, batch by batch."""
    found = []
    async with log.read_batches(begin, await log.tail(), follow=True) as batches:
        async for batch in batches:
            for piece in pieces_of(batch, log.name):
                meta, body = piece.meta, piece.meta.column.body
                found.append(
                    Written(
                        meta.seq,
                        meta.tick,
                        meta.column.term,
                        meta.column.vcid,
                        type(body).__name__,
                        tuple(_payloads(piece)),
                        body.id if isinstance(body, Broadcast) else 0,
                        meta.column.limit,
                    )
                )
    return found
