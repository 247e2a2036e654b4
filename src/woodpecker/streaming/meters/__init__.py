"""Measures topics, consumer groups and subscriptions for the metrics that carry their names.

Drivers report to an observer, which in a server is ``server/tally.py``. Metrics that are labelled
with a topic, group or subscription are collected separately, because the number of their series
must be limited, and a series must end when its log moves.

The tasks of this package use both the node and the client. They measure each leader every five
seconds, and ``board.py`` chooses the names that get a series. A scrape only adds up the readings of
the leaders that still serve (``server/named_metrics.py``). The node that stores a group's offsets
asks the leaders where their partitions end, and reports the whole lag. In a large cluster, it asks
only those whose logs have changed.
The leader of the first log asks the coordinator for the replicas.
"""
