"""Keeps a user's state in step with a channel, as ``log/replicas/replica.py`` does for a log.

1. ``replica.py`` asks ``snapshots.py`` for the newest snapshot that the channel can continue, and
   loads it. The leaders decide that, because only they know what was trimmed or cut off.
2. ``ordered_reader.py`` reads every partition from there, and chooses what to apply next by the
   rules of ``streaming/core/read/replica_order.py``. Once the channel has grown, it merges
   the partitions by their ticks, which ``streaming/coordinator/growing.py`` has made agree.
3. Between two lists, ``replica.py`` saves the state. ``snapshots.py`` lists it by the rules of
   ``log/rules/channel_snapshots.py``, and only then moves the subscription and trims.

``transacting.py`` runs a function between two lists, and sends its result as a conditional write.
"""
