"""A leader's answers to the copier of a mirror.

A copier reaches the service through ``streaming/client/cluster/mirrors.py``. The rules are in
``streaming/core/mirror/rules.py``.

1. A topic is created with its source in its attributes (``streaming/core/mirror/source.py``). The
   coordinator therefore creates each partition with a record that closes it to other writers.
2. ``partitions.py`` validates a range of the source's batches, and writes them with ``Gap`` records
   for the offsets in between. Readers treat a gap like a transaction's marker, and the batches like
   a Kafka producer's.
3. ``groups.py`` commits the offsets of consumer groups, in the log of each group's coordinator.
4. ``streaming/coordinator/mirrors.py`` has each leader write a ``Promote`` record, which fences the
   copiers. The coordinator then marks the source in the topic's record as a former one.
5. A ``Revert`` record closes a promoted partition again, if it still ends where it was promoted
   (``streaming/core/mirror/reverting.py``).
"""
