"""A mirror between two services on virtual time, whose Kafka connections need no socket."""

import asyncio
from contextlib import asynccontextmanager

from tests.unit.kafka.service_kit import API_OF, a_service, batch

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.routing import Router
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.codec.kafka_records import CONTROL, read_head, unpack
from woodpecker.tools.mirror import promotion
from woodpecker.tools.mirror.copier import Copier
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.link import Link
from woodpecker.tools.mirror.source import Source
from woodpecker.tools.mirror.status import status_of
from woodpecker.tools.mirror.survey import Scope

ALL = Selection()


class Connection:
    """Stands in for the socket of a ``KafkaClient``."""

    def __init__(self, wire, pair):
        self._wire, self._pair, self._turn = wire, pair, asyncio.Lock()

    @property
    def is_broken(self):
        return self._wire.is_closed

    async def ask(self, request):
        await self._pair.before_request(request)
        async with self._turn:
            try:
                return await self._wire.ask(request, API_OF[type(request)].last)
            except EOFError as error:
                raise Unavailable("the connection was lost") from error
            except asyncio.CancelledError:
                self._wire.close()
                raise


class Pair:
    """``brokers`` maps the source's host names to its brokers."""

    def __init__(self, brokers, target):
        self.brokers, self.target, self.warnings = brokers, target, []
        self.here = target.connect()
        self.mirrors = Mirrors(target.native.environment)

    async def before_request(self, request):
        """Tests replace this to act at a chosen moment."""

    @property
    def link(self):
        async def connect(_, address):
            if address[0] not in self.brokers:
                raise Unavailable(f"{address[0]} is down")
            return Connection(self.brokers[address[0]].connect(), self)

        router = Router([(name, 9092) for name in self.brokers], connect)
        runtime = self.target.runtime
        return Link(Source("source:9092", router, runtime=runtime), self.mirrors, runtime)

    async def copy(self, selection=ALL, **options):
        async with asyncio.timeout(120):
            await Copier(self.link, selection, self.warnings.append, **options).run(once=True)

    @asynccontextmanager
    async def running(self, selection=ALL, *, once=False):
        copier = Copier(self.link, selection, self.warnings.append)
        copier.task = asyncio.ensure_future(copier.run(once=once))
        try:
            await asyncio.sleep(1)
            yield copier
        finally:
            await cancel_and_wait(copier.task)

    async def promote(self, selection=ALL, **options):
        topics = [one for one in await self.mirrors.topics() if one.name in selection]
        return await promotion.promote(self.link, topics, selection, **options)

    async def status(self, **options):
        """Return the states of the topics and of the groups."""
        return (await self._status(**options))[:2]

    async def verdict(self, **options):
        return (await self._status(**options))[2]

    async def _status(self, **options):
        names = [one.name for one in await self.mirrors.topics()]
        return await status_of(self.link, Scope(mirrors=names, **options))

    async def messages(self, topic):
        return await messages_of(self.target, topic)


async def messages_of(service, topic, index=0):
    """The offset and the value of each message."""
    partition = await service.context.partitions.open(topic, index)
    found = {}
    start = offset = await partition.start_offset()
    while offset < partition.end:
        for one in (await partition.fetch(offset, 1 << 20, 1_000)).batches:
            if not read_head(one.data).attributes & CONTROL:
                found |= {
                    one.base_offset + each.offset_delta: each.value for each in unpack(one.data)
                }
            offset = one.base_offset + one.count
    return {offset: value for offset, value in found.items() if offset >= start}


def without_ids_and_epochs(monkeypatch):
    """Let every cluster say as little about its topics' history as an old Kafka does."""

    async def unknown(_, epochs):
        return [(-1, -1)] * len(epochs)

    monkeypatch.setattr("woodpecker.tools.mirror.source._id_of", lambda *_: "cluster/")
    monkeypatch.setattr(Source, "epoch_ends", unknown)


async def fill_again(pair, *values):
    """Recreate ``t`` in the source with these messages."""
    await pair.source.context.topics.delete("t")
    await asyncio.sleep(1)
    await pair.there.create("t")
    await pair.there.produce("t", batch(*values))


@asynccontextmanager
async def a_pair(settings=None):
    """The source has the topic ``t``, and ``there`` is a connection to it."""
    async with a_service() as source, a_service() as target:
        pair = Pair({"localhost": source}, target)
        pair.source, pair.there = source, source.connect()
        await pair.there.create("t", settings)
        yield pair
