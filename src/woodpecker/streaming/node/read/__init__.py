"""The read path of a streaming node: from the tail buffer or the log to consumers.

Every reader asks ``known_starts.py`` where a partition begins, and only that module writes the
record that moves the start (``streaming/core/read/start.py``). For a trim, for DeleteRecords and
for an age, ``moving_starts.py`` first finds the position and the offset of the same message, with
``locating.py``. That needs a read, so an age is applied this way only when a client asks for the
start, or before a log without an archive is trimmed. Otherwise the archiver moves the start by
whole slices.

Large batches are decoded and filtered in steps (``streaming/message_columns.py``), for which
the consumers of a channel take turns. The readers of a large message share it (``sharing.py``).
"""
