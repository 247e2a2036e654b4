"""Kafka's transactions on a node: their coordinators, their participants, and the requests between them.

Each transactional id has a coordinator, which is the leader of one log, chosen as for a consumer
group. The partitions and groups that a transaction writes to are its participants. The coordinator
and the participants run in the streaming node, so a member without a Kafka port still ends its
transactions. ``kafka/api/transactions.py`` checks the permissions, and
``kafka/backend/transactions.py`` passes the requests on.

1. InitProducerId, AddPartitionsToTxn and AddOffsetsToTxn reach ``coordinator.py``. It writes the
   records that ``streaming/core/txn/coordinator.py`` decides on, and responds when they are
   durable. In mode ``object``, the record that opens a transaction also lists the producer's recent
   participants, so adding one of them writes nothing (``streaming/core/txn/spares.py``).
2. Before a partition's first batch, ``kafka/api/produce.py`` asks the coordinator to confirm the
   transaction and return its number. ``peers.py`` sends that request, which is a function call if
   the coordinator is on the same node. The appender then applies
   ``streaming/core/txn/participant.py`` in the same step in which it writes the batch.
   TxnOffsetCommit works the same way, and its offsets stay pending.
3. EndTxn decides the outcome with one record. When that is durable, the coordinator sends one
   request to each log involved, whose leader writes the markers (``participant.py``). If all
   participants are in the coordinator's own log, the markers share the decision's write instead.
4. EndTxn is answered when the markers are durable, or after two seconds. The record that marks the
   transaction as complete is written later, together with the next record of that transactional id.

A transaction that spans logs would wait for the block in flight at each of these writes, so
``writing.py`` has its blocks sent at once, within the allowance of ``log/rules/block_delay.py``.

Readers and the archiver ask ``streaming/node/read/isolation.py`` which transactions are open and
how the others ended. It follows only acknowledged records, by the rules of
``streaming/core/read/isolation.py``.
"""
