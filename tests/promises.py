"""The promises about data in README.md, each with a short test on real processes.

Every run of CI has these tests. The longest come first, so that both workers finish together.
"""

CUTS = "tests/power/test_power.py::test_many_cuts_lose_nothing"

PROMISES = {
    "Mode quorum survives a power cut on all members": f"{CUTS}[quorum-ext4-3]",
    "Kafka's transactions stay whole when members and clients die": (
        "tests/kill/test_transaction_faults.py::test_kills_and_pauses"
    ),
    "A split loses nothing when a member dies, and neither does a backup after it": (
        "tests/growth/test_processes.py::test_kills_after_every_step_of_a_split_lose_nothing[file]"
    ),
    "A rolling upgrade from the newest release loses nothing, and its backups restore": (
        "tests/kill/test_upgrade_members.py::test_a_rolling_upgrade_loses_nothing[e1653240]"
    ),
    "Mode quorum survives dead processes and a lost disk": (
        "tests/kill/test_cluster_faults.py::test_no_append_fails_when_nodes_are_lost"
    ),
    "Compaction and archiving lose nothing when members die": (
        "tests/kill/test_archive_faults.py::test_kills_during_archiving_and_compaction"
    ),
    "A mirror of a real Kafka keeps its messages and offsets": (
        "tests/kafka/test_mirror.py::test_a_running_kafka_is_replaced"
    ),
    "An outage of the bucket loses nothing": (
        "tests/kill/test_faults.py::test_outages_of_the_object_store"
    ),
    "Mode object survives a dead process": "tests/kill/test_faults.py::test_kills[object]",
    "Mode file survives a dead process": "tests/kill/test_faults.py::test_smoke_a_few_kills",
    "A server in mode file survives a power cut": f"{CUTS}[server-ext4-4]",
    "A log in mode file survives a power cut": f"{CUTS}[file_log-ext4-6]",
    "Mode object survives a power cut": f"{CUTS}[object_log-ext4-3]",
    "Mode file keeps what was copied to a bucket when its disk is lost": (
        "tests/integration/channels/test_archive_on_disks.py"
        "::test_a_lost_buffer_disk_loses_only_what_was_not_sealed"
    ),
    "A backup of a running store restores": (
        "tests/integration/channels/test_backup.py::test_a_running_store_is_restored_elsewhere"
    ),
}
PROMISED = list(PROMISES.values())
