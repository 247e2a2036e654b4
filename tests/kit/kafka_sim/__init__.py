"""Simulates Kafka applications on shared logs: transactions, compaction, retention and the archive.

The clients speak Kafka's wire protocol to the shipped brokers. Machines and faults are those of
``stream_sim``, and the archive works in slices of a few messages.
"""
