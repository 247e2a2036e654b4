"""Keeps a user's state in step with a channel, as ``log/replicas/replica.py`` does for a log.

1. ``replica.py`` is what users hold. ``options.py`` checks its arguments.
2. ``starting.py`` finds its first state: its own, the newest snapshot that loads, or an empty one.
   ``progress.py`` knows where that state stands, and asks the leaders whether they continue it.
3. ``ordered_reader.py`` reads every partition from there, and chooses what to apply next by the
   rules of ``streaming/core/read/replica_order.py``. Once the channel has grown, it merges
   the partitions by their ticks, which ``streaming/coordinator/growing.py`` has made agree.
4. ``saving.py`` decides when to save, and does so between two lists.
5. ``snapshots.py`` asks the coordinator for the leases of both, and moves the data through
   ``member_part_store.py`` or the user's log. The coordinator lists snapshots, moves holds and trims.
6. ``reports.py`` renews the leases, and tells the coordinator what ``descriptions.py`` shows.

``transacting.py`` runs a function between two lists, and sends its result as a conditional write.
``executing.py`` sends a message, and gives its caller what ``apply`` has returned for it.
"""
