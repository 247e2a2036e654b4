"""Gives the request handlers Kafka's topics, partitions, groups and transactions on a streaming node.

Offsets count records and never change, but transactions and compaction leave gaps. Whatever is
acknowledged is durable. Every refusal is a ``KafkaRefusal`` that carries Kafka's error code.

A ``LedPartition`` or ``LedGroupLog`` is valid for one term of its leader, so ask for it again after
NOT_LEADER_OR_FOLLOWER. Everything here runs on one event loop, and nothing is thread-safe.
"""
