"""The pure rules of Kafka's consumer groups and share groups.

The leader of one pchannel coordinates each group, and stores its offsets and members in that log
(``kafka/backend/groups.py``). ``kafka/group_coordinator/coordinator.py`` passes the group's requests and timers to
pure rules, and makes their changes durable before it responds.

- In the classic protocol, one of the clients assigns the partitions. The handlers are in
  ``kafka/api/membership.py``, and the rules in ``rules.py``.
- In the consumer protocol (KIP-848), ``assignors.py`` assigns them, among the topics that
  ``kafka/group_coordinator/topic_matching.py`` finds. The handlers are in ``kafka/api/consumer_groups.py``, and the
  rules in ``consumer.py``.

``subscriptions.py`` presents a KIP-848 group as a classic one, so the code for permissions and
administration handles only classic groups.

A share group builds on the work queues of ``streaming/node/queues``:

1. ``kafka/api/share_groups.py`` handles heartbeats. Group members are kept only in memory, because
   each one is assigned all partitions (``share.py``).
2. ``kafka/group_coordinator/share_coordinator.py`` creates a work queue in each partition before the partition is
   assigned. The queue gets the group's name and settings. ``kafka/backend/queues.py`` sends those
   requests to the leaders.
3. ``kafka/api/share_fetch.py`` serves a member's share session (``kafka/group_coordinator/share_session.py``),
   which acts as a worker in the queue of each partition that it fetches
   (``kafka/backend/shared_partition.py``).
"""
