"""Keys go where Kafka's clients send them."""

import random

from aiokafka.partitioner import DefaultPartitioner, murmur2

from woodpecker.streaming.core.channels import partitioning


def test_partitions_are_those_of_kafkas_clients():
    chance = random.Random(0)
    theirs = DefaultPartitioner()
    for length in (*range(140), 4096):
        key = chance.randbytes(length)
        assert partitioning.murmur2(key) == murmur2(key)
        for count in (1, 2, 7, 12, 10_000):
            wanted = theirs(key, list(range(count)), list(range(count)))
            assert partitioning.partition_of(key, count) == wanted
