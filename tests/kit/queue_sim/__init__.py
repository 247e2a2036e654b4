"""Simulates work queues: native workers and Kafka's share consumers, on the topics of ``kafka_sim``.

Machines, faults, producers and the archive are those of ``kafka_sim``, whose checks run as well.
"""
