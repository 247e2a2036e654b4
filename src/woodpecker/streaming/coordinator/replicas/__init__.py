"""The coordinator's part in a channel's replicas. ``streaming/core/replicas`` has the rules.

1. ``service.py`` receives the requests of ``streaming/requests/replicas.py``, and finds the replica.
   When a term begins, it reads all records once. After that an idle replica costs one look a day.
2. ``keeper.py`` works on one replica, one request at a time. It grants leases and lists snapshots,
   each with one compare-and-swap of the record.
3. ``releasing.py`` follows a change: it moves the holds, trims, and deletes garbage. It needs only
   the record, so any coordinator can repeat it.
4. ``hidden_log.py`` stores the records and heads, and ``describing.py`` answers operators.
5. ``adopting.py`` takes over the snapshots that 0.6.0 listed in users' logs.
"""
