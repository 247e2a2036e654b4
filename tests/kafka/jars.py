"""Fetches the jars of Kafka into the cache in which the tests look for them."""

import asyncio

from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.bench.peers.run import cache_directory

if __name__ == "__main__":
    asyncio.run(kafka_jars(cache_directory()))
