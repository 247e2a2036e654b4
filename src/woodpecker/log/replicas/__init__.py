"""Keeps a user's state in step with a log, and moves the snapshots of logs and of channels.

``replica.py`` follows a log. ``snapshots.py`` stores its snapshots whole, and trims behind them.
``replica_base.py`` calls the user's functions for both kinds of replica.

A channel's replica moves its snapshots with ``transfer.py``:

1. ``save`` or ``checkpoint`` writes into a workspace of ``folder.py``. Only that pauses the replica.
2. ``uploading.py`` checks the base, hashes the files in threads, and packs the new parts into objects
   by the rules of ``log/rules/snapshot_parts.py``. They go to ``part_store.py``: a user's log,
   or ``streaming/client/replicas/member_part_store.py``, which ``streaming/node/parts.py`` serves.
3. To load, ``reading.py`` verifies the index. ``downloading.py`` copies the parts that the folder
   still has, and fetches the others. A ``load`` in a thread reads while they arrive. One on the event
   loop gets the complete file, because waiting there would stop the download.
"""
