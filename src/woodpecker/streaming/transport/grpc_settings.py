"""The settings of the gRPC transport, which clients and servers share."""

from woodpecker.base.lazy_dataclasses import dataclass

MIB = 1 << 20
Options = tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GrpcSettings:
    """Limits and timeouts, with defaults that suit a data centre.

    Attributes:
        max_frame_bytes: the largest frame, request or reply. It must exceed the service's
            ``message_max_bytes``.
        keepalive_ms: a connection is pinged after it has been idle for this long.
        keepalive_timeout_ms: the connection is closed if a ping gets no response within this time.
        idle_ms: the server closes a connection that has had no call or stream for this long.
        handshake_ms: the time in which a new connection must complete TLS and HTTP/2.
        request_ms: the time in which a call's request, or a stream's first frame, must arrive.
        connection_streams: the most streams that one connection may have open.
        reconnect_ms: the longest pause between two attempts to connect.
        connect_ms: the limit for one attempt. TLS needs at least four round trips.
        direct_from_bytes: a stream that has carried this much asks for a direct connection.
        window_bytes: what a server takes in on a stream that it is not reading. With None, gRPC
            chooses 4 MiB or more.
    """

    max_frame_bytes: int = 80 * MIB
    keepalive_ms: int = 10_000
    keepalive_timeout_ms: int = 5_000
    idle_ms: int = 600_000
    handshake_ms: int = 5_000
    request_ms: int = 30_000
    connection_streams: int = 10_000
    reconnect_ms: int = 1_000
    connect_ms: int = 10_000
    direct_from_bytes: int = 256 << 10
    window_bytes: int | None = None

    def client_options(self) -> Options:
        """Return gRPC's options for a client's channels."""
        return (
            *self._common(),
            # Newer versions of gRPC take this instead of the keepalive's timeout, and default to 60 s.
            ("grpc.http2.ping_timeout_ms", self.keepalive_timeout_ms),
            ("grpc.enable_retries", 0),  # the caller knows what may be sent again
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),  # connections are this dialer's alone
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.min_reconnect_backoff_ms", self.connect_ms),
            ("grpc.max_reconnect_backoff_ms", self.reconnect_ms),
            # A pod returns with a new address. By default gRPC resolves a name only every 30 s.
            ("grpc.dns_min_time_between_resolutions_ms", self.reconnect_ms),
        )

    def server_options(self) -> Options:
        """Return gRPC's options for a server."""
        window: Options = ()
        if self.window_bytes is not None:
            window = (
                ("grpc.http2.bdp_probe", 0),
                ("grpc.http2.lookahead_bytes", self.window_bytes),
            )
        return (
            *window,
            *self._common(),
            ("grpc.server_handshake_timeout_ms", self.handshake_ms),
            ("grpc.max_connection_idle_ms", self.idle_ms),
            # By default gRPC refuses some calls with more than 8 KiB, and a token can be larger.
            ("grpc.max_metadata_size", 32 << 10),
            ("grpc.so_reuseport", 0),  # two servers at one port would share it
            ("grpc.http2.min_ping_interval_without_data_ms", self.keepalive_ms // 2),
        )

    def _common(self) -> Options:
        return (
            ("grpc.max_receive_message_length", self.max_frame_bytes),
            ("grpc.max_send_message_length", self.max_frame_bytes),
            ("grpc.keepalive_time_ms", self.keepalive_ms),
            ("grpc.keepalive_timeout_ms", self.keepalive_timeout_ms),
            ("grpc.keepalive_permit_without_calls", 1),
            ("grpc.http2.max_pings_without_data", 0),
        )


DEFAULTS = GrpcSettings()
