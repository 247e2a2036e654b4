"""Fetches the jars of Kafka into the cache in which the tests look for them."""

import asyncio

from woodpecker.bench.peers.base import cache_directory
from woodpecker.bench.peers.kafka_server import kafka_jars

if __name__ == "__main__":
    asyncio.run(kafka_jars(cache_directory()))
