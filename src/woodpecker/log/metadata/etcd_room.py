"""How much room an etcd has left: once its quota is full it refuses every write."""

from woodpecker.base.lazy_dataclasses import dataclass

DEFAULT_QUOTA_BYTES = 2 << 30
MANY_REVISIONS = 100_000
COMPACT = "start it with --auto-compaction-mode=periodic --auto-compaction-retention=1h"


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdRoom:
    """As one member tells it. ``quota_bytes`` 0: it does not say (before 3.6)."""

    used_bytes: int
    quota_bytes: int
    revisions: int
    is_compacted: bool
    is_full: bool

    def problem(self) -> str:
        """What its operator should see to, or ""."""
        if self.is_full:
            return "etcd is full and refuses writes: compact and defragment it, then disarm its NOSPACE alarm"
        quota = self.quota_bytes or DEFAULT_QUOTA_BYTES
        if 2 * self.used_bytes > quota:
            by_default = "" if self.quota_bytes else " that it has by default"
            return (
                f"etcd takes {self.used_bytes >> 20} MiB of the quota of {quota >> 20} MiB{by_default}, and refuses "
                f"writes once that is full: defragment it, and {COMPACT}"
            )
        if self.revisions > MANY_REVISIONS and not self.is_compacted:
            return f"etcd has kept all its {self.revisions:,} revisions, and will eventually run out of space: {COMPACT}"
        return ""
