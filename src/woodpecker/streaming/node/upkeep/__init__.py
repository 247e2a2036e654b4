"""The background work of a pchannel leader: checkpoints, indexes, retention and metrics.

``freeing.py`` trims the log behind the archive and deletes dead objects, by the rules of
``streaming/core/archive/freeing.py``. It learns from ``log/upkeep/space.py`` which part of the log
would survive the loss of a buffer disk. A log without an archive is trimmed by ``retention.py``.

All that goes by the clock, unless a directory's disk is short. ``disk_watch.py`` then starts it
early, as ``log/rules/disk_space.py`` decides. ``streaming/node/disk_use.py`` measures the disk, and tells
rounds, moves and the slowing of producers how much room they have.

An erasure starts it early too (``streaming/core/erasure.py``). ``streaming/coordinator/erasing.py`` leads
all logs through the stages of ``scrubbing.py``, and then has the deleted logs and the journals scrubbed
(``log/upkeep/scrubbing.py``, ``log/journal/scrubbing.py``), and last the metadata.
"""
