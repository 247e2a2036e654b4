"""The coordinator, which keeps the catalog of channels and assigns the logs to members.

Each partition has a record in the metadata store, but requests are answered from memory.

1. A new coordinator loads all records into ``catalog.py``. They come from a snapshot
   (``streaming/metadata/catalog.py``), which has no deleted channels. If there is none yet,
   they are listed.
2. Before the coordinator writes a record, it adds the channel's name to the snapshot's head. That
   write fences earlier coordinators, and tells the next one which records to read. Concurrent
   changes share it.
3. Each member has a copy (``streaming/metadata/catalog_copy.py``). Before
   ``kafka/backend/topics.py`` describes topics, it asks the coordinator what has changed, so a new
   topic is known everywhere at once.
4. Leaders use the same copy through ``streaming/node/catalog.py``. They read the store only for an
   unknown name, or if no coordinator answers.

The cluster's default retention is kept by ``defaults.py``. When it changes, the coordinator writes
the new age to each topic that follows it (``streaming/core/channels/default_retention.py``), so
leaders know nothing of the default.

``placing.py`` chooses the log of each new partition, among those that
``streaming/core/cluster/placement.py`` keeps in use. A channel with a mode of its own goes to logs
that are *pinned* to that mode (``streaming/core/channels/modes.py``), once ``modes.py`` has found
that the store can serve it. Writing and reading are the same for all channels, because the mode is
an option of the log.

Adding partitions to a channel takes four steps:

1. ``changing.py`` has ``partitions.py`` create the new partitions, which no client knows yet.
2. ``inheriting.py`` copies the channel's subscriptions and queues into them, as
   ``streaming/core/channels/inheritance.py`` decides.
3. The partitions become visible when the channel's record gets the new count. A second pass then
   copies any subscription that was created meanwhile.
4. The coordinator announces the growth with the map that all clients follow.
   ``streaming/client/layout.py`` asks for the new partitions, which the coordinator answers from
   memory, and tells the running readers and producers.

A client that cannot reach the coordinator misses this, so leaders report new subscriptions to
the coordinator (``streaming/node/new_subscriptions.py``).
"""
