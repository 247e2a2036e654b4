"""The log's writer, reader and background work.

ARCHITECTURE.md follows an append, a takeover and a read through this package.

A caller that writes alone skips the queue: ``write/lone_append.py`` packs and submits its entry at once,
when ``log/rules/lone_append.py`` allows it. So does a small turn of Kafka batches that finds the writer
idle. If that block is not durable when the submission returns, ``write/group_committer.py`` handles it
like any other, so failures and recovery have only one path.

``write/pacer.py`` can delay a block that is not full: to limit the cost of requests (``log/rules/costs.py``),
and on a distant bucket so that the clients of the service who were just answered do not miss it
(``log/rules/block_delay.py``).

``upkeep/background.py`` runs one task per client, under a lease: ``upkeep/sealing.py``, ``upkeep/retention.py``,
``upkeep/paging.py`` and ``upkeep/collect.py``. LogStore nodes do the same for the segments that they hold
(``log/journal/maintenance.py``). No guarantee depends on when or whether this work runs. A shared log
in mode ``file`` is sealed from what its writer remembers (``upkeep/written_index.py``), without being
read.

``replicas/replica.py`` feeds a read to the user's functions, and ``replicas/snapshots.py`` stores their
snapshots by the rules of ``log/rules/snapshots.py``.
"""
