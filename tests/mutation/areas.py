"""The code that mutants are drawn from, and the tests that should catch them."""

from typing import NamedTuple

STREAM_MODELS = "tests/models/test_stream_protocol.py"


class Area(NamedTuple):
    """Patterns of files, separated by spaces, below ``src/woodpecker`` and below ``tests``."""

    sources: str
    tests: str
    # The parts of STREAM_MODELS that belong to the area. That file has those of all areas.
    models: tuple[str, ...] = ()


def matching(root, folder, patterns):
    """Returns the files as paths from the root. A pattern that matches nothing is an error."""
    files = set()
    for pattern in patterns.split():
        found = list((root / folder).glob(pattern))
        if not found:
            raise SystemExit(f"No file matches {folder}/{pattern}. Update tests/mutation/areas.py.")
        files.update(path.relative_to(root).as_posix() for path in found)
    return sorted(files)


AREAS = {
    "backups": Area(
        """tools/backup/*.py tools/backup/core/catalog.py streaming/core/backup/cut.py
        streaming/core/backup/e*.py streaming/core/backup/restoring.py
        streaming/node/upkeep/restore.py streaming/node/restored_groups.py""",
        """unit/tools/backup/test_*.py unit/cli/test_backups.py unit/streaming/core/test_restoring.py
        unit/streaming/test_position_origins.py unit/streaming/replicas/test_restores.py
        property/test_*_histories.py models/test_backup_protocol.py
        integration/channels/test_backup.py integration/stores/test_backup_places.py""",
        ("stream-restores", "stream-splits"),
    ),
    "repair": Area(
        """tools/repair/*.py log/integrity/repair.py streaming/core/backup/adoption.py
        streaming/core/backup/history.py streaming/core/backup/notes.py
        streaming/core/backup/repairing.py streaming/core/backup/stamps.py""",
        """unit/tools/repair/test_*.py unit/**/test_repair*.py unit/log/test_cut_off_writer.py
        unit/streaming/core/test_restoring.py unit/log/test_verify.py
        unit/log/test_old_metadata.py unit/log/test_forgotten_segment.py
        unit/log/test_option_notes.py simulation/test_rewind.py simulation/test_old_service.py
        simulation/test_lost_journals.py simulation/test_operator_history.py
        simulation/test_service_notes.py simulation/test_unreadable_logs.py
        integration/logs/test_repair.py integration/stores/test_second_metadata.py
        compatibility/stores/test_lost_sqlite.py models/test_backup_protocol.py""",
        ("stream-restores", "stream-stamps", "stream-logins", "stream-access-notes"),
    ),
    "transactions": Area(
        """streaming/core/txn/*.py streaming/node/txn/*.py streaming/core/tables/transaction*.py
        streaming/*/write/transaction*.py kafka/backend/transactions.py""",
        """unit/kafka/test_transaction*.py unit/kafka/test_read_committed.py
        unit/kafka/test_native_isolation.py unit/streaming/*/test_txn_*.py
        unit/streaming/core/test_spares.py unit/streaming/core/test_admission.py
        unit/streaming/core/test_small_rules.py unit/streaming/core/test_orders.py
        unit/streaming/core/test_kafka_sessions.py unit/streaming/node/test_transactions.py
        unit/streaming/node/test_archive_isolation.py unit/streaming/test_whole_batches.py
        unit/streaming/test_producer_names.py unit/streaming/client/test_producing.py
        unit/cli/test_open_transactions.py unit/tools/backup/test_whole_transactions.py""",
        ("stream-transactions", "stream-epochs"),
    ),
    "archive": Area(
        "streaming/core/archive/*.py streaming/node/archive/*.py streaming/core/tables/archive.py",
        """unit/streaming/*/test_*archive*.py unit/streaming/*/test_compaction*.py
        unit/streaming/core/test_joining.py unit/streaming/core/test_kept.py
        unit/streaming/core/test_small_rules.py unit/streaming/core/test_queued_steps.py
        unit/streaming/core/test_slowing.py unit/streaming/node/test_freeing.py
        unit/streaming/node/test_keeping.py unit/streaming/node/test_few_rewrites.py
        unit/streaming/node/test_trimmed_segments.py unit/streaming/test_freed_space.py
        unit/streaming/test_shared_space.py unit/kafka/test_compact_retention.py
        unit/kafka/test_slowed_producers.py unit/kafka/test_compaction_lag.py
        unit/cli/test_channel_verify.py unit/tools/backup/test_large_slices.py
        unit/tools/backup/test_archive_backup.py simulation/test_checksums.py
        simulation/test_small_disks.py""",
        (
            "stream-archive",
            "stream-archive-overlap",
            "stream-compact",
            "stream-joins",
            "stream-starts",
        ),
    ),
    "replica": Area(
        "streaming/client/replicas/*.py streaming/core/read/replica_order.py "
        "streaming/core/replicas/*.py streaming/coordinator/replicas/*.py",
        "unit/streaming/replicas/test_*.py",
        ("stream-replicas",),
    ),
}
