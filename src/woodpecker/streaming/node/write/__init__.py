"""The write path of a streaming node: from a Produce stream to the sequencer.

A conditional write takes this way:

1. ``client/write/conditions.py`` turns ``unchanged_since`` and ``reads`` into a row of the columns in
   ``core/write/condition_columns.py``. Calls with and without conditions share a batch.
2. ``produce_stream.py`` checks both permissions, and admits the batch like any other, so a retry
   gets its first result.
3. ``conditional.py`` asks ``core/write/conditions.py`` for the verdicts, and removes the messages of
   the calls that conflict. The rules look keys up in ``core/write/recent_keys.py``, whose tables
   ``key_tables.py`` keeps within the node's memory.
4. The rest of the batch is sequenced with those verdicts, and the fold keeps them in its session.
5. ``client/write/session.py`` gives each call its position or its ``Conflict``.
"""
