"""What a partition gets of a broadcast, and what its consumers learn about that broadcast."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.values import Properties

# The first property of a broadcast's message, which holds its origin [C826].
ORIGIN = b"woodpecker.broadcast"


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastOrigin:
    """The broadcast that a message belongs to. It is equal in all partitions of a channel.

    Attributes:
        id: The number that the service has given to the broadcast.
        key: The key that its sender has given to it, or None.
        is_barrier: Whether it was sent with ``barrier=True``.
        partitions: The sorted numbers of those partitions of the message's channel to which the
            barrier was sent. It is empty for other broadcasts.
    """

    id: int
    key: str | None = None
    is_barrier: bool = False
    partitions: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastCopy:
    """The message of one broadcast for one partition. Only a barrier has ``partitions``.

    ``remember_s`` tells a repair when its caller may use the key again. 0 means never.
    """

    id: int
    payload: bytes = b""
    type: str = ""
    properties: Properties = ()
    key: str = ""
    partitions: tuple[int, ...] = ()
    remember_s: int = 0

    @property
    def origin(self) -> BroadcastOrigin:
        """What consumers are told."""
        return BroadcastOrigin(
            id=self.id,
            key=self.key or None,
            is_barrier=bool(self.partitions),
            partitions=self.partitions,
        )

    @property
    def size_bytes(self) -> int:
        """About what it takes in a request."""
        pairs = sum(len(name) + len(value) for name, value in self.properties)
        return len(self.payload) + pairs + len(self.type) + len(self.key) + 2 * len(self.partitions)
