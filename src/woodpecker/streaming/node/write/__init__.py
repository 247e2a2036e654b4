"""The write path of a streaming node: from a Produce stream to the sequencer.

A conditional write takes this way:

1. ``client/write/conditions.py`` turns ``unchanged_since`` and ``reads`` into a row of the columns in
   ``core/write/condition_columns.py``. Calls with and without conditions share a batch.
2. ``produce_stream.py`` checks both permissions, and admits the batch like any other, so a retry
   gets its first result.
   A producer of the whole channel needs every key in its own partition (``core/write/key_guards.py``).
   For its first condition, ``key_agreements.py`` asks ``coordinator/key_guards.py``, which has each
   partition take the steps of ``key_checks.py``.
3. ``conditional.py`` delays the batch if ``core/write/reservations.py`` keeps its keys free for
   another call. It then asks ``core/write/conditions.py`` for the verdicts, and removes the messages of
   the calls that conflict. The rules look keys up in ``core/write/recent_keys.py``, whose tables
   ``key_tables.py`` keeps within the node's memory. ``kafka/backend/batch_keys.py`` tells them the
   keys of Kafka's batches.
4. The rest of the batch is sequenced with those verdicts, and the fold keeps them in its session.
5. ``client/write/session.py`` gives each call its position or its ``Conflict``.
"""
