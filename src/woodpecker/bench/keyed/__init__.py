"""Keyed messages on many partitions, read by a consumer group: the load that most users of Kafka have."""
