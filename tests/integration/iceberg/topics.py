"""A running Woodpecker, with a Kafka producer that remembers where each message was stored."""

import asyncio
from contextlib import asynccontextmanager, closing

import confluent_kafka
from tests.kafka.conftest import up_for_kafka

from woodpecker.app.streaming import connect

PARTITIONS = 4


class Topic:
    def __init__(self, server, store, name):
        self.server = server
        self.store = store
        self.name = name
        # This has the partition and the offset of each message, in the order of sending.
        self.places = []
        settings = {"bootstrap.servers": server.kafka, "enable.idempotence": True}
        self._producer = confluent_kafka.Producer(settings)

    async def send(self, messages):
        """Sends pairs of a key and a payload, and waits until they are stored."""
        self.places += await asyncio.to_thread(self._send, messages)

    def _send(self, messages):
        places = [None] * len(messages)
        for number, (key, payload) in enumerate(messages):

            def remember(error, stored, number=number):
                assert error is None, error
                places[number] = stored.partition(), stored.offset()

            self._producer.produce(self.name, payload, key, on_delivery=remember)
        assert self._producer.flush(60) == 0
        return places

    def close(self):
        self._producer.close()

    def sink_arguments(self, table, *flags):
        """Returns the arguments of ``woodpecker`` that run a sink from this topic."""
        where = "--catalog", "lake", "--table", table
        return ["--store", self.store, "iceberg", "run", self.name, *where, *flags]


@asynccontextmanager
async def topic_named(name, directory):
    server = up_for_kafka(directory)
    try:
        await server.start()
        async with connect(server.address) as client:
            await client.create_channel(name, partitions=PARTITIONS)
        with closing(Topic(server, str(directory / "store"), name)) as topic:
            yield topic
        assert "Traceback" not in server.log
    finally:
        server.cleanup()
