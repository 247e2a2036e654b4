"""Work queues: delivery to workers, and what follows from their answers.

A shared subscription and a Kafka share group are the same thing: one queue in each partition, run
by that partition's leader. It works on ranges of offsets (``streaming/core/queues/spans.py``), not
on single messages.

1. ``registry.py`` creates the queue with a record in the log. Its row in the fold
   (``streaming/core/tables/queues.py``) holds all that the next leader needs.
2. A worker attaches to ``queue.py`` and gives credit, which says how many messages it wants.
   ``streaming/core/queues/deliveries.py`` decides who gets which offsets, and keeps the locks in
   memory. Delayed messages wait in ``streaming/core/queues/timetable.py``.
3. ``dispatch.py`` looks up the messages at those offsets in the batches that ``payloads.py`` has in
   memory. New batches come straight from the leader. ``source.py`` reads ahead in a backlog and
   rereads returned messages. It uses the same ``OffsetReader`` as Fetch.
4. Acknowledgements change the state at once. ``progress.py`` gathers them into one record per
   write, which shares a block with messages unless somebody waits for it, and confirms them when
   that is durable. Only then does the next message of a key go out
   (``streaming/core/queues/keys.py``).
5. ``dead_letters.py`` has a task for each dead-letter channel, which reads the rejected messages
   again (``letters.py``) and finishes them once their copies are durable. It writes through an
   ordinary client, ``streaming/client/queues/dead_letters.py``, which ``streaming/member.py``
   passes in.

``requests.py`` answers the requests that describe, reset and delete queues, and ``redriving.py``
reopens the originals of dead letters. ``redrive_access.py`` decides who may change the progress of a
redrive. The side of a native worker is in ``streaming/client/queues``.
"""
