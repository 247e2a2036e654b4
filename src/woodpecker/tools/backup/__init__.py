"""Backs up a running store to a directory or a place, and restores all or a part of it.

A backup:

1. ``planning.py`` holds the logs, and ``cutting.py`` looks for a *cut*, which is the state of all
   logs and records at one moment (``streaming/core/backup/cut.py``). If anything changes while it
   looks, it asks the coordinator through a record in the store.
2. ``streaming/coordinator/cutting.py`` asks all leaders twice where their confirmations stand, and
   they pause in between (``streaming/node/unary_requests.py``). If both rounds agree, that is the cut.
   From then on, ``streaming/metadata/store.py`` keeps the earlier value of each record that the
   coordinator changes.
3. Where no cut can be made, ``ends.py`` chooses ends at which every Kafka transaction is whole,
   and the backup is incomplete.
4. ``copying.py`` copies each log up to its end, while ``checking.py`` compares its objects with the
   service's checksums. Whatever fails is listed in the backup, which is then incomplete.
   ``replicas.py`` chooses and checks the snapshots of channels.

A backup to a place:

1. ``incremental.py`` enters the backup into the place's catalog (``place.py``), by the rules of
   ``tools/backup/core/catalog.py``. The store's newest finished backup becomes its base.
2. ``copying.py`` exports and checks each log, as it does for a directory. If the log still has the
   base's last block, ``log/export/export.py`` continues from there.
3. ``chunks.py`` uploads what is new, and refers to the base's chunks for the rest. When all are
   stored, one change of the catalog finishes the backup. ``upkeep.py`` verifies and prunes.

A restore:

1. ``restoring.py`` imports the logs, and ``service.py`` stores the service's records. Without a
   cut, the logs can disagree with each other and with those records.
2. ``streaming/node/upkeep/restore.py`` folds each log, corrects the fold and aborts its open
   transactions by ``streaming/core/backup/restoring.py``, and saves it as the only checkpoint. It
   also stores where the log ends, so that leaders can refuse positions from the lost part
   (``streaming/core/backup/history.py``).
3. ``streaming/core/channels/reconciling.py`` marks the records that the logs contradict. The first
   coordinator repairs them in ``streaming/coordinator/changing.py``, exactly as after an
   interrupted change.

A restore of one channel:

1. ``choosing.py`` picks the backup, and ``parts.py`` checks the names. If one is taken,
   ``comparing.py`` says what differs. ``extracting.py`` folds the logs where they lie in the backup
   (``stored_logs.py``), and reads only the channel's slices and its newest messages.
2. ``channels.py`` writes those into the archive of a new log (``new_log.py``), saves a checkpoint
   that lists the partitions, and sends the groups their offsets. ``channel_replicas.py`` copies the
   snapshots. No client can see any of that yet.
3. ``streaming/coordinator/restoring.py`` adopts the log, by the rules of
   ``streaming/core/backup/adoption.py``, and the topic appears with all its partitions.
"""

from woodpecker.tools.backup.copying import back_up
from woodpecker.tools.backup.incremental import back_up_to
from woodpecker.tools.backup.locating import open_place
from woodpecker.tools.backup.restoring import restore, restore_from
from woodpecker.tools.backup.upkeep import prune, verify

__all__ = ["back_up", "back_up_to", "open_place", "prune", "restore", "restore_from", "verify"]
