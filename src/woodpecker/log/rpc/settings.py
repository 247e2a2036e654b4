"""The timeouts and limits of connections, which have the same names on both sides."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.formats.frames import MAX_PAYLOAD_BYTES


@dataclass(frozen=True, slots=True, kw_only=True)
class WireSettings:
    """Connection settings, with defaults that suit a data centre.

    Attributes:
        hello_timeout_ms: the time in which a new connection must authenticate.
        keepalive_ms: a side that has sent nothing for this long sends a Ping.
        dead_after_ms: a side that has received nothing for this long closes the connection. It must
            be at least three times the other side's ``keepalive_ms``.
        max_connections: the limit for one server, which refuses further ones.
        max_half_open: the limit on concurrent handshakes. Further ones wait in the listen queue.
        half_open_patience_ms: at that limit, a handshake that is this old may be evicted.
        max_payload_bytes: the limit for one request to a server.
        max_unanswered_bytes: a server stops reading from a connection with this much unanswered.
        max_unanswered_total_bytes: with this much unanswered in total, it stops reading from every
            connection that sends blocks.
        max_unsent_bytes: it also stops reading from a connection with this much in unsent replies.
    """

    hello_timeout_ms: int = 5_000
    keepalive_ms: int = 3_000
    dead_after_ms: int = 12_000
    max_connections: int = 4_096
    max_half_open: int = 128
    half_open_patience_ms: int = 500
    max_payload_bytes: int = MAX_PAYLOAD_BYTES
    max_unanswered_bytes: int = 32 << 20
    max_unanswered_total_bytes: int = 256 << 20
    max_unsent_bytes: int = 16 << 20
