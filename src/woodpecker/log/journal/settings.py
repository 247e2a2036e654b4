"""Settings of one node. Sizes in bytes, times in milliseconds."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import check_name


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """A node's startup settings. The defaults should rarely need changing.

    Attributes:
        node: its permanent name.
        store_id, storage_url, metadata_url, zone: sent to clients in ``Welcome``.
        file_bytes: the size of a journal file. The largest accepted block is half a MiB smaller.
        journal_max_bytes: the journal's size limit. None means the disk except ``keep_free_bytes``.
        keep_free_bytes: the space left free on the file system. At least one journal file's worth
            is left, for the next startup.
        soft_full, hard_full: the used fractions of the journal's capacity above which the node asks
            for less load, and refuses blocks from writers.
        queue_max_bytes: the limit on blocks that wait for the disk. Further ones are refused.
        cache_bytes: the memory for the newest blocks, which serves readers.
        read_max_bytes: the limit for one response to a reader, unless a single block is larger.
        wait_max_ms: the longest wait that a reader may request.
        reads_at_once: the limit on concurrent disk reads.
    """

    node: str
    store_id: str = ""
    storage_url: str = ""
    metadata_url: str = ""
    zone: str = ""
    file_bytes: int = 256 << 20
    journal_max_bytes: int | None = None
    keep_free_bytes: int = 64 << 20
    soft_full: float = 0.7
    hard_full: float = 0.85
    queue_max_bytes: int = 64 << 20
    cache_bytes: int = 64 << 20
    read_max_bytes: int = 8 << 20
    wait_max_ms: int = 60_000
    reads_at_once: int = 8

    def __post_init__(self) -> None:
        """Validate the settings. Raises: InvalidRequest."""
        check_name(self.node, "node")
        least = 4 * self.file_bytes
        if self.file_bytes < MIN_FILE_BYTES or self.file_bytes % MIN_FILE_BYTES:
            raise InvalidRequest(
                f"file_bytes={self.file_bytes}: a journal file has whole MiB, at least one"
            )
        if self.journal_max_bytes is not None and self.journal_max_bytes < least:
            raise InvalidRequest(
                f"journal_max_bytes={self.journal_max_bytes}: at least four journal files of "
                f"{self.file_bytes} bytes are needed"
            )
        if not 0 < self.soft_full < self.hard_full < 1:
            raise InvalidRequest(
                f"soft_full={self.soft_full}, hard_full={self.hard_full}: "
                "0 < soft_full < hard_full < 1 must hold"
            )

    @property
    def spared_bytes(self) -> int:
        """What a running node leaves free: a start on a full disk needs room for a file."""
        return max(self.keep_free_bytes, self.file_bytes)

    @property
    def max_block_bytes(self) -> int:
        """Largest block the node takes."""
        return self.file_bytes - MIN_FILE_BYTES // 2


MIN_FILE_BYTES = 1 << 20
