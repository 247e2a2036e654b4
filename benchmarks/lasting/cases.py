"""The loads that ``compare.py`` runs, and the figures that it shows for each."""

from dataclasses import dataclass, replace

from benchmarks.lasting.bucket import bulk_memory_mb

from woodpecker.bench.fleet.plan import FLEETS, Fleet
from woodpecker.bench.lasting.plan import LOADS, Load

BULK = (
    "mb_s", "followed_mb_s", "archived_mb_s", "cpu_s_per_gb", "written_per_byte",
    "fetched_per_byte", "log_read_per_byte", "peak_memory_mb", "quiet_p50_ms", "quiet_p99_ms",
    "debt_mb", "slices", "client_cores", "warm_up_s",
)  # fmt: skip
READS = ("one_partition_mb_s", "one_partition_cpu_s_per_gb", "all_partitions_mb_s", "slices")
PAUSE = ("mb_s", "followed_mb_s", "behind_mb", "whole_returned_s", "whole_mb_s", "quiet_p99_ms")
COMMITS = ("commits_s", "p50_ms", "p99_ms", "cores", "client_cores", "warm_up_s")
FLEET = ("acked_s", "slowest_s", "p50_ms", "p99_ms", "light_p99_ms", "cores", "memory_mb")
FAILOVER = ("whole_worst_p99_ms", "whole_recovered_s", "whole_p50_ms", "whole_memory_mb")


@dataclass(frozen=True)
class Case:
    """``settings`` are test settings, which the server of every source tree gets.

    Kafka first gets the load until its rate no longer rises, for at most ``kafka_warm_up_s``.
    """

    load: Load | Fleet
    seconds: float
    is_on_disk: bool = False
    has_anchor: bool = False
    keep_bytes: int | None = None
    read_s: float = 0
    pause_s: float = 0
    kafka_warm_up_s: float = 0
    settings: str = ""
    shown: tuple[str, ...] = BULK

    @property
    def is_bulk(self):
        return isinstance(self.load, Load) and self.load.unit == "messages"

    def bucket_memory_mb(self):
        """Many clients write little, but need gigabytes themselves while the server is behind."""
        return bulk_memory_mb() if self.is_bulk else min(2000, bulk_memory_mb())


ROWS, FLOOD = LOADS["rows"], replace(LOADS["keyed"], mb_s=0)
OWN_LOG, STEADY = replace(ROWS, partitions=1, own_log=True), replace(FLOOD, mb_s=100)
# A log that is not archived is steady within seconds. The others free space every 30 s, and their
# last third includes the second time.
ARCHIVED_S, KEEP_BYTES = 66, 2 * 10**9
# The shortest warm-up is then 80 s.
KAFKA_WARM_UP_S = 300
# The topic keeps enough for a consumer that never returns.
PAUSED = {"is_on_disk": True, "keep_bytes": 24 * 10**9, "pause_s": 20, "shown": PAUSE}
CASES = {
    "own-bucket": Case(OWN_LOG, 15, has_anchor=True),
    "own-bucket-submit": Case(replace(OWN_LOG, call="submit"), 15, has_anchor=True),
    "shards-bucket": Case(ROWS, ARCHIVED_S, keep_bytes=KEEP_BYTES),
    "own-disk": Case(OWN_LOG, 15, is_on_disk=True),
    "shards-disk": Case(ROWS, ARCHIVED_S, is_on_disk=True, keep_bytes=KEEP_BYTES),
    "flood-disk": Case(
        FLOOD,
        ARCHIVED_S,
        is_on_disk=True,
        has_anchor=True,
        keep_bytes=KEEP_BYTES,
        kafka_warm_up_s=KAFKA_WARM_UP_S,
    ),
    "flood-bucket": Case(FLOOD, ARCHIVED_S, keep_bytes=KEEP_BYTES),
    "steady-bucket": Case(STEADY, ARCHIVED_S, keep_bytes=KEEP_BYTES),
    "keep-4": Case(replace(FLOOD, partitions=4), 120, is_on_disk=True, keep_bytes=10**10),
    "keep-32": Case(FLOOD, 120, is_on_disk=True, keep_bytes=10**10),
    "wide": Case(replace(FLOOD, partitions=1000), 90, is_on_disk=True),
    "steady-disk": Case(STEADY, ARCHIVED_S, is_on_disk=True, keep_bytes=KEEP_BYTES),
    # At these rates every version keeps up, so the quiet topic has the same neighbour in each.
    "steady-own-disk": Case(replace(OWN_LOG, mb_s=150), 15, is_on_disk=True),
    "steady-shards-disk": Case(replace(ROWS, mb_s=60), 24, is_on_disk=True),
    "steady-shards-bucket": Case(replace(ROWS, mb_s=60), 24),
    # A release that joins all slices has joined most of these by the time they are read.
    "catch-up": Case(STEADY, 30, read_s=3, settings="archive_slice_bytes=32000000", shown=READS),
    "catch-up-disk": Case(FLOOD, 18, is_on_disk=True, read_s=4, shown=READS),
    # The bound on linked files is small, so the last third runs beside their release. Only this
    # tree knows that setting.
    "late-copy-disk": Case(
        FLOOD, 90, is_on_disk=True, settings="archive_unreleased_bytes=2000000000"
    ),
    "pause-disk": Case(ROWS, 180, **PAUSED),
    "pause-kafka-disk": Case(FLOOD, 180, **PAUSED),
    "commits": Case(LOADS["commits"], 15, kafka_warm_up_s=KAFKA_WARM_UP_S, shown=COMMITS),
    "ordinary": Case(replace(FLEETS["ordinary"], every_s=5), 15, shown=FLEET),
    "overload": Case(replace(FLEETS["overload"], every_s=5), 30, shown=FLEET),
    "crowd": Case(FLEETS["crowd"], 120, is_on_disk=True, shown=FLEET),
    "failover": Case(
        replace(FLEETS["failover"], idle=100, kill_at_s=6, every_s=2), 40, shown=FAILOVER
    ),
}
