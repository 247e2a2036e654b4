"""What ``bench lasting`` sends, and to which servers."""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path

from woodpecker.errors import InvalidRequest

CLIENTS = ("kafka", "native")
CALLS = ("send_many", "submit")
LARGEST_ROW_BYTES = 60_000  # so that 256 rows fit into a batch
STAMP = struct.Struct("<d")  # Each record begins with the time at which it was sent.


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """Keyed records for one topic. With ``mb_s`` 0, they are sent as fast as possible.

    If ``unit`` is ``commits`` or ``transactions``, each of ``connections`` repeats one of those.
    With a ``call``, the records are the rows of ``rows.py``, and the partitions are their shards.
    """

    mb_s: float = 0
    partitions: int
    size_bytes: int
    linger_ms: int = 0  # of a Kafka producer
    unit: str = "messages"
    connections: int = 0
    call: str = ""
    in_flight_bytes: int = 0  # of rows, over all shards
    own_log: bool = False


LOADS = {
    "keyed": Load(mb_s=60, partitions=32, size_bytes=8000, linger_ms=20),
    "bulk": Load(mb_s=100, partitions=8, size_bytes=16_000, linger_ms=100),
    "rows": Load(partitions=4, size_bytes=3072, call="send_many", in_flight_bytes=64 << 20),
    "commits": Load(partitions=32, size_bytes=200, unit="commits", connections=1000),
    "transactions": Load(partitions=32, size_bytes=200, unit="transactions", connections=1000),
}
QUIET = Load(mb_s=0.001, partitions=1, size_bytes=100, linger_ms=5)


@dataclass(frozen=True, slots=True, kw_only=True)
class LastingPlan:
    """What to measure.

    Attributes:
        keep_bytes: the size limit of the busy topic, over all its partitions.
        slice_bytes: a size of joined slices that the run reaches, so that merging can be judged.
        read_s: the time limit of each read after the load. With 0, nothing is read.
        pause_s: for how long the busy topic's consumer is stopped, after a sixth of the run.
        has_peer: whether Kafka gets the same load, or a plain log if it is one of rows.
        kafka_syncs: whether that Kafka syncs before it acknowledges.
        kafka_warm_up_s: for how long at most Kafka gets the load before its run begins. The
            warm-up ends earlier once its rate no longer rises.
        checkouts: source trees whose servers are measured in turn, instead of this one's. Rows are
            also sent and followed by their clients.
        up_flags: further arguments of ``woodpecker up``.
        wrapper: a command that runs the server, for example under a limit on its memory.
    """

    load: Load
    seconds: float
    client: str = "kafka"
    keep_bytes: int | None = None
    slice_bytes: int | None = None
    read_s: float = 0.0
    pause_s: float = 0.0
    is_quorum: bool = False
    has_peer: bool = False
    kafka_syncs: bool = False
    kafka_warm_up_s: float = 0.0
    checkouts: Sequence[Path] = ()
    up_flags: Sequence[str] = ()
    wrapper: Sequence[str] = ()

    def __post_init__(self) -> None:
        if self.client not in CLIENTS:
            raise InvalidRequest(f"--client {self.client!r}: choose one of {', '.join(CLIENTS)}")
        if not all(0 <= value < inf for value in (self.load.mb_s, self.seconds, self.read_s)):
            raise InvalidRequest("--rate, --seconds and --read-seconds must be finite numbers")
        if not 0 <= self.pause_s <= self.seconds / 3:
            raise InvalidRequest("--pause: give at most a third of --seconds")
        if self.pause_s and self.load.connections:
            raise InvalidRequest(f"--load {self.load.unit} has no consumer: leave out --pause")
        if self.load.call:
            self._check_rows()
        elif self.load.own_log or self.load.in_flight_bytes:
            raise InvalidRequest("--own-log and --in-flight need --load rows")
        elif self.has_peer and self.client != "kafka":
            raise InvalidRequest("Kafka serves no native clients: leave out --peer or --client")
        if self.load.unit == "messages":
            if self.load.connections:
                raise InvalidRequest("--connections needs --load commits or --load transactions")
        elif self.load.mb_s or self.is_quorum or self.client != "kafka":
            raise InvalidRequest(
                f"--load {self.load.unit} floods one server with Kafka's requests: "
                "leave out --rate, --quorum and --client"
            )
        check_checkouts(self.checkouts)

    @property
    def resumed_s(self) -> float:
        """The second of the run at which the pause ends."""
        return self.seconds / 6 + self.pause_s

    def _check_rows(self) -> None:
        if self.client != "native":
            raise InvalidRequest("--load rows has native clients: leave out --client")
        if self.load.size_bytes > LARGEST_ROW_BYTES:
            raise InvalidRequest(f"--size of a row: give at most {LARGEST_ROW_BYTES}")


def check_checkouts(checkouts: Sequence[Path]) -> None:
    """Raises: InvalidRequest: one is not a source tree."""
    for checkout in checkouts:
        if not (checkout / "src/woodpecker").is_dir():
            raise InvalidRequest(f"--checkout {checkout}: name a folder with src/woodpecker")
