"""Splitting a log, and finding a partition afterwards.

A split gives some partitions of a log, the *parent*, to new logs, its *children*. One record, the
layout, lists all splits (``layout.py``). A channel's record keeps naming the log in which it was
created, and ``slots.py`` finds its *holder* from there.

1. An operator asks for a plan, or ``streaming/core/cluster/spreading.py`` decides that one is due.
   ``streaming/coordinator/rebalancing.py`` makes it with ``streaming/core/cluster/rebalancing.py``,
   the only planner of moves and splits, and sends ``SplitLog`` to the leaders. The plan uses the
   bytes and requests of each slot, which the leaders count and send with their status
   (``streaming/core/cluster/traffic.py``).
2. ``streaming/node/splitting.py`` stores its attempt in the layout, and closes the log. Each child
   is an empty log that begins at the parent's next seq (``log/continuation.py``), with its part
   of the fold as a checkpoint (``cutting.py``).
3. One compare-and-swap of the layout decides the split. The leader never resumes, whatever the
   outcome.
4. ``streaming/coordinator/pchannels.py`` gives the children their records, and all these logs are
   opened as in a takeover. The parent's next leader drops the rows that the children took, or
   cancels an attempt that was not decided.

A child reads older messages from its ancestors (``streaming/node/read/lineage.py``), which keep
them while it needs them (``needs.py``). For that, each log stores a report of its needs, and its
ancestors read it before they free anything (``streaming/node/upkeep/sharing.py``). Clients learn of
splits from the coordinator's map, and the parent forwards the requests of those that do not
(``streaming/node/forwarding``).
"""
